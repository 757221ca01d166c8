"""Simulated hosts, each with a disk, a clock, and a real node in a process that can be killed.

- `hardware`: the parts that survive a process, such as clock, disk and failpoints.
- `host`: starts, stops and kills the process.
- `process`, `ports`: the production server, and the host's ports and options for it.
- `event_log`: reads the node's log events.
- `observed_node`: a node that reports to the invariant checkers.
- `directory`: writes to data directories, as the operator's commands do.
- `slow_work`: makes commands and snapshots take virtual time.
"""
