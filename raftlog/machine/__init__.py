"""State machines: how users write them, and how a node runs and saves them.

Writing a state machine:

- `state_machine`: the byte-level interface `StateMachine`, and the `Context` of a command.
- `typed_machine`, `method`, `inheritance`: `Machine`, whose typed methods are commands and queries.
- `reserved_names`: the helpers and attributes of a class that shadow what raftlog uses.
- `tracking`: the write barrier, which makes every call a transaction on live attributes.
- `atomic`: `Table`, whose rows are bytes between calls.
- `errors`, `event`, `timer_requests`, `timer_names`: declared errors, events and timers.
- `handler`: functions that receive events on the leader.
- `protocols`, `local_failure`: optional interfaces, such as for state that lives in files.

Encoding calls:

- `calls`, `result`: encode a call and decode its result, on the client's side.
- `call_errors`: the exceptions of calls that fail.
- `rollback`: whether a command with a fault has changed nothing.
- `masking`: calls and values for diagnostics, without their secrets.
- `plain_values`: results and declared errors, for display.
- `json_form`, `json_calls`: values and calls as JSON with names, for callers in other languages.
- `serialization`, `values`, `invalid_defaults`: which types are allowed, and their deterministic encoding.
- `command_catalog`: the commands that a class knows, for rolling upgrades.
- `call_signatures`, `call_layout`, `call_history`: keep a call whole under a class that differs from its caller's.
- `pending_messages`: finds the timers and events that a class would misread after a migration.
- `shard_key`, `sharding`: the shard of a key and of a call, and which classes can be sharded.
- `key_routes`: the keys of a call in a form that two classes can compare.
- `division`, `seal`: how a class's state divides in a split, and the seal that freezes the state meanwhile.
- `split_risks`: what a split would break.
- `directory`, `naming`: the state machines of a cluster and their names.

Running a state machine:

- `state_kinds`: the one interface to attributes, tables, a class's own snapshot and files.
- `builtin`: the built-in state machines, such as sessions and timers.
- `code`: the sources of a class, and their identity.
- `applying`: applies committed entries and answers queries.
- `saving`: serializes the state into snapshots.
- `stored_values`: finds what another class would lose or change of the stored values.
- `approvals`: the IDs by which an operator approves some of those losses.
- `taking_over`, `dividing`: carry a state into new code, or into the children of a split.
"""
