"""`AddressBook`, which leads from the address that a node advertises to an address that works from this host."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from raftlog.admin.codec import StatusReply
from raftlog.admin.port import Refused, Unreachable

_HEAD_START_SECONDS = 1.0
"""How long an advertised address may stay silent before other addresses are tried."""


class AddressBook:
    """Learns from status responses where nodes respond. Every request of an `Operator` is routed by its book.

    Member lists and redirects name a node by its advertised address. Behind published ports or a tunnel, only the
    address that the user gave reaches the node. The advertised address is preferred if it works, because the user's
    may be that of a load balancer.

    Invariant: a request goes to another address only if the wanted node was the last to report its status there, and
    no request has been lost there since.
    """

    def __init__(self, request_status: Callable[[str, float], Awaitable[StatusReply]]) -> None:
        """`request_status` dials exactly the given address, with a timeout, and records the outcome in this book."""
        self._request_status = request_status
        self._advertised_at: dict[str, str | None] = {}
        """What the node at each dialed address advertises; None if no node has responded there yet."""
        self._clusters: dict[str, int] = {}
        """The cluster of the node at each dialed address."""
        self._responding: set[str] = set()
        self._members: set[str] = set()
        self._routes: dict[str, str] = {}
        """The address to dial, by advertised address."""
        self._has_rerouted = False

    def record_status(self, dialed: str, status: StatusReply) -> None:
        """Record which node has responded at an address."""
        if self._advertised_at.get(dialed) != status.client_address:
            self._drop_routes_through(dialed)
        self._advertised_at[dialed], self._clusters[dialed] = status.client_address, status.cluster_id
        self._responding.add(dialed)
        self._members.update(member.client_address for group in status.groups[:1] for member in group.members)

    def record_silence(self, dialed: str) -> None:
        """Record that a request got no response. The next connection to that address may reach another node."""
        self._advertised_at.setdefault(dialed, None)
        self._responding.discard(dialed)
        self._drop_routes_through(dialed)

    def leads_to(self, dialed: str, address: str) -> bool:
        """Return whether `dialed` is `address`, or reached the node that advertises `address` when last asked."""
        return address in (dialed, self._advertised_at.get(dialed))

    async def route(self, address: str, timeout: float) -> str:
        """Return the address to dial for the node at `address`.

        Raises:
            Unreachable: the node may have several addresses, and responds at none of them.
        """
        if address not in self._routes and (alternatives := self._alternatives(address)):
            self._routes[address] = await self._choose(address, alternatives, timeout)
        return self._routes.get(address, address)

    def _alternatives(self, address: str) -> list[str]:
        if address in self._responding:
            return []
        known = [
            dialed for dialed, advertised in self._advertised_at.items() if advertised == address != dialed
        ]
        if known or not (self._has_rerouted and address in self._members):
            return known
        # The member may have been down when the user's addresses were asked.
        return sorted(self._advertised_at.keys() - self._clusters.keys() - self._members)

    async def _choose(self, address: str, alternatives: Sequence[str], timeout: float) -> str:
        clusters = {self._clusters[dialed] for dialed in alternatives if self._clusters.get(dialed)}

        async def why_unusable(dialed: str) -> str | None:
            try:
                status = await self._request_status(dialed, timeout)
            except Unreachable as error:
                return error.reason
            except Refused as error:
                return str(error)
            # On this side of a tunnel, an address such as 127.0.0.1:7001 may belong to another cluster.
            is_foreign = bool(clusters) and status.cluster_id not in (0, *clusters)
            if is_foreign and dialed == address:
                self._responding.discard(address)
                self._advertised_at.pop(address, None)
            return "another node responds there" if is_foreign or not self.leads_to(dialed, address) else None

        direct = asyncio.create_task(why_unusable(address), name=f"probe {address}")
        try:
            await asyncio.wait([direct], timeout=_HEAD_START_SECONDS)
            if not direct.done() or direct.result() is not None:
                reasons = await asyncio.gather(*map(why_unusable, alternatives))
                if None in reasons:
                    self._has_rerouted = True
                    return alternatives[reasons.index(None)]
            if (reason := await direct) is not None:
                raise Unreachable(address, f"{reason} (also tried {', '.join(alternatives)})")
            return address
        finally:
            direct.cancel()

    def _drop_routes_through(self, dialed: str) -> None:
        self._routes = {address: route for address, route in self._routes.items() if route != dialed}
