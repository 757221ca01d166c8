"""`FaultWatch`: finds the faults that a test has injected and that had no effect."""

import warnings
from collections import Counter
from collections.abc import Callable, Iterable
from typing import NamedTuple

from jepsen_like.faults import FixtureFault
from jepsen_like.faults.text import short_fault_text
from jepsen_like.injection.call_names import CallNames
from jepsen_like.injection.traffic import FaultMissed, call_of


class FaultMissedWarning(UserWarning):
    """A fault that a test injected never fired, so the test may prove less than it seems to.

    The warning comes in `check()` or at the end of the test, for a fault without a `with` block, or an application
    that has sent nothing. It also comes if no fault of `chaos()` has touched an application's call. The fixture sees
    only the calls of applications, and assumes that other calls meet the faults of nodes. In a simulated test, a fault
    counts as fired if it fired under any seed.
    """


class Miss(NamedTuple):
    """A fault that never fired."""

    message: str
    is_mistake: bool
    """Whether the fault could not have fired, because it names an unknown call."""


class FaultWatch:
    """The faults that one test has injected by itself. Those of a schedule, such as `chaos`, may miss."""

    def __init__(self, call_names: Callable[[], CallNames]) -> None:
        self._call_names = call_names
        self._watched: list[tuple[FixtureFault, Callable[[], str]]] = []

    def check_possible(self, fault: FixtureFault) -> None:
        """Raise `FaultMissed` if a fault names a call that can never match."""
        if (call := call_of(fault)) and (reason := self._call_names().why_impossible(call)):
            raise FaultMissed(f"cannot {short_fault_text(fault)}: {reason}")

    def add(self, fault: FixtureFault, why_missed: Callable[[], str]) -> None:
        """Watch a fault. `why_missed` returns "" if the fault has fired, or if the test knows that it has not."""
        self._watched.append((fault, why_missed))

    def pop_outcomes(self, *, has_new_code: bool) -> dict[tuple[FixtureFault, int], Miss | None]:
        """Stop watching all faults. Return their outcomes by fault and repetition, with None for those that fired."""
        watched, self._watched = self._watched, []
        outcomes: dict[tuple[FixtureFault, int], Miss | None] = {}
        repetitions = Counter[FixtureFault]()
        for fault, why_missed in watched:
            repetitions[fault] += 1
            miss = None
            if reason := why_missed():
                call = "" if has_new_code else call_of(fault)
                unknown = call and self._call_names().why_unknown(call)
                miss = Miss(
                    f'the fault "{short_fault_text(fault)}" never fired: {unknown or reason}', bool(unknown)
                )
            outcomes[fault, repetitions[fault]] = miss
        return outcomes


def report_misses(outcomes: Iterable[Miss | None]) -> None:
    """Warn of each fault that never fired. Raise `FaultMissed` if a fault could not have fired."""
    __tracebackhide__ = True
    misses = list(dict.fromkeys(filter(None, outcomes)))
    for miss in misses:
        if not miss.is_mistake:
            warnings.warn(miss.message, FaultMissedWarning, stacklevel=3)
    if mistakes := [miss.message for miss in misses if miss.is_mistake]:
        raise FaultMissed("\n".join(mistakes))
