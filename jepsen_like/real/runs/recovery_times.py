"""Measures how long clients waited for a successful call after each fault, and flags waits that were too long.

- `with_waits` adds the waits to each fault, from the call times in `Successes`.
- `waits_after_lost_leaders` and `waits_after_heals` select the waits that have a limit: after a leader died and
  left a quorum, and after a fault ended. Both skip waits that overlap a second fault.
- `late_waits` describes each wait over its limit, with the host's CPU pressure if that is known.
"""

from collections.abc import Iterator, Sequence
from itertools import accumulate

import msgspec

from jepsen_like.faults import Crash, Kill, Stop, Wipe
from jepsen_like.real.runs.cpu_pressure import CpuPressure
from jepsen_like.real.trial import InjectedFault, Wait

LEADER_LOST_LIMIT = 2.0
"""The max expected seconds until a call succeeds after the leader dies and a quorum survives."""
HEALED_LIMIT = 10.0
"""The max expected seconds until a call succeeds after any fault ends."""
BUSY_PRESSURE = 0.5
"""The CPU pressure above which a long wait is blamed on the host rather than on the cluster."""


class Successes:
    """The start and end times of a run's successful calls, in seconds."""

    def __init__(self, calls: Sequence[tuple[float, float]]) -> None:
        self._calls = sorted(calls)
        earliest = accumulate((ended for _, ended in reversed(self._calls)), min)
        self._earliest_ends = list(earliest)[::-1]
        """For each call, the earliest end time among that call and all calls that started later."""

    def first_end_after(self, time: float) -> float | None:
        """Return the earliest end time of the calls that started at or after `time`, or None if there are none.

        Earlier calls do not count: a response that was already in flight does not prove that the cluster is
        available.
        """
        for (began, _), first in zip(self._calls, self._earliest_ends, strict=True):
            if began >= time:
                return first
        return None


def with_waits(
    faults: Sequence[InjectedFault], successes: Successes, pressure: CpuPressure
) -> tuple[InjectedFault, ...]:
    """Return copies of the faults with the clients' waits for a success after each fault began and ended."""

    def wait(time: float | None) -> Wait | None:
        if time is None or (first := successes.first_end_after(time)) is None:
            return None
        return Wait(first - time, pressure.share(time, first))

    def measured(injected: InjectedFault) -> InjectedFault:
        if injected.ended is None:  # the fault was skipped
            return injected
        took_effect = injected.hit or injected.began
        return msgspec.structs.replace(injected, after=wait(took_effect), after_end=wait(injected.ended))

    return tuple(measured(injected) for injected in faults)


def waits_after_lost_leaders(
    faults: Sequence[InjectedFault], nodes: int
) -> Iterator[tuple[InjectedFault, Wait]]:
    """Yield each fault that killed the leader but left a quorum, with the clients' wait.

    Waits that overlap a second fault are skipped.
    """
    for injected in faults:
        dead = set(injected.targets)
        if not isinstance(injected.fault, Kill | Crash | Stop) or injected.leader not in dead:
            continue
        survivors = nodes - len(dead | _wiped_nodes(faults, injected.began))
        has_quorum = 2 * survivors > nodes
        if (
            has_quorum
            and injected.after is not None
            and _is_only_fault(injected, injected.hit or injected.began, injected.after, faults)
        ):
            yield injected, injected.after


def _wiped_nodes(faults: Sequence[InjectedFault], time: float) -> set[str]:
    """Return the nodes that were wiped before `time`. Wiped nodes run, but do not count towards a quorum."""
    wipes = (fault for fault in faults if isinstance(fault.fault, Wipe) and fault.began < time)
    return {name for wipe in wipes for name in wipe.targets}


def waits_after_heals(faults: Sequence[InjectedFault]) -> Iterator[tuple[InjectedFault, Wait]]:
    """Yield each fault with the clients' wait after the fault ended. Waits that overlap a second fault are skipped."""
    for injected in faults:
        if (
            injected.ended is not None
            and injected.after_end is not None
            and _is_only_fault(injected, injected.ended, injected.after_end, faults)
        ):
            yield injected, injected.after_end


def _is_only_fault(fault: InjectedFault, time: float, wait: Wait, faults: Sequence[InjectedFault]) -> bool:
    """Return whether no other fault was active during a wait that started at `time`."""
    return not any(
        other.began < time + wait.seconds and time < other.ended
        for other in faults
        if other is not fault and other.ended is not None
    )


def late_waits(faults: Sequence[InjectedFault], nodes: int) -> Iterator[str]:
    """Yield a message for each wait that exceeded `LEADER_LOST_LIMIT` or `HEALED_LIMIT`."""
    for injected, wait in waits_after_lost_leaders(faults, nodes):
        if wait.seconds > LEADER_LOST_LIMIT:
            yield _format_late_wait(
                f"{injected.leader} led and died at {injected.began:.1f} s", wait, LEADER_LOST_LIMIT
            )
    for injected, wait in waits_after_heals(faults):
        if wait.seconds > HEALED_LIMIT:
            targets = ", ".join(dict.fromkeys(injected.targets))
            yield _format_late_wait(
                f"the fault of {targets} ended at {injected.ended:.1f} s", wait, HEALED_LIMIT
            )


def _format_late_wait(event: str, wait: Wait, limit: float) -> str:
    sentence = f"{event}, and nothing succeeded for {wait.seconds:.1f} s, not {limit:g}"
    if wait.pressure is None:
        return sentence
    load = "busy" if wait.pressure > BUSY_PRESSURE else "not busy"
    return (
        f"{sentence}; the host was {load}: processes waited for a processor {wait.pressure:.0%} of that time"
    )
