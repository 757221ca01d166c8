"""Chooses the next address to dial: the leader that a node named, else the known addresses in turn, with backoff.

A client's connection has one `Addresses`, and so has each subscription.
"""

from collections.abc import Iterable, Sequence
from pathlib import Path
from random import Random
from typing import TypeGuard

from raftlog.transport.address import BadAddress
from raftlog.transport.backoff import Backoff

_LONGEST_PAUSE = 0.25
"""Short, because every client's fail-over waits for it: an election takes about as long as four of these."""
_FULL_PAUSE = 1.5
"""Where nodes have too many clients: these must not keep them busy with asking again."""
_FREE_HOPS = 3
"""Named leaders followed without a pause; nodes that name each other would be a loop."""
_ROUNDS = 2
"""Failed rounds over all members, after which the addresses given to the client are tried again, too."""


def checked_target(target: object) -> tuple[str, ...] | Path:
    """What a client is given: addresses, or a directory, which is read when the client opens.

    A module may make its client before the cluster is started, and a server may change its working directory after.

    Raises:
        BadAddress: as `checked_addresses`, but for directories.
    """
    return Path(target).absolute() if _is_directory(target) else checked_addresses(target)


def _is_directory(target: object) -> TypeGuard[str | Path]:
    return isinstance(target, Path) or (isinstance(target, str) and ":" not in target)


def checked_addresses(addresses: object) -> tuple[str, ...]:
    """The addresses given to a client, checked to be a non-empty collection of strings, or one text with commas.

    The directory of a cluster on this machine (`raftlog cluster --dir`) stands for those of its nodes.

    Raises:
        BadAddress: it is no such directory, empty, or anything else.
    """
    if _is_directory(addresses):
        return _local_addresses(Path(addresses))
    if isinstance(addresses, str):
        addresses = [each.strip() for each in addresses.split(",") if each.strip()]
    given = tuple(addresses) if isinstance(addresses, Iterable) else (addresses,)
    if not given:
        raise BadAddress("a client needs the address of at least one node, such as ['127.0.0.1:7001']")
    for address in given:
        if not isinstance(address, str):
            raise BadAddress(
                f"{address!r} is no address: write host and port as one text, such as '127.0.0.1:7001'"
            )
    return given


def _local_addresses(directory: Path) -> tuple[str, ...]:
    from raftlog.client.cluster_file import ClusterFailed, ClusterFile

    try:
        found = ClusterFile.read(directory)
    except ClusterFailed as error:
        raise BadAddress(str(error)) from None
    if found is None:
        raise BadAddress(
            f"{directory.name!r} is no address such as '127.0.0.1:7001', and there is no directory {directory} with a "
            "cluster in it: `raftlog cluster --dir` starts one"
        )
    return tuple(node.address for node in found.nodes)


class Addresses:
    """Chooses the next address, and the pause before dialing it.

    Invariants: every known address is tried before one is tried twice in a row of failures; the first round has no
    pauses, so a client finds a running node quickly; later pauses double up to a bound and are randomised, so that
    many clients do not reconnect at one moment.
    """

    def __init__(self, given: Sequence[str], random: Random) -> None:
        self._given = tuple(given)
        self._members: tuple[str, ...] = ()
        """The members' addresses, once a node has sent them. By then, none of the given addresses may be valid any
        more."""
        self._random = random
        self._turn = random.randrange(len(self._given))
        self._failures = 0
        self._full = False
        """Whether a node has refused this client for having too many, since one worked."""
        self._hops = 0
        self._named: str | None = None
        self._backoff = Backoff(_LONGEST_PAUSE)

    def name_leader(self, leader: str) -> None:
        """Dial this address next: a node said that the leader is there."""
        self._named = leader

    def set_members(self, members: Sequence[str], reached: str) -> None:
        """Use the members' addresses that the node at `reached` has sent.

        They are ignored unless `reached` is one of them: there is a tunnel or a proxy in between then.
        """
        if reached in members:
            own = [address for address in self._given if address in members]
            self._members = (*own, *(address for address in members if address not in own))

    def record_success(self) -> None:
        """The node at the current address answers calls: the next failure starts without a pause again."""
        if self._failures or self._hops:
            self._failures = self._hops = 0
            self._full = False
            self._backoff.reset()

    def record_failure(self, *, full: bool = False) -> None:
        """The last address did not answer, or fell silent, or (`full`) has too many clients."""
        self._full |= full
        self._failures += 1
        self._turn += 1

    @property
    def all_failed(self) -> bool:
        """Whether every known address has failed since one worked."""
        return self._failures >= len(self._members or self._given)

    def next(self) -> tuple[str, float]:
        """The address to dial and the seconds to wait before."""
        named, self._named = self._named, None
        if named is not None:
            self._hops += 1
            return named, 0.0 if self._hops <= _FREE_HOPS else self._pause()
        known = self._members or self._given
        pause = 0.0 if self._failures < len(known) else self._pause()
        if self._members and self._failures >= _ROUNDS * len(known):
            known = (*known, *(address for address in self._given if address not in known))
        return known[self._turn % len(known)], pause

    def _pause(self) -> float:
        pause = _FULL_PAUSE if self._full else self._backoff.next()
        return pause * (0.5 + self._random.random())
