"""A simulated network with delays, loss, partitions, and hung or crashed hosts, driven by one random generator.

A listener at `host:port` runs on that host, and each client has its own host. While a route is cut, frames between
nodes are lost, as when a connection has to be redialled, and frames on a client's link wait, as in TCP. Both kinds
of connection break once the route has been cut in either direction for `NetworkConditions.patience`.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextvars import Context
from dataclasses import dataclass
from datetime import timedelta
from random import Random
from typing import Literal, Protocol, TypeAlias

from raftlog.core.ids import Micros
from raftlog.core.settings import MicrosField
from raftlog.testing.loop import SimLoop
from raftlog.util.units import Duration, to_seconds, unit_needed


@dataclass(frozen=True)
class NetworkConditions:
    """The delays and faults of a simulated network. Probabilities are per frame, between 0 and 1.

    Only frames between nodes are lost, duplicated or reordered. A client's link is a reliable stream that only
    slows down. Pass durations as `timedelta`s or as texts such as "5ms". The fields hold microseconds.
    """

    delay: tuple[MicrosField, MicrosField] = (100, 1_000)
    """The range of the one-way delay, sampled uniformly."""
    loss: float = 0.0
    """The probability that a frame between nodes is dropped, or that a client's frame takes `retransmission` longer."""
    duplicate: float = 0.0
    reorder: float = 0.0
    """The probability that a frame ignores its stream's order and takes up to ten times the max delay."""
    breaks: float = 0.0
    """The probability that a frame is lost and breaks its connection."""
    retransmission: MicrosField = 200_000
    patience: MicrosField = 3_000_000
    """The connection timeout: a connection breaks once its route has been cut for this long."""

    def __post_init__(self) -> None:
        bare: list[tuple[str, float]] = []

        def micros(name: str, value: Duration) -> float:
            if isinstance(value, timedelta | str):
                return round(to_seconds(value) * 1_000_000)
            if value and getattr(self, name) != getattr(NetworkConditions, name):
                bare.append((name, value))
            return value

        vars(self).update(
            delay=tuple(micros("delay", bound) for bound in self.delay),
            retransmission=micros("retransmission", self.retransmission),
            patience=micros("patience", self.patience),
            _bare=bare,
        )

    def require_units(self) -> None:
        """Raise TypeError if a duration was given as a bare number."""
        for name, number in vars(self)["_bare"]:
            raise TypeError(unit_needed(f"NetworkConditions.{name}", number, "microseconds"))


Resets: TypeAlias = Literal["none", "crashes", "crashes and cuts"]
"""The faults that make nodes lose their connections at once. Nodes notice other faults only by timeouts."""


class HostComponent(Protocol):
    """A component that lives on a host and ends when the host crashes."""

    def crash(self) -> None:
        """Stop abruptly, because the component's host has crashed."""
        ...


class Observer(Protocol):
    """An observer of every frame on the network.

    `lane` is `urgent` or `bulk` for frames between nodes, and `client` or `events` for frames to and from clients.
    """

    def sent(self, origin: str, target: str, lane: str, frame: bytes) -> int:
        """Record that a frame was sent, and return the id that `arrived` and `lost` will get as `frame_id`."""
        ...

    def arrived(self, frame_id: int, origin: str, target: str, lane: str, frame: bytes) -> None:
        """Record that a frame, or a duplicate of it, has reached its target."""
        ...

    def lost(self, frame_id: int, origin: str, target: str) -> None:
        """Record that a frame between nodes was dropped."""
        ...


class SimConnection(Protocol):
    """A connection between two hosts, which breaks when its route is cut for too long."""

    @property
    def ends(self) -> tuple[str, str]:
        """The names of the two connected hosts."""
        ...

    def sever(self, reason: str) -> None:
        """Break the connection at both ends immediately."""
        ...


def host_of(address: str) -> str:
    """Return the host part of `host:port`."""
    return address.rpartition(":")[0] or address


class SimNetwork:
    """Carries frames between simulated hosts in virtual time.

    Invariants: the same seed and the same calls produce the same run; frames for a hung host wait in order until it
    resumes; nothing arrives over a route that is cut at that moment.
    """

    def __init__(self, random: Random, loop: SimLoop, conditions: NetworkConditions | None = None) -> None:
        self.random = random
        self.loop = loop
        self.conditions = conditions or NetworkConditions()
        self.observer: Observer | None = None
        self.resets: Resets = "crashes"
        self.dns: dict[str, list[str]] = {}
        """The hosts that each DNS name resolves to."""
        self._slow: dict[tuple[str, str], Micros] = {}
        self._narrow: dict[tuple[str, str], tuple[float, Micros]] = {}
        """The bytes per second of each limited route, and until when the route is busy."""
        self._cuts: dict[tuple[str, str], int] = {}
        self._cut_serial = 0
        self._hung: dict[str, deque[tuple[str, Callable[[], None]]]] = {}
        self._ports: dict[tuple[str, str], object] = {}
        self._components: dict[str, list[HostComponent]] = {}
        self._connections: list[SimConnection] = []
        self._directions: list[DeliveryQueue] = []

    # Fault injection, for tests.

    def cut(self, origin: str, target: str) -> None:
        """Cut the route from `origin` to `target`, leaving the opposite direction unchanged."""
        if (origin, target) in self._cuts:
            return
        self._cut_serial += 1
        self._cuts[origin, target] = self._cut_serial
        patience = self.delay(origin, target) if self.refuses(origin, target) else self.conditions.patience
        self.later(patience, self._time_out_connections, origin, target, self._cut_serial)

    def restore(self, origin: str, target: str) -> None:
        """Restore the route from `origin` to `target`."""
        self._cuts.pop((origin, target), None)
        self._pump()

    def isolate(self, host: str, others: Iterable[str]) -> None:
        """Cut both directions between `host` and each of `others`."""
        self.partition([host], list(others))

    def partition(self, *sides: Iterable[str]) -> None:
        """Cut every route between hosts on different sides. Hosts that are not listed are unaffected."""
        groups = [list(side) for side in sides]
        for origin_side, origins in enumerate(groups):
            for target_side, targets in enumerate(groups):
                if origin_side != target_side:
                    for origin in origins:
                        for target in targets:
                            self.cut(origin, target)

    def heal(self) -> None:
        """Restore all routes that are cut."""
        self._cuts.clear()
        self._pump()

    def slow(self, origin: str, target: str, extra: Micros) -> None:
        """Add `extra` microseconds of delay to the route from `origin` to `target`. Zero removes the extra delay."""
        if extra:
            self._slow[origin, target] = extra
        else:
            self._slow.pop((origin, target), None)

    def narrow(self, origin: str, target: str, bytes_per_second: float | None) -> None:
        """Limit the rate that the streams from `origin` to `target` share. None removes the limit."""
        if bytes_per_second is None:
            self._narrow.pop((origin, target), None)
        else:
            self._narrow[origin, target] = bytes_per_second, self._narrow.get((origin, target), (0, 0))[1]

    def hang(self, host: str) -> None:
        """Stop delivering frames to a host, while keeping its connections open."""
        self._hung.setdefault(host, deque())

    def resume(self, host: str) -> None:
        """Resume delivery to a hung host, starting with the queued frames."""
        for origin, arrive in self._hung.pop(host, ()):
            self.deliver(origin, host, arrive)
        self._pump()

    def crash(self, host: str) -> None:
        """Crash a host's network components. Connected hosts are notified, unless the route to them is cut.

        The caller must cancel the host's tasks. Closing a crashed component does nothing.
        """
        self._hung.pop(host, None)
        for resident in self._components.pop(host, []):
            resident.crash()

    # Plumbing, for the simulated ports.

    def listen(self, service: str, address: str, listener: HostComponent) -> None:
        """Register the listener for a service at `address`, which must not have one yet."""
        assert (service, address) not in self._ports, (
            f"{address} serves {service} already; crash or close what listens there first"
        )
        self._ports[service, address] = listener
        self.add_component(host_of(address), listener)

    def stop_listening(self, service: str, address: str, listener: object) -> None:
        """Unregister `listener`, if it is still registered for the service at `address`."""
        if self._ports.get((service, address)) is listener:
            del self._ports[service, address]

    def listener(self, service: str, address: str) -> object | None:
        """Return the listener for a service at `address`, or None."""
        return self._ports.get((service, address))

    def add_component(self, host: str, component: HostComponent) -> None:
        """Register a component that must crash with `host`."""
        self._components.setdefault(host, []).append(component)

    def remove_component(self, host: str, component: HostComponent) -> None:
        """Unregister a component that has shut down cleanly."""
        residents = self._components.get(host, [])
        if component in residents:
            residents.remove(component)

    def watch(self, connection: SimConnection) -> None:
        """Register a connection, so that it breaks when its route is cut for too long."""
        self._connections.append(connection)

    def unwatch(self, connection: SimConnection) -> None:
        """Unregister a connection that has ended."""
        if connection in self._connections:
            self._connections.remove(connection)

    def is_cut(self, origin: str, target: str) -> bool:
        """Return whether the route from `origin` to `target` is cut."""
        return (origin, target) in self._cuts

    def refuses(self, origin: str, target: str) -> bool:
        """Return whether a cut between two hosts resets and refuses connections, as a rejecting firewall does."""
        return self.resets == "crashes and cuts" and (
            self.is_cut(origin, target) or self.is_cut(target, origin)
        )

    def is_hung(self, host: str) -> bool:
        """Return whether delivery to a host is suspended."""
        return host in self._hung

    def delay(self, origin: str, target: str) -> Micros:
        """Generate the one-way delay of a frame, in microseconds."""
        low, high = self.conditions.delay
        base_delay = low + int(self.random.random() * (high - low + 1))
        return base_delay + self._slow.get((origin, target), 0) if self._slow else base_delay

    def transmit(self, origin: str, target: str, size: int) -> Micros:
        """Occupy a route with `size` bytes, and return the time at which the last of them leaves."""
        if (limit := self._narrow.get((origin, target))) is None:
            return self.loop.micros
        rate, busy_until = limit
        busy_until = max(busy_until, self.loop.micros) + round(size / rate * 1e6)
        self._narrow[origin, target] = rate, busy_until
        return busy_until

    def chance(self, probability: float) -> bool:
        """Return True with the given probability. Probabilities of 0 and 1 do not consume a random number."""
        return probability > 0 and (probability >= 1 or self.random.random() < probability)

    def later(
        self, micros: Micros, callback: Callable[..., None], *args: object, context: Context | None = None
    ) -> None:
        """Schedule a callback after `micros`. With a host's `context`, the callback waits while that host is paused."""
        self.loop.call_exactly(micros, callback, *args, context=context)

    def carry(self, origin: str, target: str, arrive: Callable[[], None]) -> None:
        """Send a single message outside any stream, such as a handshake, and call `arrive` on delivery.

        The message is lost if the route is cut, and waits if the target is hung.
        """
        if not self.is_cut(origin, target):
            self.later(self.delay(origin, target), self.deliver, origin, target, arrive)

    def deliver(self, origin: str, target: str, arrive: Callable[[], None]) -> None:
        """Deliver a message now, unless the route is cut (drop it) or the target is hung (queue it)."""
        if self.is_cut(origin, target):
            return
        held = self._hung.get(target)
        if held is not None:
            held.append((origin, arrive))
        else:
            arrive()

    def direction(self, origin: str, target: str, *, lossy: bool) -> DeliveryQueue:
        """Create the delivery queue for one direction of a stream. Call its `end` when the stream is over."""
        direction = DeliveryQueue(self, origin, target, lossy=lossy)
        self._directions.append(direction)
        return direction

    def forget(self, direction: DeliveryQueue) -> None:
        """Unregister the delivery queue of a stream that has ended."""
        if direction in self._directions:
            self._directions.remove(direction)

    def _pump(self) -> None:
        for direction in list(self._directions):
            direction.pump()

    def _time_out_connections(self, origin: str, target: str, serial: int) -> None:
        if self._cuts.get((origin, target)) != serial:
            return
        for connection in [*self._across(origin, target)]:
            connection.sever(f"nothing got from {origin} to {target} for too long")

    def _across(self, origin: str, target: str) -> Iterator[SimConnection]:
        return (connection for connection in self._connections if set(connection.ends) == {origin, target})


class DeliveryQueue:
    """The queue of frames in flight in one direction of a stream.

    Invariants: frames arrive in the order of sending; `bytes` counts all frames in flight, including blocked frames.
    """

    def __init__(self, network: SimNetwork, origin: str, target: str, *, lossy: bool) -> None:
        self._network = network
        self._origin = origin
        self._target = target
        self._lossy = lossy
        self._frames: deque[tuple[Micros, int, Callable[[], None], Callable[[], None] | None]] = deque()
        self._ended = False
        self._abandoned = False
        self.bytes = 0

    def put(
        self,
        charge: int,
        arrive: Callable[[], None],
        *,
        extra: Micros = 0,
        lost: Callable[[], None] | None = None,
    ) -> None:
        """Send a frame of `charge` bytes. `arrive` is called on delivery, and `lost` if a cut drops the frame."""
        network = self._network
        due = (
            network.transmit(self._origin, self._target, charge)
            + network.delay(self._origin, self._target)
            + extra
        )
        if self._frames:
            due = max(due, self._frames[-1][0])
        self._frames.append((due, charge, arrive, lost))
        self.bytes += charge
        network.later(due - network.loop.micros, self.pump)

    def pump(self) -> None:
        """Deliver all frames that are due. A cut drops them on a lossy stream, and blocks them on any other."""
        network = self._network
        while self._frames and self._frames[0][0] <= network.loop.micros and not self._ended:
            cut = network.is_cut(self._origin, self._target)
            if network.is_hung(self._target) or (cut and not self._lossy):
                return
            _, charge, arrive, lost = self._frames.popleft()
            self.bytes -= charge
            if not cut:
                arrive()
            elif lost is not None:
                lost()
        if self._abandoned and not self._frames:
            self.end()

    def abandon(self) -> None:
        """End the stream once the frames in flight have been delivered, as when the sender has died."""
        self._abandoned = True
        self.pump()

    def end(self) -> None:
        """End the stream now, dropping the frames in flight."""
        self._ended = True
        self._frames.clear()
        self.bytes = 0
        self._network.forget(self)
