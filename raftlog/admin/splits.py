"""Tries, plans, begins, follows and cancels the split of a state machine, as `raftlog machine split` does.

The cluster drives a split by itself, so a caller that stops waiting changes nothing.
"""

from raftlog.shards.admin.splits import (
    SplitPlan,
    Tolerance,
    begin_trial,
    cancel_split,
    end_trial,
    plan_split,
    run_split,
    split_machine,
)

__all__ = [
    "SplitPlan",
    "Tolerance",
    "begin_trial",
    "cancel_split",
    "end_trial",
    "plan_split",
    "run_split",
    "split_machine",
]
