"""What `raftlog.node.state.apply_queue` needs to run a state machine's commands and queries.

- `queries`: runs queries, and interrupts overdue queries.
- `machine_thread`: the thread on which commands and queries run.
- `event_stream`: stores emitted events for subscribers.
- `quota`: warns before the state reaches its quota.
- `table_watch`: the failures and sizes of a state's tables.
- `rounds`: how often deployments and splits repeat their work on a state ahead of a pause.
- `watch_memory`: the memory that all watched queries and event streams share.
"""
