"""Planted bugs that prove that runs on real processes can catch a faulty build of raftlog.

A bug is patched into the node processes or the clients only in a run that selects it with `--broken`.
"""

from collections.abc import Callable, Mapping
from typing import Any

from jepsen_like.real.nodes.faulty_clock import FaultyClock
from raftlog.core.ids import Micros
from raftlog.core.leadership.read_index import ReadRound, UnconfirmedReads
from raftlog.core.roles.leader import Leader


def _unproven_reads() -> None:
    """Make the leader serve reads without a quorum and never step down when isolated, as in etcd 0.4.1."""
    confirmed: Callable[..., list[ReadRound]] = UnconfirmedReads.take_confirmed

    def confirm_all(self: UnconfirmedReads, agrees: Callable[[int], bool]) -> list[ReadRound]:
        return confirmed(self, lambda number: True)

    def always(self: Leader, node: int) -> bool:
        return True

    _replace(UnconfirmedReads, "take_confirmed", confirm_all)
    _replace(Leader, "_in_contact", always)


def _wall_clock_leases() -> None:
    """Make nodes measure durations, and therefore leases, with the wall clock instead of the monotonic clock."""

    def wall(self: FaultyClock) -> Micros:
        return self._clock.wall() + self._wall_offset

    _replace(FaultyClock, "monotonic", wall)
    _replace(FaultyClock, "wall", wall)


def _replace(owner: type, name: str, by: Callable[..., Any]) -> None:
    assert callable(getattr(owner, name, None)), f"{owner.__name__} has no {name} any more: adapt this build"
    setattr(owner, name, by)


NODES: Mapping[str, Callable[[], None]] = {
    "unproven-reads": _unproven_reads,
    "wall-clock-leases": _wall_clock_leases,
}
"""The bugs in node code, by name. Each function patches the process before the node starts."""
DISKS: Mapping[str, str] = {"no-sync": "unsynced"}
"""The bugs that are planted by using a faulty disk, as a map from the bug's name to a value of `Setting.disk`."""
CLIENTS = ("no-session",)
"""The bugs in clients. With `no-session`, clients retry unanswered commands without a session or idempotency key."""
BUILDS = (*NODES, *DISKS, *CLIENTS)
"""The names of all planted bugs."""
