"""The replicated state of links: their definitions, positions and status.

A link is a connector between a topic and another state machine. `Links` is part of the state of `Topics`. The
workers that move the data are in the package `links`.

There can be 256 links, and they cannot form a cycle. They cannot use spread topics, and a topic that a link creates
stays in the home. A second `topics` state machine cannot run links. The two ends may be placed on different
nodes, and may move. A failed link retries at least every 10 seconds.

To create a link from Python, pass a `TableLink`, `FillLink` or `EventsLink` to `Topics.add_link`.

Terms:

- A cursor is a link's position in its source.
- An advance (`Advance`) is one command that appends a link's records and stores its new cursor.
- A mark (`Mark`) holds a topic's end offsets at a leader change, so that a link can rewind after a restore.
"""

import re
from collections.abc import Mapping

import msgspec

from raftlog import Context
from raftlog.past.levels import RELEASE_0_3
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.partitions.batch import check_batch
from statemachines.topics.settings import SPREAD
from statemachines.topics.topic import Topic

KEEP_MS = 3_600_000
"""The default time for which a database retains the changes that a link has already delivered."""
MAX_LINKS = 256
_MAX_MARKS = 32
_NAME = re.compile(r"[^\x00-\x20\x7f-\x9f]{1,600}")


class _Link(msgspec.Struct, frozen=True, kw_only=True, tag_field="kind"):
    name: str
    topic: str
    machine: str
    """The name of the state machine at the other end of the link."""

    @property
    def written(self) -> str:
        """The topic that the link appends to."""
        return self.topic

    @property
    def settings(self) -> dict[str, str]:
        """The settings with which the `written` topic is created if it is missing."""
        return {}


class TableLink(_Link, frozen=True, kw_only=True, tag="table"):
    """A link that copies a table's rows, and then its changes, to a topic (change data capture).

    Besides the fields that `raftlog docs connectors` describes, a record's `source` can have:

    - `position`, `txId`: the position increases with every change, and the changes of one transaction share a `txId`.
    - `ts_ms`: the commit time, which is also the record's timestamp. The outer `ts_ms` is when the link read it.
    - `row`: the number of a row in a snapshot. These rows share one `position`. A restore raises positions by 10^13.
    - `reason`: `missing` for a correction before a new snapshot, or `restore` for a correction after a restore.
    - `unique`: the columns and collations of the table's unique indexes at the time of delivery.
      `uniqueFingerprints` has a hash of each that is partial, or has an expression or a generated column.
    - `nextKey`: the fields of the new primary key, in the deletes before a snapshot that changes the key.
    - `hashedKey`: the columns of the primary key, if the new row's key was replaced by its hash.
    - `unavailable`: the values that were replaced because the change exceeded 1 MB or `max.message.bytes`. The
      longest values of `before` are replaced first, and then those of `after`.

    Keys and values:

    - Updating a primary key writes a delete and a tombstone for the old key, and an insert for the new key.
    - A table without a primary key has keys like `{"rowid": 17}`. If it also has a column named `rowid`,
      `source.keyless` is true. A key over 10 kB becomes `{"sha256": ...}`. A null in a key causes a warning.
    - A key stays in the partition that Kafka's Java producer would choose, even if the topic gains partitions. A
      new link uses all partitions, and first deletes the keys that move from their old partitions.
    - Text that is not UTF-8 becomes `{"base64": ...}` like a blob, and infinity becomes `{"real": "Infinity"}`.
    - A replaced value becomes `__debezium_unavailable_value`. `raftlog topics links` counts such a change as
      rejected, although it is delivered.
    - Declare primary key columns `not null`, because SQLite otherwise lets several rows share a null key.
    - With `schemas`, each record has the schema of its own values: `int64`, `double`, `string` or `bytes` (a plain
      base64 string). A column that mixes types therefore changes its schema between records. Null has the column's
      declared type, and whole numbers in a `real` or `numeric` column are doubles.

    The link writes a new snapshot when the table is rebuilt, changes its columns or gains a unique key, when the link
    is recreated or is 50 million changes behind, and when a restore cannot be repaired. It first deletes each key that
    the topic has and the table lacks. A repair needs the retained changes (`keep_ms`, and at most 10 million), and
    cannot undo compacted records or more than 64 MiB. Renaming the table counts as dropping it: the link warns until
    the name exists again.

    A topic receives the changes of one table, and the changes of different tables have no order. A snapshot must have
    fewer than 50 million rows, including the changes made while it runs. Dropping the table writes a delete for every
    key. To use partitions that were added to the topic, unlink and follow the table again. Consumers should then
    track keys per partition, because the delete of a moved key can arrive last.

    If the topics were removed before their links, call `Sql.close_link_end` for each of `Sql.link_ends`.

    Example:
        link = TableLink(name="orders", topic="shop.orders", machine="shop", table="orders")
        await client.call(Topics.add_link, link)
    """

    table: str
    keep_ms: int = KEEP_MS
    schemas: bool | msgspec.UnsetType = msgspec.UNSET
    """Put Kafka Connect's schemas around keys and values. Ignored below feature level 7."""

    @property
    def settings(self) -> dict[str, str]:
        """The settings of a new topic: compaction, which keeps the latest record of each row."""
        return {"cleanup.policy": "compact"}


class EventsLink(_Link, frozen=True, kw_only=True, tag="events"):
    """A link that copies a state machine's events to a topic.

    A new link starts with the oldest event that the leader retains. The header `type` is the event's class, and `id`
    is its position. An event over 1 MB arrives as `{}`, with the header `unavailable`. With `schemas`, lists and
    objects are JSON text.

    The link stops if the leader lacks the next event, because the event has expired or the node was caught up from a
    snapshot. After `raftlog restore --without`, the events of the omitted commands stay in the topic, with a warning.

    If the link has stopped at such a gap, use `raftlog transfer` to make a node that has the event the leader, or
    recreate the link to skip the gap. For a placed source, the link asks all replicas.

    Each record has the event's key, and its fields as JSON. A sharded source has a link for each shard, such as
    `carts.events.0-of-4`, and all write to one topic. After a split, each link continues with the new shards that
    have its keys, and the header `id` also names the shard's group.
    """

    events: tuple[str, ...] = ()
    """The names of the event classes to copy. Empty means all."""
    schemas: bool | msgspec.UnsetType = msgspec.UNSET
    """Put Kafka Connect's schemas around keys and values. Ignored below feature level 7."""


class FillLink(_Link, frozen=True, kw_only=True, tag="fill"):
    """A link that writes a topic's records to a table (a sink connector).

    Rows:

    - The primary key comes from the row, or else from the record's key: a JSON object, or the plain or JSON value of a
      single column. In a table without a primary key, each record adds a row, unless its key is `{"rowid": ...}`.
    - A tombstone's key is read in the way that matched the rows of earlier records. Fields beyond the table's primary
      key are ignored. If a key has named another row than its value did, tombstones are rejected.
    - An update that changes the table's primary key is rejected. Debezium and links send a delete and an insert.
    - The table's definition decides which records are about the same row. A key with `collate nocase` merges rows,
      and `on conflict ignore` or `replace` resolves a conflict instead of rejecting the record.
    - An `integer` column takes whole numbers and booleans, a `real` column takes numbers, and a `text` column takes
      strings, arrays and objects. Except in a `real` column, a number is never silently rounded.
    - Validating rows against a JSON Schema needs the extra `jsonschema` on the nodes.
    - Columns that a record lacks get their defaults. A column that is not `integer`, `real` or `text` takes any
      value, and `{"base64": ...}` as a blob. Numbers keep their digits: a column without a type stores a number as
      text if necessary, and a `decimal` column rejects a number that it would round, even in a string.
    - Debezium's `t` (truncate) deletes all rows. It is rejected if the topic has several partitions or source
      tables, or if another link fills the table.
    - Also rejected are a row over 1 MB, an update or delete with a null in its primary key, and the placeholder
      `__debezium_unavailable_value` where the link cannot keep an existing value.
    - A rejected record is copied unchanged, with the headers `__connect.errors.topic`, `.partition`, `.offset` and
      `.exception.message`.
    - With `create`, the table has no column types, and the key's fields are its primary key. If you drop that table,
      the next record makes the link fill it again from the start of the topic.

    The link notices a dropped or replaced table when the next record arrives. Rebuild a copy in one transaction, so
    that the link never sees it empty. Rows that you `delete` are not restored.

    - If the table cannot be written, or is missing without `create`, the link stops instead of rejecting records.
    - If an empty table replaces it, the link reads the topic again with `create` or if a `TableLink` writes the
      topic, and otherwise warns.
    - If the new table has fewer rows, the link continues with a warning. With at least as many rows, it continues
      without comparing them.

    A new link begins at the topic's oldest record. It stops if retention or DeleteRecords removes a record that it
    has not read, or if an unread tombstone expires (`delete.retention.ms`). Where release 0.6.0 has compacted unread
    records, the link assumes that tombstones have expired. To continue, recreate the link, or with `create` drop the
    table. A new link reads the whole topic again, so a table that you do not empty keeps outdated rows, and without a
    primary key gets rows twice. If a `TableLink` writes the topic, recreate that link too, for a new snapshot.

    Copies of a table that another link follows:

    - Changes are applied in the source's order, even across partitions.
    - If the primary key changes, a table made by `create` is emptied, recreated and filled again. It keeps its
      indexes and triggers.
    - A table that you created stops the link instead, until you recreate it, empty and with the new key. A change of
      the key in Debezium's own source is not detected.
    - In a table made by `create`, the source's dropped columns remain and hold nulls.
    - If a stale row holds a value that is unique in the source, the link deletes that row, and a later record
      restores it or goes to the dead letter topic. A partial or expression index must have the same definition in both
      tables, and so must the columns that an index uses. The record is rejected instead if the delete could cascade,
      or if only the copy has a second unique index on the same terms.
    - A row can reference a later row of its table only if both arrive in one batch of at most 256 kB.

    Values from Debezium, with schemas:

    - A decimal becomes a number if that keeps every digit, and otherwise text. A `numeric` or `real` column rejects
      a decimal that it would round, and a `text` column gets `12.30`.
    - Dates, times and timestamps become text such as `2026-01-02 12:34:56`. An `integer` or `real` column gets
      Debezium's number.
    - Zoned timestamps, JSON, UUIDs and enums keep Debezium's text. Years and durations keep its number.
    - Bytes and bits (little-endian) become blobs. Arrays, maps and structs become JSON text.
    - An unchanged TOAST value with the default placeholder keeps the row's value, and is rejected if the row is
      missing.
    - NaN, other logical types, and values that contradict their schema are rejected.

    Without schemas, the link warns and relies on the declared types. A `date` column decodes days, and a `blob`
    column decodes base64. Since the scale and the unit are unknown, a `numeric` or `decimal` column rejects base64,
    and a `time`, `datetime` or `timestamp` column rejects numbers.
    """

    table: str
    refused: str
    """The dead letter topic, for records that the table rejects."""
    schema: str = ""
    """A JSON Schema that every row must match, or an empty string. It must not refer to other documents."""
    create: bool = False
    """Whether to create the table and add columns when a record needs them."""
    keep_ms: int = KEEP_MS

    @property
    def written(self) -> str:
        """The dead letter topic, which is the only topic that this link appends to."""
        return self.refused


Link = TableLink | EventsLink | FillLink


def as_stored(link: Link, level: int) -> Link:
    """Return a link in its stored form, with `schemas` unset unless it is on, so stored digests stay valid."""
    if isinstance(link, FillLink) or (link.schemas is True and level >= RELEASE_0_3):
        return link
    return msgspec.structs.replace(link, schemas=msgspec.UNSET)


class LinkStatus(msgspec.Struct, frozen=True):
    """The status that a link's worker last reported."""

    state: str = "new"
    """One of `new`, `snapshot`, `running`, `waiting` (for a leader) and `failed`."""
    lag: int = 0
    """The number of changes, log entries or records that the link has yet to deliver."""
    delivered: int = 0
    """The number of rows, changes, events or records delivered so far."""
    refused: int = 0
    """The number of records that the table rejected, or of changes that were too large for a record."""
    error: str = ""
    """The reason why the link has stopped, or an empty string."""
    warning: str = ""
    """The last problem that did not stop the link, such as missing data."""


class Mark(msgspec.Struct, frozen=True, array_like=True):
    """The end offsets of a topic when a new leader took over. After a restore, a sink rewinds to these offsets."""

    appended: int
    """The index of the last log entry before the mark that appended to any topic."""
    ends: list[int]


class LinkState(msgspec.Struct):
    """A link's definition together with its position and status."""

    link: Link
    id: str
    """A unique id, which differs even between links of the same name. Databases know the link by this id."""
    partitions: int
    """The number of partitions that the link writes to. Fixed, so keys stay put when the topic grows."""
    step: int = 0
    """The number of `Advance` commands applied so far. A worker must send this number, which fences old workers."""
    cursor: bytes = b""
    """The link's position in its source, encoded by the worker."""
    status: LinkStatus = LinkStatus()
    marks: list[Mark] = []
    """For a `FillLink`, the source topic's end offsets at each leader change that no worker has processed yet."""


class Advance(msgspec.Struct, frozen=True, array_like=True):
    """One atomic update of a link: the batches to append, and the link's position after them."""

    id: str
    step: int
    """The `LinkState.step` that the worker expects. The update is rejected if that counter has changed."""
    cursor: bytes
    batches: list[tuple[int, bytes]] = []
    """Pairs of partition and batch, with at most one batch per partition."""
    has_seen_marks: bool = False


class SavedLinks(msgspec.Struct, frozen=True, array_like=True):
    """The state of `Links` in a snapshot."""

    states: list[LinkState]
    appended: int


class Links:
    """All links of a `Topics` state machine.

    Invariants:
    - The topics of every link exist.
    - No topic receives the changes of two tables.
    - The links form no cycle.
    """

    def __init__(self, topics: Mapping[str, Topic], saved: SavedLinks | None = None) -> None:
        self._topics = topics
        self.by_name = {state.link.name: state for state in saved.states} if saved else {}
        self._appended = saved.appended if saved else 0

    def saved(self) -> SavedLinks | None:
        """Return the state for a snapshot, or None if there are no links."""
        return SavedLinks(list(self.by_name.values()), self._appended) if self.by_name else None

    def is_new(self, link: Link) -> bool:
        """Validate a link, and return False if an identical link already exists.

        Raises:
            TopicsError: the name is invalid or taken, there are too many links, or the link would break an
                invariant.
        """
        existing = self.by_name.get(link.name)
        if existing is not None and existing.link == link:
            return False
        if existing is not None:
            raise _invalid_request(f"another link is called {link.name!r}: remove that one, or choose a name")
        if not _NAME.fullmatch(link.name):
            raise _invalid_request("a link's name has 1 to 600 characters, and no spaces")
        if len(self.by_name) >= MAX_LINKS:
            raise _invalid_request(f"there are {MAX_LINKS} links, which is the most")
        if isinstance(link, FillLink) and link.topic not in self._topics:
            raise TopicsError(Code.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {link.topic!r}")
        for name in (link.topic, link.written):
            if name in self._topics and self._topics[name].logs:
                raise _invalid_request(
                    f"{name!r} is spread over several groups, which connectors do not support: use a topic that you "
                    f"create with the setting {SPREAD}=false, or let a connector create the topic that it writes"
                )
        links = [state.link for state in self.by_name.values()]
        for other_link in links if isinstance(link, TableLink) else ():
            if isinstance(other_link, TableLink) and other_link.topic == link.topic:
                raise _invalid_request(
                    f"{link.topic!r} has the changes of {other_link.table}: give each table its own topic"
                )
        if _has_cycle([link, *links]):
            raise _invalid_request("the link would get back what it writes, without end")
        return True

    def add(self, link: Link, context: Context) -> None:
        """Add a link for which `is_new` has returned True."""
        id = f"link:{context.random.getrandbits(64):016x}"
        self.by_name[link.name] = LinkState(link, id, len(self._topics[link.written].partitions))
        self._appended = context.index

    def remove(self, name: str, written: str | None) -> bool:
        """Remove a link, and return whether a link was removed.

        If `written` is given, remove the link only if it writes to that topic. A role for that topic is then
        sufficient.
        """
        state = self.by_name.get(name)
        if state is None or written not in (None, state.link.written):
            return False
        del self.by_name[name]
        return True

    def advance(self, name: str, advance: Advance) -> str:
        """Validate an `Advance` and store the link's new position. Return the topic that receives the batches.

        The batches are validated here, so that appending them cannot fail halfway.

        Raises:
            TopicsError: the link was removed, another worker advanced it, or a batch is invalid. Nothing has
                changed.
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

    def set_status(self, name: str, id: str, status: LinkStatus) -> None:
        """Store a link's status. Do nothing if the link was removed or replaced."""
        if (state := self.by_name.get(name)) is not None and state.id == id:
            state.status = status

    def inputs(self) -> dict[str, int]:
        """Return the sum of the last stable offsets of the topic that each `FillLink` reads, by link id."""
        return {
            state.id: sum(part.stable for part in self._topics[state.link.topic].partitions.values())
            for state in self.by_name.values()
            if isinstance(state.link, FillLink)
        }

    def note_append(self, entry: int) -> None:
        """Record that the log entry with index `entry` has appended records."""
        self._appended = entry

    def note_new_leader(self) -> None:
        """Mark the end offsets of each topic that fills a table. After a restore, the table may be ahead of them."""
        for state in self.by_name.values():
            if isinstance(state.link, FillLink):
                ends = [part.end for part in self._topics[state.link.topic].partitions.values()]
                earlier = [mark for mark in state.marks if mark.appended != self._appended]
                state.marks = [*earlier[1 - _MAX_MARKS :], Mark(self._appended, ends)]

    def check_deletable(self, topic: str) -> None:
        """Raise `TopicsError` if a link reads or writes the topic."""
        for name, state in self.by_name.items():
            if topic in (state.link.topic, state.link.written):
                raise _invalid_request(
                    f"the link {name} needs {topic!r}: end it first, with `raftlog topics unlink`"
                )


def _invalid_request(reason: str) -> TopicsError:
    return TopicsError(Code.INVALID_REQUEST, reason)


def _has_cycle(links: list[Link]) -> bool:
    """Return whether the output of the first link would flow back into its own source."""
    source, reached = _source_and_targets(links[0])
    while True:
        further = reached.union(
            *(targets for start, targets in map(_source_and_targets, links) if start in reached)
        )
        if further == reached:
            return source in reached
        reached = further


def _source_and_targets(link: Link) -> tuple[tuple[str, ...], set[tuple[str, ...]]]:
    """Return a link's source and its targets. Each is `(topic,)` or `(state machine, table)`."""
    match link:
        case TableLink():
            return (link.machine, link.table.lower()), {(link.topic,)}
        case EventsLink():
            return (link.machine, ""), {(link.topic,)}
        case FillLink():
            return (link.topic,), {(link.machine, link.table.lower()), (link.refused,)}
