"""Inspects, checks and damages the disks of simulated hosts.

- `images`: reads the log and snapshots on a disk.
- `integrity`: checks that a disk keeps everything reported as durable.
- `snapshot_states`: compares snapshots across nodes and with the log.
- `damage`: corrupts log sectors and snapshot files.
- `table_files`: makes small tables use files, and damages those files.
"""
