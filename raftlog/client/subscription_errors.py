"""The errors that end a subscription, and `FailedNodes`, which decides when failing over is of no further use."""

from collections.abc import Set
from typing import NamedTuple

from raftlog.machine.event import Position
from raftlog.transport.client.frames import NO_REPLICA, EventsFrame, ShardEvents
from raftlog.transport.client.link import LinkDenied, LinkFull
from raftlog.util.picklable_error import Portable

LIMIT_SECONDS = 2.0
"""How long all nodes must be full before a subscription fails. Subscribers that have just left free their places."""
LIMIT_SECONDS_IN_OUTAGE = 30.0
"""`LIMIT_SECONDS` while some nodes are down or have no leader, and may have room when they return."""


class Compacted(Portable, Exception):
    """The subscription's next events have been deleted on every reachable node.

    Read the state again and subscribe from its position (`raftlog docs events`), or resume at `first` and miss the
    deleted events. A node that received its state as a snapshot has only the events after that snapshot.

    Example:
        try:
            async for sold in client.subscribe(Sold, start=saved):
                ...
        except Compacted:
            stock, saved = await client.call_with_position(Shop.stock)
    """

    def __init__(self, asked: Position, first: Position) -> None:
        super().__init__(
            f"events from {asked} on are not kept any more; the first ones are those at {first}:"
            " read the state anew, and subscribe from there"
        )
        self.first = first


class HistoryChanged(Compacted):
    """The start position predates a restore or belongs to a removed state machine, so its events may be undone.

    Discard everything derived from those events, read the state again and subscribe from its position (`raftlog
    docs events`). `first` is the oldest retained position of the current history.
    """

    def __init__(self, asked: Position, first: Position) -> None:
        super().__init__(asked, first)
        if asked.history.partition("-")[0] == first.history.partition("-")[0]:
            origin = "another state machine, such as a removed one of the same name"
        else:
            origin = "another cluster, such as the one before a restore"
        advice = "read the state anew, and subscribe from there"
        self.args = (f"position {asked} is from {origin}; the events here begin at {first}: {advice}",)


class SubscriptionRefused(Exception):
    """The subscription was rejected permanently, and no other node would serve it. The message says why."""


class TooManySubscribers(SubscriptionRefused):
    """Every node that could serve the subscription has reached its limit of subscribers or connections.

    No event is lost: wait for the subscription's next event again later, or subscribe from its `position`.

    A node serves up to 1,024 subscribers, and sends further subscribers to the other nodes. This error comes after a
    few seconds, or after 30 seconds while another node is down. HTTP responds with status 503 and the type
    `too_many_subscribers`. A stream that has already begun, such as `/kv-watch` after its initial values, ends with
    the event `rejected`, whose data is that error. A `LiveCopy` reports the error in `error`, and tries again.

    To make room, let one subscription with a shorter prefix serve several readers, or add nodes.

    Example:
        try:
            sold = await anext(subscription)
        except TooManySubscribers:
            await asyncio.sleep(30)
    """


class NodeFailure(NamedTuple):
    """Why a node does not stream a group's events. Without any field, the reason is temporary."""

    first: Position | None = None
    """The node's oldest retained position, if the node has deleted the requested events."""
    limit: str = ""
    """The node's description of a limit that it has reached."""
    denial: str = ""
    """The node's reason for granting the client no role."""
    lacks_replica: bool = False

    @classmethod
    def of_error(cls, error: Exception) -> NodeFailure:
        """Return the failure for an error of a link."""
        if isinstance(error, LinkFull):
            return cls(limit=str(error))
        return cls(denial=str(error)) if isinstance(error, LinkDenied) else cls()

    @classmethod
    def of_refusal(cls, refused: EventsFrame | ShardEvents, history: str) -> NodeFailure:
        """Return the failure for a response that does not continue the stream of this history."""
        return cls(
            first=refused.next.in_history(history) if refused.gone else None,
            limit=refused.refusal if refused.full else "",
            lacks_replica=refused.refusal.startswith(NO_REPLICA),
        )


class FailedNodes:
    """The nodes that have failed to stream one group's events. A round ends when every node has failed."""

    def __init__(self) -> None:
        self.round: dict[str, NodeFailure] = {}
        """The failures of the current round, by address."""
        self._full_since: float | None = None
        """The end of the first of the latest rounds that each met a limit, or deleted events in an outage."""

    def clear(self) -> None:
        """Forget all failures, because a node streams the events."""
        self.round.clear()
        self._full_since = None

    def add(self, address: str, failure: NodeFailure, *, nodes: Set[str], at: Position, now: float) -> None:
        """Record that a node has failed to stream from `at`, and begin a new round if all `nodes` have failed.

        Raises:
            Compacted: the round has ended, and a node has deleted the events.
            SubscriptionRefused: the round has ended, and a node grants the client no role.
            TooManySubscribers: the round has ended, and the nodes have been full for too long.
        """
        self.round[address] = failure
        if not self.round.keys() >= nodes:
            return
        failures, self.round = self.round, {}
        full_since, self._full_since = self._full_since, None
        full_since = now if full_since is None else full_since
        absent = [node for node, failure in sorted(failures.items()) if failure == NodeFailure()]
        if oldest := [failure.first for failure in failures.values() if failure.first is not None]:
            # Most nodes are down and may have the events. Nobody could read the state anew before they return.
            if 2 * len(absent) > len(nodes) and now - full_since < LIMIT_SECONDS_IN_OUTAGE:
                self._full_since = full_since
                return
            raise Compacted(at, min(oldest))
        if denial := next((failure.denial for failure in failures.values() if failure.denial), ""):
            raise SubscriptionRefused(denial)
        limits = [f"{node}: {failure.limit}" for node, failure in sorted(failures.items()) if failure.limit]
        if not limits:
            return
        if now - full_since < (LIMIT_SECONDS_IN_OUTAGE if absent else LIMIT_SECONDS):
            self._full_since = full_since
            return
        reasons = "; ".join((*limits, *(f"{node} is unavailable" for node in absent)))
        raise TooManySubscribers(
            f"no node has room for this subscription ({reasons}): close other subscriptions, let one subscription "
            "with a shorter prefix serve several readers, or add nodes; then subscribe again"
        )
