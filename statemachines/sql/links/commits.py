"""Which command has recorded which changes, and when: a row for each, while the database has sources.

Triggers do not note the time: asking for it would take five times as long as all else they do.
"""

import msgspec

from raftlog import Context, Database
from statemachines.sql.links.tables import has_links
from statemachines.sql.subscribers import kept_changes

_IS_DUE = """
    select exists (select 1 from raftlog_link_sources) and
    (select max(position) from raftlog_changes) > (select ifnull(max(position), -1) from raftlog_link_commits)
"""


class Commit(msgspec.Struct, frozen=True, array_like=True):
    """A command that has recorded something."""

    position: int
    """Of its last record."""
    time: int
    """Log time in milliseconds."""


def is_commit_due(db: Database) -> bool:
    """Whether something was recorded since the last one."""
    return has_links(db) and bool(db.execute(_IS_DUE).fetchone()[0])


def add_commit(db: Database, context: Context) -> None:
    """Everything since the last one is of this command."""
    db.execute(
        "insert into raftlog_link_commits select max(position), ?, ? from raftlog_changes",
        (context.log_time // 1000, context.index),
    )


def commit_of(db: Database, position: int) -> Commit:
    """The one with a record. What a migration has changed counts as part of the next command."""
    select = "select position, time from raftlog_link_commits where position >= ? order by position limit 1"
    return Commit(*db.execute(select, (position,)).fetchone() or (kept_changes(db)[1], db.time // 1000))


def last_commit(db: Database, column: str, highest: int) -> Commit | None:
    """The last one up to a `time` or an `entry` of the log. Both grow with the position, so it is found by halving."""
    ends = "select (select min(position) from raftlog_link_commits), (select max(position) from raftlog_link_commits)"
    select = f"select position, time, {column} from raftlog_link_commits where position >= ? order by position limit 1"
    (low, high), found = db.execute(ends).fetchone(), None
    while low is not None and low <= high:
        middle = (low + high) // 2
        position, time, value = db.execute(select, (middle,)).fetchone()
        if value <= highest:
            low, found = position + 1, Commit(position, time)
        else:
            high = middle - 1
    return found


def remove_commits(db: Database) -> None:
    """Remove those that all sources have confirmed, save the last."""
    db.execute(
        "delete from raftlog_link_commits where position < (select max(position) from raftlog_link_commits "
        "where position <= (select min(confirmed) from raftlog_link_sources))"
    )
