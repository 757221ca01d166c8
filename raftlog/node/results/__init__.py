"""Checks that replaying the log after a restart reproduces the results that the node has recorded.

- `expected_results`: compares a replay with the records, and describes the first difference.
- `digest_budget`: the share of time that digests of the state get.
"""

REPLAY_DIFFERS_TEXT = "replay differs from what was acknowledged"
"""The start of a halted replica's problem in a node's status."""
OLD_FAULT_TEXT = "the earlier release left no record of whether it always did"
"""A part of the warning about a command that faults in the replay of an earlier release's log."""
