"""The components of a `Leader`. They live for one term, and share the node's `State` and the followers' `Progress`.

- `progress`, `replication`: what each follower has, and what to send it next.
- `read_index`: linearizable reads and the leader lease.
- `reconfiguration`: membership changes and the promotion of learners.
- `transfer`: leadership transfer.
- `log_clock`: the timestamps of new entries.
- `digest_comparison`, `state_comparison`: detection of diverged replicas, by running digests and by whole states.

The commit index advances in `raftlog.core.roles.leader`.
"""
