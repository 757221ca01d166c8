"""State machines: how users write them, and how a node runs and saves them. DESIGN.md gives the reasons.

Writing a state machine:

- `state_machine`: the byte-level interface `StateMachine`, and the `Context` of a command.
- `typed_machine`, `method`, `inheritance`: `Machine`, whose typed methods are commands and queries.
- `tracking`: the write barrier, which makes every call a transaction on live attributes.
- `atomic`: `Table`, whose rows are bytes between calls.
- `errors`, `event`, `timer_requests`: declared errors, events and timers.
- `handler`: functions that receive events on the leader.
- `guards`: the rules for users' classes.
- `optional`, `local_failure`: optional interfaces, such as for state that lives in files.

Encoding calls:

- `calls`, `result`: encode a call and decode its result, on the client's side.
- `call_errors`: the exceptions of calls that fail.
- `masking`: calls and values for diagnostics, without their secrets.
- `as_json`: values, calls and results as JSON.
- `values`, `invalid_defaults`: which types are allowed, and their deterministic encoding.
- `call_layout`, `releases`: keep a call whole under a class that differs from its caller's.
- `shard_key`, `routing`: the names of state machines, and the group or the shard of a call.
- `seal`: freezes a state during a split.

Running a state machine:

- `state_kinds`: the one interface to attributes, tables, a class's own snapshot and files.
- `builtin`: the built-in state machines, such as sessions and timers.
- `code`: the sources of a class, and their identity.
- `applying`: applies committed entries and answers queries.
- `sandbox`: gives commands the log's time and random values, and rejects their side effects.
- `saving`: serializes the state into snapshots.
- `stored_values`: finds what another class would lose or change of the stored values.
"""
