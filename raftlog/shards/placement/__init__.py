"""Placement: keeps each placed group on its number of nodes, spread over zones and balanced.

`raftlog.core.placement` explains the steps of a move, and why they are safe.

- `planner`: pure functions from nodes and placements to moves and preferred leaders.
- `placer`: polls the nodes, and commits the planner's decisions to group 0.
- `progress`: finds replicas that do not run, and moves that make no progress.
- `steering`: checks operators' changes, such as a manual move.
- `follower`: changes a group's membership to match its placement.
- `archive_hold`: keeps an old replica while an archive needs its log.
- `status`: what operators see of nodes and moves.
"""
