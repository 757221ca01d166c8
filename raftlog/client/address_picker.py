"""`AddressPicker`, which chooses the next node to dial, and the validation of a client's addresses.

Each engine's connection and each subscription has its own `AddressPicker`.
"""

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from random import Random
from typing import TypeGuard

from raftlog.client.discovery import NODES_VARIABLE, start_command
from raftlog.transport.address import BadAddress
from raftlog.transport.backoff import Backoff

_MAX_BACKOFF = 0.25
"""The max backoff in seconds. It is short because it delays failover: an election takes about four times as long."""
_OVERLOAD_BACKOFF = 1.5
"""Seconds to back off when nodes have too many clients, so that retries do not add to their load."""
_MAX_IMMEDIATE_REDIRECTS = 3
"""The number of leader hints followed without a delay. The limit slows down a loop of nodes that name each other."""
_ROUNDS_BEFORE_FALLBACK = 2
"""The number of failed rounds over all members after which the client's original addresses are tried as well."""


class KnownNodes:
    """What the engines of one client have learned about the cluster's nodes."""

    def __init__(self, time: Callable[[], float], avoid: float) -> None:
        self._time = time
        self._avoid = avoid
        self._silent_until: dict[str, float] = {}
        self.members: Sequence[str] = ()
        """The addresses that a node reported last."""

    def record_silence(self, address: str) -> None:
        self._silent_until[address] = self._time() + self._avoid

    def is_silent(self, address: str) -> bool:
        """Return whether an engine has recently waited for this node in vain."""
        return address in self._silent_until and self._silent_until[address] > self._time()


class AddressPicker:
    """Chooses the next address to dial: a leader hint if there is one, otherwise the known addresses round-robin.

    Invariants: during a run of failures, every known address is tried before any is tried twice. The first round
    has no delays, so a client finds a running node quickly. Later rounds use exponential backoff with jitter, so
    that clients do not all reconnect at once.
    """

    def __init__(self, configured: Sequence[str], random: Random, nodes: KnownNodes | None = None) -> None:
        self._nodes = nodes
        self._configured = tuple(configured)
        self._members: tuple[str, ...] = ()
        """The members' addresses, once a node has reported them. The original addresses may be outdated by then."""
        self.reported: Sequence[str] = ()
        """The members' addresses in the last report, also if the client is behind a proxy."""
        self._random = random
        self._cursor = random.randrange(len(self._configured))
        self._failures = 0
        self._overloaded = False
        """Whether a node has reported too many clients since the last success."""
        self._redirects = 0
        self._leader_hint: str | None = None
        self._backoff = Backoff(_MAX_BACKOFF)

    def set_leader_hint(self, leader: str) -> None:
        """Record a leader hint, which is dialed next."""
        self._leader_hint = leader

    def set_members(self, members: Sequence[str], reached: str) -> None:
        """Adopt the member addresses that the node at `reached` reported.

        The addresses are ignored unless they include `reached`, because the client must then be behind a tunnel or
        proxy.
        """
        self.reported = members
        if reached in members:
            if self._nodes is not None:
                self._nodes.members = members
            configured = [address for address in self._configured if address in members]
            self._members = (*configured, *(address for address in members if address not in configured))

    def others(self, current: str) -> list[str]:
        """Return the known addresses except `current`. Behind a proxy, only the configured addresses are known."""
        return [address for address in self._members or self._configured if address != current]

    def record_silence(self, address: str) -> None:
        """Record that a node has let a timeout pass."""
        if self._nodes is not None:
            self._nodes.record_silence(address)

    def record_connected(self, address: str) -> None:
        """Record which node the engine uses. That need not be the last address from `next`, since dials overlap."""
        self._leader_hint = None

    def avoids(self, address: str) -> bool:
        """Return whether a redirect to `address` would probably cost another timeout."""
        return False

    def record_success(self, address: str = "") -> None:
        """Reset the failure count and the backoff, because the current node has served a call."""
        if self._failures or self._redirects:
            self._failures = self._redirects = 0
            self._overloaded = False
            self._backoff.reset()

    def record_failure(self, *, full: bool = False) -> None:
        """Move on to the next address after a failure. `full` means that the node has too many clients."""
        self._overloaded |= full
        self._failures += 1
        self._cursor += 1

    @property
    def all_failed(self) -> bool:
        """Whether every known address has failed since the last success."""
        return self._failures >= len(self._members or self._configured)

    def next(self) -> tuple[str, float]:
        """Return the next address to dial, and the seconds to wait before dialing it."""
        hint, self._leader_hint = self._leader_hint, None
        if hint is not None:
            self._redirects += 1
            return hint, 0.0 if self._redirects <= _MAX_IMMEDIATE_REDIRECTS else self._next_delay()
        # Without a hint, go round-robin. Back off only once every known address has failed.
        known = self._members or self._configured
        pause = 0.0 if self._failures < len(known) else self._next_delay()
        # The reported members may be outdated, so fall back to the configured addresses too.
        if self._members and self._failures >= _ROUNDS_BEFORE_FALLBACK * len(known):
            known = tuple(
                dict.fromkeys((*known, *self._configured, *(self._nodes.members if self._nodes else ())))
            )
        return known[self._cursor % len(known)], pause

    def _next_delay(self) -> float:
        pause = _OVERLOAD_BACKOFF if self._overloaded else self._backoff.next()
        return pause * (0.5 + self._random.random())


class ReplicaPicker(AddressPicker):
    """Chooses the next address for a placed group: its replicas first, and then any node, which will redirect.

    Silent nodes come last, so that one dead host does not cost each of many shards a timeout.

    Behind published ports or a tunnel, no redirect can be followed. The picker then tries each configured address, and
    returns to the address that has served calls.
    """

    def __init__(
        self, replicas: Sequence[str], configured: Sequence[str], random: Random, nodes: KnownNodes
    ) -> None:
        super().__init__(configured, random, nodes)
        self._cluster = nodes
        self._members = (
            tuple(replicas) if nodes.members else ()
        )  # without members, the client is behind a proxy
        self._has_choice = len(replicas) > 1
        self._tried: set[str] = set()
        self._current = self._last_served = self._redirected_by = ""
        self._has_served = False
        """Whether the current node has served a call since it was dialed."""

    def record_connected(self, address: str) -> None:
        self._current = address
        super().record_connected(address)

    def record_success(self, address: str = "") -> None:
        self._last_served = self._current = address or self._current
        self._has_served = True
        super().record_success()

    def record_failure(self, *, full: bool = False) -> None:
        if not self._failures:
            self._tried.clear()
        self._tried.update((self._current, self._redirected_by))
        super().record_failure(full=full)

    def set_members(self, members: Sequence[str], reached: str) -> None:
        self.reported = members
        if reached in members:
            self._members = self._cluster.members = tuple(members)  # nodes list the replicas first

    def avoids(self, address: str) -> bool:
        if self._is_dead_end(address):
            return False  # `next` skips this redirect, and moves on to another node
        return self._has_choice and self._cluster.is_silent(address)

    def next(self) -> tuple[str, float]:
        is_behind_proxy = not self._cluster.members
        self._redirected_by, has_served, self._has_served = "", self._has_served, False
        if self._leader_hint is not None and self._is_dead_end(self._leader_hint):
            self._leader_hint = None
            self.record_failure()
        if self._leader_hint is not None:
            if is_behind_proxy and not has_served:
                self._redirected_by = self._current
            self._current = self._leader_hint
            return super().next()
        first = (self._last_served,) if is_behind_proxy and self._last_served else self._members
        known = dict.fromkeys((*first, *self._cluster.members, *self._configured))
        candidates = [address for address in known if not self.avoids(address)] or list(known)
        if self._tried.issuperset(candidates):
            self._tried.clear()
        address = next(address for address in candidates if address not in self._tried)
        self._current = address
        return address, 0.0 if self._failures < len(candidates) else self._next_delay()

    def _is_dead_end(self, address: str) -> bool:
        """Return whether a client behind a proxy has just failed to reach this advertised address."""
        has_failed = self._failures > 0 and address in self._tried
        return has_failed and not self._cluster.members and address not in self._configured


def checked_target(target: object) -> tuple[str, ...] | Path:
    """Validate a client's target, and return either its addresses or the absolute path of a cluster directory.

    The directory is read only when the client opens, because a module may create its client before the cluster
    starts. The path is made absolute because a server may change its working directory later.

    Raises:
        BadAddress: the target is not a directory path, and is empty or contains a non-string.
    """
    return Path(target).absolute() if _is_directory(target) else checked_addresses(target)


def _is_directory(target: object) -> TypeGuard[str | Path]:
    return isinstance(target, Path) or (isinstance(target, str) and ":" not in target)


def checked_addresses(addresses: object) -> tuple[str, ...]:
    """Return a client's addresses as a non-empty tuple of strings.

    `addresses` is a collection of strings, a comma-separated string, or the directory of a local cluster (`raftlog
    cluster --dir`).

    Raises:
        BadAddress: there are no addresses, an address is not a string, or the directory holds no cluster.
    """
    if _is_directory(addresses):
        return _local_addresses(Path(addresses))
    if isinstance(addresses, str):
        addresses = [address.strip() for address in addresses.split(",") if address.strip()]
    candidates = tuple(addresses) if isinstance(addresses, Iterable) else (addresses,)
    if not candidates:
        raise BadAddress("a client needs the address of at least one node, such as ['127.0.0.1:7001']")
    for address in candidates:
        if not isinstance(address, str):
            raise BadAddress(
                f"{address!r} is not a valid address: write host and port as one string, such as '127.0.0.1:7001'"
            )
    return candidates


def _local_addresses(directory: Path) -> tuple[str, ...]:
    from raftlog.client.cluster_file import ClusterFailed, ClusterFile

    try:
        cluster_file = ClusterFile.read(directory)
    except ClusterFailed as error:
        raise BadAddress(str(error)) from None
    if cluster_file is None and (command := start_command(directory)) == "raftlog cluster":
        raise BadAddress(
            f"the project's cluster in {directory} was never started: run `{command}`, or name another cluster in "
            f"{NODES_VARIABLE}"
        )
    if cluster_file is None:
        raise BadAddress(
            f"{directory.name!r} is not a valid address such as '127.0.0.1:7001', and there is no directory "
            f"{directory} with a cluster in it: `raftlog cluster --dir` starts one"
        )
    return tuple(node.address for node in cluster_file.nodes)
