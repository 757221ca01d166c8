"""Takes and transfers a node's snapshots.

- `retention`, `schedule`, `checkpoints`: when to take a snapshot.
- `compaction`: drops the entries that a snapshot has made needless.
- `builders`: the two ways to take a snapshot, by capture and by replay.
- `space`, `disk_pressure`: what a group with tables gives up as its disk fills.
- `row_exports`: the copies of snapshots of tables that backups and archives get.
- `second_copies`: protects the tables of a group that has only one node.
- `transfer`: serves snapshots to peers, and fetches snapshots from them.
- `event_transfer`: copies the retained events of a placed group along with a snapshot.
"""
