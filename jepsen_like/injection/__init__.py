"""Fault injection from users' tests: what the simulated and the real fixture share (`raftlog docs faults`).

- `methods`: the fixtures' methods, which create the values of `jepsen_like.faults`.
- `targets`: resolves names such as `leader`.
- `chaos`: the seeded schedule of faults in the background.
- `timeline`: the record of faults and calls that a failed test shows.
- `traffic`: decides which calls of an application are lost, in any protocol.
- `call_stream`: applies those decisions to the frames of raftlog's own protocol.
- `call_names`, `missed_faults`: find the faults that cannot fire, and those that have not.
- `unseen_exceptions`: collects the exceptions that reach no caller.
- `time_advance`: moves a cluster's time forward.
- `inside_node`: the faults that act on a node's memory.
"""
