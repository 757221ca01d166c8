"""Converts the faults of a run into plot data: labelled time spans, and the wall clock offset of each node."""

from collections.abc import Sequence

import msgspec

from jepsen_like import faults
from jepsen_like.faults import with_leader_named
from jepsen_like.faults.text import short_fault_text
from jepsen_like.real.trial import InjectedFault

_JUMP, _RATE, _RESTART = range(3)
"""The kinds of change to a node's wall clock."""


class FaultSpan(msgspec.Struct, frozen=True):
    """A fault as a plot shows it. Times are seconds since the clients started, and `layer` selects the colour."""

    text: str
    layer: str
    began: float
    ended: float


def fault_spans(injected: Sequence[InjectedFault]) -> list[FaultSpan]:
    """Return a span for each fault that was not skipped, sorted by start time."""
    spans = [
        FaultSpan(injected_text(record), record.fault.layer, record.began, record.ended)
        for record in injected
        if record.ended is not None
    ]
    return sorted(spans, key=lambda span: (span.began, span.ended))


def injected_text(injected: InjectedFault) -> str:
    """Describe an injected fault, with the leader replaced by its node name: `kill n2`."""
    return short_fault_text(with_leader_named(injected.fault, injected.leader))


def clock_offsets(injected: Sequence[InjectedFault], end: float) -> dict[str, list[tuple[float, float]]]:
    """Return (time, wall clock offset) points in seconds for each node that had a clock fault.

    The offsets are computed from the faults, not measured. A restart resets a node's offset to zero, because a new
    process starts from the host's clock.
    """
    changes: list[tuple[float, int, str, float]] = []
    for record in injected:
        if record.ended is None or not record.targets:
            continue
        node = record.targets[0]
        match record.fault:
            case faults.WallJump(by=by):
                changes.append((record.began, _JUMP, node, by / 1e6))
            case faults.Drift(ppm=ppm):
                changes += [(record.began, _RATE, node, ppm / 1e6), (record.ended, _RATE, node, 0.0)]
            case (
                faults.Crash()
                | faults.Kill()
                | faults.Stop()
                | faults.Wipe()
                | faults.Damage()
                | faults.DiskFails()
                | faults.Failpoint()
                | faults.Upgrade()
            ):
                changes += [(record.ended, _RESTART, name, 0.0) for name in dict.fromkeys(record.targets)]
            case _:
                pass
    affected = sorted({node for _, kind, node, _ in changes if kind != _RESTART})
    return {
        node: _offset_points(
            [(at, kind, amount) for at, kind, name, amount in sorted(changes) if name == node], end
        )
        for node in affected
    }


def _offset_points(changes: Sequence[tuple[float, int, float]], end: float) -> list[tuple[float, float]]:
    """Turn one node's clock jumps, rate changes and restarts into (time, offset) points from 0 to `end`."""
    points, offset, rate = [(0.0, 0.0)], 0.0, 0.0
    for at, kind, amount in changes:
        offset += rate * (at - points[-1][0])
        points.append((at, offset))
        if kind == _RATE:
            rate = amount
            continue
        offset, rate = (offset + amount, rate) if kind == _JUMP else (0.0, 0.0)
        points.append((at, offset))
    points.append((end, offset + rate * (end - points[-1][0])))
    return points
