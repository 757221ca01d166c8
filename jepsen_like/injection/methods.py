"""The methods with which a test injects faults. Each fixture decides how a fault begins, and what a method returns."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, TypeAlias

from jepsen_like import faults
from jepsen_like.faults import FOREVER, FixtureFault
from jepsen_like.faults.base import signed_seconds
from raftlog.core.ids import Micros
from raftlog.machine.method import Method
from raftlog.machine.state_machine import StateMachine
from raftlog.util.units import Duration

Nodes: TypeAlias = str | Iterable[str]
Call: TypeAlias = "Method[..., ..., Any] | str"
"""A method or its name, a part of an HTTP request such as `"PUT /kv/"`, or a Kafka request such as `"EndTxn"`."""

_MIN_RATE, _MAX_RATE = 0.1, 10.0


class ClusterFaults[H](ABC):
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

    def squall(self, *, delay: Duration = "1ms", jitter: Duration = "50ms", loss: float = 0.02) -> H:
        """Make all links between nodes unreliable: each message is delayed at random, and a share is lost.

        A message takes `delay` plus up to `jitter`. `loss` is a share from 0 to 1. Between real nodes, TCP sends a
        lost message again after 200 ms.
        """
        if not 0 <= loss <= 1:
            raise ValueError(f"loss must be a share from 0 to 1, such as 0.05, not {loss}")
        low = micros(delay, may_be_zero=True)
        weather = faults.NetworkConditions(delay=(low, low + micros(jitter, may_be_zero=True)), loss=loss)
        return self._inject(faults.Squall(at=0, weather=weather, span=FOREVER))

    def disk_full(self, *nodes: str) -> H:
        """Fill the disks of nodes. If a majority is full, writes fail without effect, and reads continue.

        Like all disk faults, this one outlasts a restart, and spares the scratch files of SQL, topics and tables.
        """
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
        """Kill a node, and delete its data. When the fault ends, the node starts empty and replaces its former self.

        Like `damage`, the fault fails if the cluster could not survive the loss.
        """
        return self._inject(faults.Wipe(at=0, node=node, down=FOREVER))

    def wall_jump(self, *nodes: str, by: Duration = "1h") -> H:
        """Set the wall clocks of nodes forward, or back with a negative duration such as `-1h`.

        The jump outlasts a restart. If a majority is ahead, log time stays ahead after the fault has ended. To fire
        timers in a test, use `advance_time` instead.
        """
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


class ApplicationFaults[H](ABC):
    """The faults between one application and the cluster. They begin and end like `ClusterFaults`."""

    name: str

    @abstractmethod
    def _inject(self, *faults: FixtureFault) -> H: ...

    def cut_off(self) -> H:
        """Let nothing pass between the application and the nodes.

        Connections fall silent. Those that have lost data are reset when the fault ends.
        """
        return self._inject(faults.CutOff(at=0, application=self.name))

    def delay(self, by: Duration, *, responses: bool = False, jitter: Duration = "0s") -> H:
        """Delay the application's requests, or the responses to it. `jitter` adds a random time up to that limit."""
        extra = micros(jitter, may_be_zero=True)
        delay = micros(by, may_be_zero=extra > 0)
        return self._inject(
            faults.Delay(at=0, application=self.name, delay=delay, responses=responses, jitter=extra)
        )

    def lose_request(self, call: Call = "", *, times: int = 1, share: float | None = None) -> H:
        """Lose the next request that matches, by default the next write, before it reaches a node.

        With a `share` such as 0.1, lose that share of the matching requests until the fault ends, by default of all
        reads and writes. The caller cannot tell this fault from `lose_response`.
        """
        return self._lose(faults.LoseRequest, call, times, share)

    def lose_response(self, call: Call = "", *, times: int = 1, share: float | None = None) -> H:
        """Run the next request that matches, by default the next write, and lose its response.

        raftlog's clients raise `CallUnknown` at their deadline. They get a result only if the command has an
        idempotency key, and an election or another fault makes them send it again. HTTP and Kafka clients see their
        connection close, SQL drivers raise `OperationalError`, and unary gRPC gets `UNAVAILABLE`. A lost query raises
        `CallFailed`. `share` works as in `lose_request`.

        `call` is a method or its name, `"commit"` for SQL, a part of an HTTP request such as `"GET /kv/a"`, or a Kafka
        request such as `"Produce"`. Redirects and rejections are skipped, but declared errors are not. A retry by your
        code, or by an HTTP or Kafka library, is a new request: raise `times` to lose it too.

        Without `call`, the fault matches any command, an SQL commit or autocommit write, an HTTP request that is no
        read, and Kafka's `Produce`, `OffsetCommit`, `TxnOffsetCommit` and `EndTxn`.

        Example:
            with app.lose_response(Bank.transfer):  # fails if the block makes no such call
                pay_invoice(client)
        """
        return self._lose(faults.LoseResponse, call, times, share)

    def _lose(
        self,
        kind: type[faults.LoseRequest | faults.LoseResponse],
        call: Call,
        times: int,
        share: float | None,
    ) -> H:
        if times < 1:
            raise ValueError(f"times must be 1 or more, not {times}")
        if share is not None and (type(share) not in (int, float) or not 0 < share <= 1):
            raise ValueError(f"share must be above 0 and at most 1, such as 0.1, not {share}")
        if share is not None and times > 1:
            raise ValueError("give either times or share: a share is lost until the fault ends")
        return self._inject(
            kind(at=0, application=self.name, call=_name(call), times=times, share=share or 0.0)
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


def micros(duration: Duration, *, signed: bool = False, may_be_zero: bool = False) -> Micros:
    """Return the microseconds of a fault's duration. Raises ValueError if it is malformed or out of range."""
    number = duration
    if isinstance(duration, str):  # the shell passes a bare number of seconds as text
        with suppress(ValueError):
            number = float(duration)
    seconds = signed_seconds(number)
    if not (0 if may_be_zero else 1) <= (abs(seconds) if signed else seconds) * 1e6 < FOREVER:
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
