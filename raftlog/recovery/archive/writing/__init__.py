"""The archiver: a process outside the cluster that copies committed entries and snapshots into an archive.

- `archiver`: the entry point. Reports to the nodes, and stands by while another archiver is chosen.
- `active_archiver`: coordinates the work of the chosen archiver.
- `entries`, `snapshots`: copy the entries and the snapshots of one group.
- `retention`: removes what has expired or must be forgotten.
- `integrity`: finds damaged files and gaps, and detects cloned or rolled-back clusters.
- `context`: the options and state that these parts share.
"""
