"""The simulated network of the core tier, which delays, loses, duplicates and reorders messages.

The core tier is the simulator that runs bare Raft cores instead of whole nodes.

A link is one direction of the connection between two nodes or clients. `LinkState` holds the cuts and delays of one
link. `Network` owns all links, and schedules the arrival of each message in virtual time.
"""

from collections.abc import Iterable
from random import Random

from jepsen_like.faults.links import Link
from jepsen_like.sim.core.environment.clock import Callback, Timeline
from raftlog.core.ids import Micros
from raftlog.core.message import AppendRequest, Message
from raftlog.testing.network import NetworkConditions

MAX_DUPLICATE_DELAY: Micros = 2_000_000
"""The max delay of a late duplicate of a message, regardless of the speed of the network."""


class LinkState:
    """The state of one directed link.

    `cuts` counts the active faults that cut the link. `epoch` increases when the connection breaks, which loses all
    messages sent in an earlier epoch.
    """

    __slots__ = ("cuts", "due_bulk", "due_urgent", "ends", "epoch", "extra_delay")

    def __init__(self, ends: Link) -> None:
        self.ends = ends
        self.cuts = 0
        self.epoch = 0
        self.extra_delay: Micros = 0
        """Additional delay, the sum of all slow-link faults."""
        self.due_urgent: Micros = 0
        """The arrival time of the last message on the urgent stream. Later messages must not overtake it."""
        self.due_bulk: Micros = 0

    @property
    def name(self) -> str:
        """The link as text, such as `n1 -> n2`."""
        return " -> ".join(self.ends)


class Network:
    """The links between all nodes and clients, and the network conditions that apply to them.

    As between real nodes, each link has two streams: a bulk stream for appends, and an urgent stream for messages
    that must not wait behind appends.
    """

    def __init__(
        self, timeline: Timeline, random: Random, conditions: NetworkConditions, names: Iterable[str]
    ) -> None:
        self._timeline = timeline
        self._random = random.random
        ends = list(names)
        self._links = {(a, b): LinkState((a, b)) for a in ends for b in ends if a != b}
        self.usual_conditions = conditions
        """The conditions while no fault changes them."""
        self.set_conditions(conditions)

    def link(self, origin: str, target: str) -> LinkState:
        """Return the link from `origin` to `target`."""
        return self._links[origin, target]

    def set_conditions(self, conditions: NetworkConditions) -> None:
        """Change the conditions for all messages sent from now on."""
        self.conditions = conditions
        low, high = conditions.delay
        self._low, self._width = low, high + 1 - low
        self._unreliable = bool(
            conditions.loss or conditions.duplicate or conditions.reorder or conditions.breaks
        )

    def send(self, message: Message, link: LinkState, arrive: Callback) -> list[tuple[Micros, int]]:
        """Send a message between nodes, and call `arrive(message, link, epoch)` for each copy that arrives.

        Return the arrival time and serial number of each copy. The list is empty if the message is lost at once.
        """
        if link.cuts:
            return []
        timeline, random = self._timeline, self._random
        due = timeline.now + self._low + int(random() * self._width) + link.extra_delay
        if self._unreliable:
            return self._send_unreliably(message, link, arrive, due)
        if isinstance(message, AppendRequest):
            due = link.due_bulk = max(due, link.due_bulk)
        else:
            due = link.due_urgent = max(due, link.due_urgent)
        return [(due, timeline.at(due, arrive, message, link, link.epoch))]

    def _send_unreliably(
        self, message: Message, link: LinkState, arrive: Callback, due: Micros
    ) -> list[tuple[Micros, int]]:
        conditions, random, timeline = self.conditions, self._random, self._timeline
        if random() < conditions.breaks:
            link.epoch += 1
            link.due_bulk = link.due_urgent = 0
            return []
        if random() < conditions.loss:
            return []
        if random() < conditions.reorder:
            due += int(random() * conditions.delay[1] * 10)
        elif isinstance(message, AppendRequest):
            due = link.due_bulk = max(due, link.due_bulk)
        else:
            due = link.due_urgent = max(due, link.due_urgent)
        copies = [(due, timeline.at(due, arrive, message, link, link.epoch))]
        if random() < conditions.duplicate:
            # An early copy meets the state that the first one led to. A late one meets a node in a later term, or a
            # log that was compacted beyond the entries that the message refers to.
            longest = (conditions.delay[1], conditions.delay[1] * 10, MAX_DUPLICATE_DELAY)[int(random() * 3)]
            due += int(random() * longest)
            copies.append((due, timeline.at(due, arrive, message, link, link.epoch)))
        return copies

    def client_delay(self, link: LinkState) -> Micros:
        """Return a random delay for a message to or from a client. Packet loss only adds a retransmission delay."""
        lost = self._unreliable and self._random() < self.conditions.loss
        return (
            self._low
            + int(self._random() * self._width)
            + link.extra_delay
            + (self.conditions.retransmission if lost else 0)
        )

    def cut(self, links: Iterable[Link]) -> None:
        """Cut these links for one more fault. Messages that would arrive while a link is cut are lost."""
        for link in links:
            self._links[link].cuts += 1

    def restore(self, links: Iterable[Link]) -> None:
        """Undo one fault's cut of these links."""
        for link in links:
            self._links[link].cuts -= 1

    def heal(self) -> None:
        """Restore all links and remove all extra delays.

        Faults that are still active must not undo their cuts later.
        """
        for link in self._links.values():
            link.cuts = 0
            link.extra_delay = 0
