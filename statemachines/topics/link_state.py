"""`Links`: the part of the state of `Topics` that says which links there are, and how far each has come."""

import re
from collections.abc import Mapping

import msgspec

from raftlog import Context
from statemachines.topics.batch import check_batch
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.topic import Topic

KEEP_MS = 3_600_000
"""For how long a database keeps what it has handed over, unless a link says otherwise."""
MOST_LINKS = 256
_SCHEMAS_LEVEL = 7
"""The feature level from which on links have the option `schemas`."""
_MOST_MARKS = 32
_NAME = re.compile(r"[^\x00-\x20\x7f-\x9f]{1,600}")


class _Link(msgspec.Struct, frozen=True, kw_only=True, tag_field="kind"):
    name: str
    topic: str
    machine: str
    """The name of the machine at the other end."""

    @property
    def written(self) -> str:
        """The topic to which it appends."""
        return self.topic

    @property
    def settings(self) -> dict[str, str]:
        """Of that topic, if it has to be made."""
        return {}


class TableLink(_Link, frozen=True, kw_only=True, tag="table"):
    """The rows of a table and its changes go to the topic."""

    table: str
    keep_ms: int = KEEP_MS
    schemas: bool | msgspec.UnsetType = msgspec.UNSET
    """Put Kafka Connect's schemas around keys and values. Ignored below feature level 7."""

    @property
    def settings(self) -> dict[str, str]:
        """The topic keeps each row's last record."""
        return {"cleanup.policy": "compact"}


class EventsLink(_Link, frozen=True, kw_only=True, tag="events"):
    """The events of a machine go to the topic."""

    events: tuple[str, ...] = ()
    """The names of their classes; none: all."""
    schemas: bool | msgspec.UnsetType = msgspec.UNSET
    """See `TableLink.schemas`."""


class FillLink(_Link, frozen=True, kw_only=True, tag="fill"):
    """The records of the topic go to a table."""

    table: str
    refused: str
    """The topic for those that do not fit."""
    schema: str = ""
    """A JSON Schema for the rows."""
    create: bool = False
    """The table and its columns are made when a record needs them."""
    keep_ms: int = KEEP_MS

    @property
    def written(self) -> str:
        """The topic for refused records."""
        return self.refused


Link = TableLink | EventsLink | FillLink


def as_stored(link: Link, level: int) -> Link:
    """Return a link as it is stored. An unset option is left out of snapshots, which then equal those of 0.2.0."""
    if isinstance(link, FillLink) or (link.schemas is True and level >= _SCHEMAS_LEVEL):
        return link
    return msgspec.structs.replace(link, schemas=msgspec.UNSET)


class LinkStatus(msgspec.Struct, frozen=True):
    """What a link's worker said last."""

    state: str = "new"
    """Then `snapshot`, `running`, `waiting` (for a leader) or `failed`."""
    lag: int = 0
    """Changes, entries of the log or records that the source is ahead."""
    delivered: int = 0
    """Rows, changes, events or records so far."""
    refused: int = 0
    """Records that did not fit the table, or changes whose values did not all fit a record."""
    error: str = ""
    """Why it does not go on."""
    warning: str = ""
    """What it last had to go on without."""


class Mark(msgspec.Struct, frozen=True, array_like=True):
    """Where the partitions of a topic ended when a leader began. A restore is one such moment."""

    appended: int
    """The last entry before it that appended to any topic."""
    ends: list[int]


class LinkState(msgspec.Struct):
    """A link with what has become of it."""

    link: Link
    id: str
    """No other link has it, also none of the same name. A database knows the link by it."""
    partitions: int
    """That it writes to: a key stays in its partition when the topic gets more."""
    step: int = 0
    """Counts its advances."""
    cursor: bytes = b""
    """Its position, as its worker encodes it."""
    status: LinkStatus = LinkStatus()
    marks: list[Mark] = []
    """Of the topic that fills a table, since a worker has last seen them."""


class Advance(msgspec.Struct, frozen=True, array_like=True):
    """One step of a link."""

    id: str
    step: int
    """That the worker knows."""
    cursor: bytes
    batches: list[tuple[int, bytes]] = []
    """At most one for each partition."""
    has_seen_marks: bool = False


class SavedLinks(msgspec.Struct, frozen=True, array_like=True):
    """`Links` in a snapshot."""

    states: list[LinkState]
    appended: int


class Links:
    """Invariants: the topics of every link exist; no topic gets the changes of two tables; links form no circle."""

    def __init__(self, topics: Mapping[str, Topic], saved: SavedLinks | None = None) -> None:
        self._topics = topics
        self.by_name = {each.link.name: each for each in saved.states} if saved else {}
        self._appended = saved.appended if saved else 0

    def saved(self) -> SavedLinks | None:
        """None while there is no link."""
        return SavedLinks(list(self.by_name.values()), self._appended) if self.by_name else None

    def is_new(self, link: Link) -> bool:
        """Whether it has yet to be added. Raises TopicsError if it cannot be."""
        known = self.by_name.get(link.name)
        if known is not None and known.link == link:
            return False
        if known is not None:
            raise _refusal(f"another link is called {link.name!r}: remove that one, or choose a name")
        if not _NAME.fullmatch(link.name):
            raise _refusal("a link's name has 1 to 600 characters, and no spaces")
        if len(self.by_name) >= MOST_LINKS:
            raise _refusal(f"there are {MOST_LINKS} links, which is the most")
        if isinstance(link, FillLink) and link.topic not in self._topics:
            raise TopicsError(Code.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {link.topic!r}")
        links = [each.link for each in self.by_name.values()]
        for other in links if isinstance(link, TableLink) else ():
            if isinstance(other, TableLink) and other.topic == link.topic:
                raise _refusal(
                    f"{link.topic!r} has the changes of {other.table}: give each table its own topic"
                )
        if _is_circle([link, *links]):
            raise _refusal("the link would get back what it writes, without end")
        return True

    def add(self, link: Link, context: Context) -> None:
        """Add one that `is_new`."""
        id = f"link:{context.random.getrandbits(64):016x}"
        self.by_name[link.name] = LinkState(link, id, len(self._topics[link.written].partitions))
        self._appended = context.index

    def remove(self, name: str, written: str | None) -> bool:
        """Returns whether there was such a link. `written`: only if it writes this topic, whose role then suffices."""
        state = self.by_name.get(name)
        if state is None or written not in (None, state.link.written):
            return False
        del self.by_name[name]
        return True

    def advance(self, name: str, advance: Advance) -> str:
        """Take a step; returns the topic, which will accept all its batches.

        Raises:
            TopicsError: the link is gone or has moved, or a batch is not fit. Nothing was changed.
        """
        state = self.by_name.get(name)
        if state is None or (state.id, state.step) != (advance.id, advance.step):
            raise TopicsError(Code.INVALID_PRODUCER_EPOCH, "another node has gone on with the link")
        limit = self._topics[state.link.written].setting("max.message.bytes")
        for partition, data in advance.batches:
            batch = check_batch(data, transactions=False)
            if batch.producer >= 0 or not 0 <= partition < state.partitions:
                raise TopicsError(Code.INVALID_RECORD, "that is no batch of the link")
            if batch.size > limit:
                reason = (
                    f"a record needs {batch.size:,} bytes: raise max.message.bytes of {state.link.written!r}"
                )
                raise TopicsError(Code.MESSAGE_TOO_LARGE, reason)
        state.step, state.cursor = state.step + 1, advance.cursor
        if advance.has_seen_marks:
            state.marks = []
        return state.link.written

    def note(self, name: str, id: str, status: LinkStatus) -> None:
        """Store the status of a link, if it is still there."""
        if (state := self.by_name.get(name)) is not None and state.id == id:
            state.status = status

    def inputs(self) -> dict[str, int]:
        """Return the sum of the last stable offsets of the topic that each `FillLink` reads, by link id."""
        return {
            state.id: sum(part.stable for part in self._topics[state.link.topic].partitions)
            for state in self.by_name.values()
            if isinstance(state.link, FillLink)
        }

    def note_append(self, entry: int) -> None:
        """An entry of the log has appended records."""
        self._appended = entry

    def note_new_leader(self) -> None:
        """Mark the ends of the topics that fill tables: if this is a restore, the tables may be beyond them."""
        for state in self.by_name.values():
            if isinstance(state.link, FillLink):
                ends = [part.end for part in self._topics[state.link.topic].partitions]
                earlier = [each for each in state.marks if each.appended != self._appended]
                state.marks = [*earlier[1 - _MOST_MARKS :], Mark(self._appended, ends)]

    def refuse_deletion(self, topic: str) -> None:
        """Raises TopicsError if a link needs the topic."""
        for name, state in self.by_name.items():
            if topic in (state.link.topic, state.link.written):
                raise _refusal(f"the link {name} needs {topic!r}: end it first, with `raftlog topics unlink`")


def _refusal(reason: str) -> TopicsError:
    return TopicsError(Code.INVALID_REQUEST, reason)


def _is_circle(links: list[Link]) -> bool:
    """Whether what the first one writes comes back to it."""
    source, reached = _ends(links[0])
    while True:
        further = reached.union(*(targets for start, targets in map(_ends, links) if start in reached))
        if further == reached:
            return source in reached
        reached = further


def _ends(link: Link) -> tuple[tuple[str, ...], set[tuple[str, ...]]]:
    """What it reads and what it writes: topics, and tables with their machines."""
    match link:
        case TableLink():
            return (link.machine, link.table.lower()), {(link.topic,)}
        case EventsLink():
            return (link.machine, ""), {(link.topic,)}
        case FillLink():
            return (link.topic,), {(link.machine, link.table.lower()), (link.refused,)}
