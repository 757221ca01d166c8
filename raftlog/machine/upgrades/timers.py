"""What two versions of a class must have in common about timers, as leaves for `Replayer`."""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from raftlog.machine.applying.applier import Applier
from raftlog.machine.typed import name_in

PENDING: Final = "pending timers of "
"""The beginning of the place that says whether the class can run the timers of one command."""
_MOST_PENDING: Final = 50_000
"""The first timers to be due, among which the commands are looked for."""


def changed_timers(applier: Applier) -> Iterator[tuple[str, str]]:
    """For when the first command of the last entry has set timers. Their calls may get new names and parameters."""
    own = (change for change in applier.timer_changes if change.ordinal == 0)
    for n, change in enumerate(own):
        now = applier.log_time - (0 if change.trusts_clock else applier.timers.left_out)
        text = "cancelled" if change.call is None else f"due in {(change.due - now) / 1e6} s"
        yield f"timer[{n if change.name is None else change.name!r}]", text


def pending_timers(applier: Applier) -> Iterator[tuple[str, str]]:
    """Whether the class can run the calls of pending timers, which an earlier one may have set: one a command."""
    calls = {name_in(timer.call): timer.call for timer in islice(applier.timers.in_order(), _MOST_PENDING)}
    for name, call in calls.items():
        yield f"{PENDING}{name}", applier.machine.check(call) or "fit"
