"""The methods with which a test injects faults. Each fixture decides how a fault begins, and what a method returns."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from datetime import timedelta
from typing import Any, Generic, TypeAlias, TypeVar

from jepsen_like import faults
from jepsen_like.faults import FOREVER, FixtureFault
from raftlog.core.ids import Micros
from raftlog.machine.method import Method
from raftlog.machine.state_machine import StateMachine
from raftlog.util.units import parse_duration

H = TypeVar("H")
Duration: TypeAlias = float | str | timedelta
"""A number of seconds, a text such as `"250ms"`, or a `timedelta`."""
Nodes: TypeAlias = str | Iterable[str]
Call: TypeAlias = "Method[..., ..., Any] | str"
"""A method or its name, a part of an HTTP request such as `"PUT /kv/"`, or a Kafka request such as `"EndTxn"`."""

_MIN_RATE, _MAX_RATE = 0.1, 10.0


class ClusterFaults(ABC, Generic[H]):
    """The faults of nodes and of the links between them.

    A fault begins at once. It lasts until `heal`, until you call `end` on the result, or to the end of a `with` block.
    `"leader"` names the current leader, and a method that takes several nodes applies to all if you name none.
    """

    @abstractmethod
    def _inject(self, *faults: FixtureFault) -> H:
        """Begin faults that end together. Their times and durations are ignored."""

    @abstractmethod
    def _members(self) -> Sequence[str]: ...

    def _or_all(self, nodes: Sequence[str]) -> tuple[str, ...]:
        return tuple(nodes or self._members())

    def kill(self, *nodes: str) -> H:
        """Kill nodes with SIGKILL, at the same time. They start again when the fault ends."""
        return self._inject(faults.Kill(at=0, nodes=self._or_all(nodes), down=FOREVER))

    def crash(self, *nodes: str) -> H:
        """Cut the power of nodes, which lose their unsynced writes. Real nodes need `disk="volatile"`."""
        return self._inject(faults.Crash(at=0, nodes=self._or_all(nodes), down=FOREVER))

    def stop(self, *nodes: str) -> H:
        """Stop nodes with SIGTERM, one at a time. They start again when the fault ends."""
        return self._inject(faults.Stop(at=0, nodes=self._or_all(nodes), down=FOREVER))

    def pause(self, *nodes: str) -> H:
        """Suspend nodes with SIGSTOP."""
        return self._inject(faults.Pause(at=0, nodes=self._or_all(nodes), span=FOREVER))

    def partition(self, *sides: Nodes) -> H:
        """Cut all links between the sides. Clients still reach every node.

        A single side is cut off from all other nodes. With several sides, a node that is on no side reaches all nodes.

        Example:
            with cluster.partition(["n1"], ["n2", "n3"]):
                ...
        """
        return self._inject(faults.Partition(at=0, sides=tuple(map(_names, sides)), span=FOREVER))

    def one_way(self, origins: Nodes, targets: Nodes = ()) -> H:
        """Block all data from some nodes to others, by default to all others, but not the way back."""
        return self._inject(
            faults.OneWay(
                at=0,
                origins=self._or_all(_names(origins)),
                targets=self._or_all(_names(targets)),
                span=FOREVER,
            )
        )

    def slow_link(self, origins: Nodes, targets: Nodes = (), *, delay: Duration = "200ms") -> H:
        """Delay all data from some nodes to others, by default to all others."""
        return self._inject(
            *(
                faults.SlowLink(at=0, origin=origin, target=target, delay=micros(delay), span=FOREVER)
                for origin in self._or_all(_names(origins))
                for target in self._or_all(_names(targets))
            )
        )

    def disk_full(self, *nodes: str) -> H:
        """Fill the disks of nodes. If a majority is full, writes fail without effect, and reads continue."""
        return self._inject(*(faults.DiskFull(at=0, node=node, span=FOREVER) for node in self._or_all(nodes)))

    def disk_slow(self, *nodes: str, latency: Duration = "100ms") -> H:
        """Make each sync on the disks of nodes take longer."""
        return self._inject(
            *(
                faults.DiskSlow(at=0, node=node, latency=micros(latency), span=FOREVER)
                for node in self._or_all(nodes)
            )
        )

    def disk_stall(self, *nodes: str) -> H:
        """Make the disks of nodes hang. Pending writes complete when the fault ends."""
        return self._inject(
            *(faults.DiskStall(at=0, node=node, span=FOREVER) for node in self._or_all(nodes))
        )

    def damage(self, node: str) -> H:
        """Kill a node, and flip a bit in its log.

        When the fault ends, the node starts and repairs its log. If it cannot, it is replaced as after `wipe`.
        """
        return self._inject(faults.Damage(at=0, node=node, how="flip", place=0.5, down=FOREVER))

    def wipe(self, node: str) -> H:
        """Kill a node, and delete its data. When the fault ends, the node starts empty and replaces its former self."""
        return self._inject(faults.Wipe(at=0, node=node, down=FOREVER))

    def wall_jump(self, *nodes: str, by: Duration = "1h") -> H:
        """Set the wall clocks of nodes forward, or back with a negative duration such as `-1h`."""
        offset = micros(by, signed=True)
        return self._inject(*(faults.WallJump(at=0, node=node, by=offset) for node in self._or_all(nodes)))

    def drift(self, *nodes: str, rate: float = 1.05) -> H:
        """Run the clocks of nodes at a multiple of the true rate. Leases are safe only within 10 %."""
        if not _MIN_RATE <= rate <= _MAX_RATE:
            raise ValueError(
                f"a clock can run at {_MIN_RATE:g} to {_MAX_RATE:g} times the true rate, not {rate}"
            )
        ppm = round((rate - 1) * 1e6)
        return self._inject(
            *(faults.Drift(at=0, node=node, ppm=ppm, span=FOREVER) for node in self._or_all(nodes))
        )

    def rolling_upgrade(self, to: type[StateMachine] | str, *nodes: str) -> H:
        """Restart nodes one at a time with a new class. The other nodes follow when the fault ends.

        Example:
            with cluster.rolling_upgrade(NewJobs, "n1"):
                ...  # only n1 has the new class
        """
        return self._inject(faults.RollingUpgrade(at=0, nodes=self._or_all(nodes), to=to))

    def compact_events(self) -> H:
        """Delete all events so far, so that a subscriber that is behind gets `Compacted`. All nodes must run."""
        return self._inject(faults.CompactEvents(at=0))

    def reject_subscribers(self, *nodes: str) -> H:
        """Make nodes reject new subscriptions, as at their limit of subscribers."""
        return self._inject(*(faults.RejectSubscribers(at=0, node=node) for node in self._or_all(nodes)))


class ApplicationFaults(ABC, Generic[H]):
    """The faults between one application and the cluster. They begin and end like `ClusterFaults`."""

    name: str

    @abstractmethod
    def _inject(self, *faults: FixtureFault) -> H: ...

    def cut_off(self) -> H:
        """Let nothing pass between the application and the nodes.

        Connections fall silent. Those that have lost data are reset when the fault ends.
        """
        return self._inject(faults.CutOff(at=0, application=self.name))

    def delay(self, by: Duration, *, responses: bool = False) -> H:
        """Delay the application's requests, or the responses to it."""
        return self._inject(faults.Delay(at=0, application=self.name, delay=micros(by), responses=responses))

    def lose_request(self, call: Call = "", *, times: int = 1) -> H:
        """Lose the next request that matches, by default the next write, before it reaches a node.

        The caller cannot tell this fault from `lose_response`.
        """
        return self._inject(
            faults.LoseRequest(at=0, application=self.name, call=_name(call), times=_count(times))
        )

    def lose_response(self, call: Call = "", *, times: int = 1) -> H:
        """Run the next request that matches, by default the next write, and lose its response.

        raftlog's clients raise `CallUnknown` at their deadline. HTTP and Kafka clients see their connection close.

        Example:
            with app.lose_response(Bank.transfer):  # fails if the block makes no such call
                pay_invoice(client)
        """
        return self._inject(
            faults.LoseResponse(at=0, application=self.name, call=_name(call), times=_count(times))
        )

    def reset_connections(self) -> H:
        """Reset the application's open connections once. New connections work."""
        return self._inject(faults.ResetConnections(at=0, application=self.name))

    def expire_sessions(self, *, during: Call = "") -> H:
        """Let the application's sessions expire, which takes their `session_ttl`, of at most two minutes.

        If something was bound to a session, its next command raises `SessionLost`. With `during`, the sessions expire
        while the next such command waits for its response, and that command raises `SessionExpired`.
        """
        return self._inject(faults.ExpireSessions(at=0, application=self.name, during=_name(during)))


class FaultValues(ClusterFaults[tuple[FixtureFault, ...]], ApplicationFaults[tuple[FixtureFault, ...]]):
    """Returns the faults that a fixture's method would inject."""

    def __init__(self, nodes: Sequence[str], application: str) -> None:
        self._nodes = nodes
        self.name = application

    def _inject(self, *faults: FixtureFault) -> tuple[FixtureFault, ...]:
        return faults

    def _members(self) -> Sequence[str]:
        return self._nodes


def micros(duration: Duration, *, signed: bool = False) -> Micros:
    """Convert a duration to microseconds. Raises ValueError if it is malformed or out of range."""
    if isinstance(duration, str):
        text = duration.strip()
        seconds = parse_duration(text.lstrip("+-")) * (-1 if text.startswith("-") else 1)
    else:
        seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not 1 <= (abs(seconds) if signed else seconds) * 1e6 < FOREVER:
        raise ValueError(
            f"the duration {duration!r} is out of range: give a microsecond to 30 years, such as '200ms'"
        )
    return round(seconds * 1e6)


def _names(nodes: Nodes) -> tuple[str, ...]:
    return (nodes,) if isinstance(nodes, str) else tuple(nodes)


def _name(call: object) -> str:
    if isinstance(call, Method):
        return call.name
    if not isinstance(call, str):
        raise TypeError(f"{call!r} names no call: pass a command, a query or a text, and a number as times=")
    return call.strip()


def _count(times: int) -> int:
    if times < 1:
        raise ValueError(f"times must be 1 or more, not {times}")
    return times
