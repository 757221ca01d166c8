"""Archives for point-in-time recovery: every committed entry of a cluster, plus periodic snapshots.

- `archive`: `Archive`, the public API for reading an archive.
- `moments`: parses points in time, such as `yesterday 14:04`.
- `resharding`: multiplies the shards of a backup or of a restored moment.
- `files`: the file format, and its storage in a directory or a bucket.
- `writing`: the archiver, a process that copies from a running cluster.
- `reading`: rebuilds, searches, replays and restores past states.
- `query_worker`: the process that runs the console's queries against a past state.

`raftlog.archive` has the public names.
"""
