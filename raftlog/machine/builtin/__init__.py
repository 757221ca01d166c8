"""The state machines that run next to the user's in every group.

- `tables`: their list, which says how each is called, stored, hashed, split and shown.
- `sessions`, `idempotency`, `handler_commands`: recognize a retried command.
- `timer_table`: the pending timers.
- `outbox`: the events that handlers have yet to take.
- `groups`: the list of groups.
- `shard_identity`: a shard's numbers.
- `secret_table`: the bytes behind random values, and the hash seed.
"""
