"""The network between the nodes of a test cluster, with one path per direction between each pair of nodes.

The nemesis changes the paths through `Network`. A `Carrier` moves the traffic and applies the faults of each path.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from random import Random
from typing import Any, Protocol, TypeAlias

from jepsen_like.faults.links import Link
from jepsen_like.real.network.path import LinkPath
from jepsen_like.real.network.proxy import Proxies


class Carrier(AbstractAsyncContextManager[Any], Protocol):
    """A transport that carries traffic between nodes and applies the faults of each `LinkPath`.

    A carrier is entered before any node starts.
    """

    def routes(self, origin: str) -> dict[str, str]:
        """Return a map from each peer's address to the address that the node `origin` must dial instead."""
        ...

    def within(self, host: str) -> Sequence[str]:
        """Return the command prefix that starts a node's process inside this network."""
        ...

    async def settled(self) -> None:
        """Wait until all earlier changes to paths are in effect."""
        ...


CarrierFactory: TypeAlias = Callable[[Mapping[str, str], Mapping[Link, LinkPath], Random], Carrier]
"""A factory for a `Carrier`, given the node addresses by name, the paths by link, and a random generator."""


class Network:
    """The links between all nodes, as an async context manager.

    Start each node with the results of `routes` and `within`, which come from the `Carrier`. Clients bypass this
    network and reach every node directly.

    Invariant: cuts are counted, so a path stays cut until every fault that cut the path has ended.
    """

    def __init__(
        self, addresses: Mapping[str, str], random: Random, carriers: CarrierFactory = Proxies
    ) -> None:
        """Create a network between the nodes whose listen addresses are given by name."""
        links = [(origin, target) for origin in addresses for target in addresses if origin != target]
        self.paths = {link: LinkPath() for link in links}
        """The path for each (origin, target) pair."""
        self._cuts: dict[Link, int] = dict.fromkeys(links, 0)
        self.random = random
        """The generator of all delays and losses."""
        self._carrier = carriers(addresses, self.paths, random)

    async def __aenter__(self) -> Network:
        await self._carrier.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._carrier.__aexit__(None, None, None)

    def routes(self, origin: str) -> dict[str, str]:
        return self._carrier.routes(origin)

    def within(self, host: str) -> Sequence[str]:
        return self._carrier.within(host)

    async def settled(self) -> None:
        await self._carrier.settled()

    # -- faults

    def cut(self, links: Iterable[Link]) -> None:
        """Block all traffic from origin to target on each link, until `restore` or `heal` is called."""
        for link in links:
            self._cuts[link] += 1
            self.paths[link].close()

    def restore(self, links: Iterable[Link]) -> None:
        """Undo one `cut` of each link."""
        for link in links:
            self._cuts[link] -= 1
            assert self._cuts[link] >= 0, f"the link {link} is restored more often than it was cut"
            if not self._cuts[link]:
                self.paths[link].open()

    def heal(self) -> None:
        """Undo all cuts, and clear delay, loss, duplication and reordering on all paths."""
        for link, path in self.paths.items():
            self._cuts[link] = 0
            path.open()
            path.clear_faults()

    @property
    def blocked_count(self) -> int:
        """The number of times that traffic hit a cut path. Zero means that no partition had an effect."""
        return sum(path.blocked_count for path in self.paths.values())
