"""Applies committed entries to the state machines of a group, and answers queries.

- `applier`: `Applier`, the entry point.
- `command_runner`: runs the commands of one entry in time slices.
- `query_runner`, `command_checks`: answer queries, and validate commands before they enter the log.
- `code_gate`: follows deployments and marks, and refuses the entries of other code.
- `entry_clock`, `migrations`, `sealing`: what an entry does to the time, the versions and the seal.
- `faults`: decides whether an exception becomes a result or stops the replica.
- `class_versions`: which version of the user's class runs.
- `group_state`, `snapshot_check`: write and restore a snapshot, and verify a new one.
- `live_rows`: rewrites a snapshot without the files of its tables, for backups and archives.
- `state_parts`, `state_digests`: hash the state, so that replicas can compare it.
"""
