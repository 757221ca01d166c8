"""Test-time checks that a user's state machine is deterministic and safe to upgrade.

- `determinism`: `check_machine`. Start here.
- `upgrade`: `check_upgrade`.
- `release`: `raftlog check-release`, which checks a release against a running cluster.
- `division`: the dry run of a split, which nodes use too.
- `shadow_shards`, `shard_results`: run calls on a state and on its divided copies, and compare the results.
- `call_coverage`: which of those calls have failed, and so were not checked.
- `replicas`: runs one log through all checks.
- `audit`, `subprocess_replay`: replay a log in this process and in a second one. `simulate` uses both, too.
- `replay`, `command_log`: build a log, and apply it command by command.
- `state_access`: reads the state of an instance, also its tables.
- `debugging`: makes `print`, `logging` and `breakpoint()` act once, in `simulate` too.
- `lineage`: replays a log across splits.
- `float_rounding`, `state_growth`, `unordered_sql`: checks for one kind of bug each.
- `previous_release`: imports the old class from a folder, for `check_upgrade`.
- `formatting`, `call_source`, `reproduction`: format failure messages and minimal reproductions.
- `generate`, `detectors`, `diagnosis`: generate calls, observe running commands, and explain failures.
"""
