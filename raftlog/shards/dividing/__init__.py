"""Divides a group's whole state for a split, by the rules in `raftlog.machine.routing.division`.

- `children`: builds the first snapshots of the children.
- `workspace`: holds the copies and snapshots that a division needs, in memory or in files.
- `lineage`: replays a log across splits.
"""
