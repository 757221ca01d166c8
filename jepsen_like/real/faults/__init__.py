"""Fault injection into real processes.

- `schedules`: generates the faults of a run from a seed.
- `nemesis`: injects each fault at its start time and ends the fault after its duration.
- `controller`: begins and ends faults when a user asks for them. `node_names` finds their nodes.
"""
