"""Takes and transfers a node's snapshots.

- `retention`, `schedule`: when to take a snapshot and compact the log.
- `builders`: the two ways to take a snapshot, by capture and by replay.
- `disk_pressure`: what a group with tables gives up as its disk fills.
- `row_exports`: the copies of snapshots of tables that backups and archives get.
- `second_copies`: protects the tables of a group that has only one node.
- `transfer`: serves snapshots to peers, and fetches snapshots from them.
- `event_transfer`: copies the retained events of a placed group along with a snapshot.
"""
