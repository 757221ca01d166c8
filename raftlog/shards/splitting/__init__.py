"""Splits shards while they serve. `raftlog.core.split` describes the procedure.

- `steps`: the changes of the group list, as pure functions.
- `driver`: decides each step on the leader of group 0, and serves operators.
- `follower`: seals this node's parents as the list demands, and reports on them.
- `handler_drain`: bounds the time for which commands wait for handlers before a seal.
- `preparer`: divides a parent's tables ahead of the seal.
- `builder`: writes the first snapshots of a sealed parent's children.
- `state_copier`: forks or serializes a parent's state, for the builder and for dry runs.
"""
