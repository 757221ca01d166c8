"""Test-time checks that a user's state machine is deterministic.

- `determinism`: `check_machine`. Start here.
- `replicas`: runs one log through all checks.
- `audit`, `subprocess_replay`: replay a log in this process and in a second one. `simulate` uses both, too.
- `replay`, `command_log`: build a log, and apply it command by command.
- `state_access`: reads the state of an instance, also its tables.
- `flatten`: turns results and states into named leaves.
- `debugging`: makes `print`, `logging` and `breakpoint()` act once, in `simulate` too.
- `float_rounding`, `state_growth`: checks for one kind of bug each.
- `formatting`, `call_source`, `reproduction`: format failure messages and minimal reproductions.
- `generate`, `detectors`, `diagnosis`: generate calls, observe running commands, and explain failures.
"""
