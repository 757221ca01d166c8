"""Hooks for point-in-time restores, which check that the two ends of each link are consistent with each other."""

from collections.abc import Container, Iterator, Mapping
from typing import Any

import msgspec

from raftlog.archive import Past
from statemachines.sql import Sql
from statemachines.sql.links.sinks import require_sink
from statemachines.sql.links.tables import LinkError
from statemachines.topics.link_state import EventsLink, FillLink, LinkState, TableLink
from statemachines.topics.links import event_source, table_sink, table_source
from statemachines.topics.links.worker import decode_cursor
from statemachines.topics.machine import Topics
from statemachines.topics.messages import Part

_MAX_POSITION = 1 << 62


def ends_ahead(name: str, pasts: Mapping[str, Past[Any]]) -> Iterator[tuple[str, str]]:
    """Yield (receiver, source) for each link whose receiving state machine has data that its source lacks.

    Positions from before an earlier restore are ignored, because the link has yet to repair them. This function is
    the `Machine.consistency_check` of `Topics`.
    """
    topics = pasts[name]
    for state in topics.call(Topics.links):
        if (other_end := pasts.get(state.link.machine)) is None:
            continue
        match state.link:
            case TableLink() if _has_more_changes(state, other_end):
                yield name, state.link.machine
            case EventsLink() if _has_more_events(state, other_end):
                yield name, state.link.machine
            case FillLink() if _has_more_records(state, other_end, topics):
                yield state.link.machine, name
            case _:
                pass


def mark_undone(name: str, topics: Topics, undone: Container[str]) -> None:
    """Mark each link whose source has lost commands. See `Machine.after_undo`.

    Later commands ran on another state, so the link's position no longer says which data the link has delivered.
    """
    for state in topics.links():
        kind: type[msgspec.Struct]
        match state.link:
            case TableLink():
                kind, source = table_source.Cursor, state.link.machine
            case EventsLink():
                kind, source = event_source.Cursor, state.link.machine
            case _:
                kind, source = table_sink.Cursor, name
        if source in undone:
            cursor = msgspec.structs.replace(decode_cursor(kind, state.cursor), is_undone=True)
            state.cursor = msgspec.msgpack.encode(cursor)


def _has_more_changes(state: LinkState, database: Past[Any]) -> bool:
    cursor = decode_cursor(table_source.Cursor, state.cursor)
    if cursor.cluster != database.cluster:
        return False
    try:
        page = database.call(Sql.source_page, state.id, _MAX_POSITION, snapshot=False)
    except LinkError:
        return cursor.opened >= database.log_time
    return max(cursor.position, cursor.copied, cursor.began) > page.last


def _has_more_events(state: LinkState, source: Past[Any]) -> bool:
    cursor = decode_cursor(event_source.Cursor, state.cursor)
    return cursor.cluster == source.cluster and cursor.position > source.position


def _has_more_records(state: LinkState, database: Past[Any], topics: Past[Any]) -> bool:
    if not isinstance(sql := database.state, Sql):
        return False
    try:
        offsets = decode_cursor(
            table_sink.Offsets, sql.db.query(lambda: require_sink(sql.db, state.id)).cursor
        )
    except LinkError:
        return False
    reads = topics.call(Topics.read, [Part(state.link.topic, at, 0, 0) for at in offsets.next], 0)
    ends = (read.end for read in reads)
    return offsets.cluster == database.cluster and any(map(int.__gt__, offsets.next.values(), ends))
