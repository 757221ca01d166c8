"""The commands and queries with which links read and write tables.

A source copies a table to a topic, and a sink fills a table from a topic. The workers in
`statemachines.topics.links` send these requests. Every command must tolerate being repeated or delayed.
"""

import sqlite3
from typing import cast

import msgspec

from raftlog import Context, Database, Result, command, query
from raftlog.past.levels import RELEASE_0_3
from statemachines.sql.cdc import ChangesPage, FollowedTables, read_page
from statemachines.sql.change_recorder import blind_spots, reject_hidden_replacements
from statemachines.sql.errors import SqlError
from statemachines.sql.links import commits, replaced_tables, sinks, sources
from statemachines.sql.links.columns import TableColumns
from statemachines.sql.links.commits import Commit
from statemachines.sql.links.sinks import Delivery, Refusal, Sink
from statemachines.sql.links.sources import BEGIN, END, READ, Source
from statemachines.sql.links.tables import (
    LinkError,
    LinkMoved,
    create_link_tables,
    ends_of,
    has_links,
    remove_end,
)
from statemachines.sql.links.unique_indexes import unique_indexes
from statemachines.sql.subscribers import (
    DELETE,
    INSERT,
    MAX_CHANGES,
    MAX_SCAN,
    UPDATE,
    followed_tables,
    remove_unneeded,
    retained_range,
    subscribers,
)
from statemachines.sql.values import MOST_BYTES, Blob, Value

UNAVAILABLE = "__debezium_unavailable_value"
"""Debezium's placeholder for a value that is too long for a record."""
_MAX_VALUE_BYTES = 1 << 20
_CHANGED_SOURCES = """
    select name from raftlog_layouts where id in (select layout from raftlog_changes where position > ?) order by id
"""
_SOURCES_SUMMARY = """
    select count(*), ifnull(max(opened), 0), ifnull(sum(opened <= ?), 0)
    from raftlog_link_sources source join raftlog_subscribers subscriber on subscriber.name = source.id where not lost
"""


class SourcePage(msgspec.Struct, array_like=True):
    """A batch of a source's records, with the metadata that the link worker needs to publish them."""

    source: Source
    last: int
    """The position of the newest record in the database."""
    changes: ChangesPage | None
    """The records, or None if the source fell too far behind and its records are lost."""
    commits: list[Commit] = []
    """The commits that contain these records, in order."""
    unique: list[dict[str, str]] = []
    """The table's current unique indexes of columns, each as a mapping from column to collation."""
    unique_fingerprints: list[str] = []
    """The fingerprints of the current unique indexes that are partial, or have an expression or a generated column."""


class SourceActivity(msgspec.Struct, frozen=True, array_like=True):
    """A summary of which sources have new records, so that a worker need not poll each source."""

    last: int = 0
    """The position of the newest record."""
    changed: list[str] | None = None
    """The ids of the sources with new records.

    None means that any source may have changed: a source has ended, or the records are too many or already deleted.
    """
    count: int = 0
    """The number of sources that are recorded."""
    opened: int = 0
    """The log time at which the newest source was opened."""


class LinkedTables(FollowedTables):
    """The part of `Sql` that implements the sources and sinks of links."""

    @command(errors=[SqlError, LinkError])
    def open_source(self, context: Context, id: str, owner: str, table: str) -> Source:
        """Start recording a snapshot of a table and its changes, for a link of the state machine `owner`.
        Idempotent.
        """
        if sources.find_source(self.db, id) is None:
            if TableColumns.of(self.db, table) is None:
                raise LinkError(f"there is no table {table} whose changes can be followed")
            with self._recorder.paused():
                create_link_tables(self.db)
                sources.reset_source(self.db, Source(id, owner, table, context.log_time, 0, 0, 0, 0))
                self._renew_source_triggers(id, 0)
        return sources.require_source(self.db, id)

    @command(errors=[SqlError, LinkError])
    def restart_source(self, id: str, began: int) -> Source:
        """Start a new snapshot of a source, unless its current snapshot did not start at position `began`."""
        if (source := sources.require_source(self.db, id)).began == began:
            with self._recorder.paused():
                sources.reset_source(self.db, source)
                self._renew_triggers()
        return sources.require_source(self.db, id)

    @command(errors=[SqlError, LinkError])
    def copy_source(self, id: str) -> None:
        """Record the next batch of rows of a source's unfinished snapshot."""
        with self._recorder.paused():
            for source in sources.recorded_sources(self.db):
                try:
                    if source.id == id and source.is_copying and sources.copy_rows(self.db, source):
                        self._renew_source_triggers(id, source.layout)
                except sqlite3.Error as error:
                    raise LinkError(f"the rows of {source.name} cannot be copied: {error}") from error

    @command(errors=[LinkError])
    def confirm_source(self, context: Context, id: str, position: int, keep_ms: int) -> None:
        """Confirm that the topic has a source's records up to a position.

        The records are retained for `keep_ms` longer, because the topic may be restored from an older backup.
        """
        db, source = self.db, sources.require_source(self.db, id)
        # Records can go once they are older than `keep_ms`, or once too many are retained.
        old = commits.last_commit(db, "time", context.log_time // 1000 - keep_ms)
        surplus = max(old.position if old else 0, retained_range(db)[1] - MAX_CHANGES // 5)
        confirmed = max(source.confirmed, min(position, surplus, source.confirmed + MAX_SCAN))
        with self._recorder.paused():
            db.execute("update raftlog_link_sources set confirmed = ? where id = ?", (confirmed, id))
            db.execute(
                "update raftlog_subscribers set position = max(position, ?) where name = ?", (confirmed, id)
            )
            remove_unneeded(db)
            commits.remove_commits(db)

    @query(errors=[LinkError])
    def source_page(self, id: str, after: int, *, snapshot: bool) -> SourcePage:
        """Return a source's next snapshot records or changes after a position. Both include the `BEGIN` markers."""
        db, source = self.db, sources.require_source(self.db, id)
        subscriber = next(
            (candidate for candidate in subscribers(db) if candidate.name == id and not candidate.lost), None
        )
        if subscriber is None:
            return SourcePage(source, retained_range(db)[1], None)
        kinds = (BEGIN, READ, END) if snapshot else (BEGIN, INSERT, UPDATE, DELETE)
        page, page_commits = read_page(db, subscriber, after, kinds), list[Commit]()
        if page.is_long:
            _load_long_values(db, page.rows[0])
        for row in page.rows:
            if not page_commits or page_commits[-1].position < cast(int, row[0]):
                page_commits.append(commits.commit_of(db, cast(int, row[0])))
        indexes = unique_indexes(db, source.name) if page.rows else []
        unique = [index.columns for index in indexes if index.columns]
        fingerprints = [index.fingerprint for index in indexes if index.fingerprint]
        return SourcePage(source, retained_range(db)[1], page, page_commits, unique, fingerprints)

    @query
    def source_activity(self, seen: SourceActivity) -> SourceActivity:
        """Return the sources that have new records since an earlier result."""
        if not has_links(db := self.db):
            return SourceActivity()
        first, last = retained_range(db)
        count, opened, remaining = db.execute(_SOURCES_SUMMARY, (seen.opened,)).fetchone()
        is_known = remaining == seen.count and first - 1 <= seen.last <= last <= seen.last + MAX_SCAN
        changed = [name for (name,) in db.execute(_CHANGED_SOURCES, (seen.last,))] if is_known else None
        return SourceActivity(last, changed, count, opened)

    @query
    def source_commit(self, entry: int) -> Commit | None:
        """Return the last commit that recorded changes at or before a log index, or None if that is unknown."""
        return commits.last_commit(self.db, "entry", entry) if has_links(self.db) else None

    @command(errors=[LinkError])
    def open_sink(self, id: str, owner: str) -> Sink:
        """Create a sink, which stores the topic position of a link of the state machine `owner`. Idempotent."""
        with self._recorder.paused():
            create_link_tables(self.db)
            self.db.execute("insert or ignore into raftlog_link_sinks values (?, ?, 0, x'')", (id, owner))
        return sinks.require_sink(self.db, id)

    @command(errors=[SqlError, LinkError, LinkMoved])
    def fill_sink(self, context: Context, id: str, delivery: Delivery) -> int:
        """Write a batch of records and advance the sink's position, atomically.

        Return the number of rejected records.
        """
        return sinks.deliver(self.db, id, delivery, context.log_time // 1000)

    @query
    def sink_columns(self, table: str) -> TableColumns | None:
        """Return the columns of a table, or None if the table is missing or a link cannot use it."""
        return TableColumns.of(self.db, table)

    @query(errors=[LinkError])
    def sink_lost_rows(self, id: str, table: str) -> int:
        """Return how many rows a sink's table has lost by being replaced since the sink last wrote to it."""
        sinks.require_sink(self.db, id)
        return replaced_tables.lost_rows(self.db, id, table)

    @query(errors=[LinkError])
    def sink_refusals(self, id: str, after: int) -> list[Refusal]:
        """Return up to 500 of a sink's rejected records whose numbers are greater than `after`."""
        sinks.require_sink(self.db, id)
        return sinks.refusals(self.db, id, after)

    @query
    def link_ends(self, owner: str) -> list[str]:
        """Return the ids of the sources and sinks that belong to the topics state machine `owner`."""
        return ends_of(self.db, owner)

    @command(errors=[SqlError])
    def close_link_end(self, id: str) -> None:
        """Remove a source or a sink. Its table is kept."""
        if has_links(self.db):
            with self._recorder.paused():
                source = sources.find_source(self.db, id)
                remove_end(self.db, id)
                self._renew_source_triggers(id, source.layout if source else 0)
                remove_unneeded(self.db)

    def apply(self, command: bytes, context: Context) -> Result:
        """Apply a command. If it recorded changes for a source, also record its log time and index."""
        result = super().apply(command, context)
        if self.db.is_recorded and self.db.query(lambda: commits.is_commit_due(self.db), limits_files=False):
            self.db.command(lambda command_context: commits.add_commit(self.db, command_context), context)
        return result

    def _renew_source_triggers(self, id: str, layout: int) -> None:
        """Replace the triggers that a source has for a layout. Renewing those of all sources takes quadratic time."""
        db, source = self.db, sources.find_source(self.db, id)
        # A subscriber's triggers must stay newer than a source's, as `add_triggers` creates them.
        if db.level < RELEASE_0_3 or (source is not None and source.name.lower() in followed_tables(db)):
            self._renew_triggers()
            return
        sources.remove_source_triggers(db, layout)
        if source is not None:
            try:
                reject_hidden_replacements(db, {source.name.lower()})
                (spots,) = blind_spots(db, {source.name.lower()}).values()
                sources.add_source_triggers(db, source, spots)
            except sqlite3.OperationalError as error:
                raise SqlError(str(error), 0) from error


def _load_long_values(db: Database, row: list[Value]) -> None:
    """Replace the type names in an oversized change with its texts and blobs, or with `UNAVAILABLE`.

    The values of the new row have priority over those of the old row.
    """
    bytes_left = MOST_BYTES
    for at in reversed(range(3, len(row))):
        if isinstance(row[at], str):
            value = f"cast(c{at - 3} as blob)"
            select = (
                f"select iif(length({value}) <= ?, {value}, null) from raftlog_changes where position = ?"
            )
            (content,) = db.execute(select, (min(bytes_left, _MAX_VALUE_BYTES), cast(int, row[0]))).fetchone()
            bytes_left -= len(content or b"")
            row[at] = UNAVAILABLE if content is None else _as_value(content, is_text=row[at] == "text")


def _as_value(content: bytes, *, is_text: bool) -> Value:
    try:
        return content.decode() if is_text else Blob(content)
    except UnicodeDecodeError:
        return Blob(content)
