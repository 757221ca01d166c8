"""The tables in which a database keeps its ends of links, all made with the first one."""

from raftlog import Database, MachineError
from statemachines.sql.subscribers import create_tables, has_table

_CREATE = (
    (
        "sources (id text primary key, owner text, name text, opened integer, layout integer, began integer, "
        "is_copying integer, confirmed integer)"
    ),
    "copied (source text, part integer, value, primary key (source, part)) without rowid",
    "touched (source text, key, primary key (source, key)) without rowid",
    "commits (position integer primary key, time integer, entry integer)",
    "sinks (id text primary key, owner text, step integer, cursor blob)",
    (
        "refused (sink text, number integer, part integer, at integer, reason text, time integer, "
        "primary key (sink, number)) without rowid"
    ),
)


class LinkError(MachineError):
    """The link cannot go on until something is mended. Nothing was changed."""

    reason: str


class LinkMoved(MachineError):
    """The link or its table is not as the worker knows it, which has to look again. Nothing was changed."""

    reason: str


def has_links(db: Database) -> bool:
    """Whether the database has ever had one."""
    return has_table(db, "raftlog_link_sources")


def create_link_tables(db: Database) -> None:
    """Make them, unless they are there."""
    if not has_table(db, "raftlog_subscribers"):
        create_tables(db)
    if not has_links(db):
        for definition in _CREATE:
            db.execute(f"create table raftlog_link_{definition}")


def ends_of(db: Database, owner: str) -> list[str]:
    """The ids of the sources and sinks of one machine of topics."""
    both = "select id, owner from raftlog_link_sources union all select id, owner from raftlog_link_sinks"
    return [id for id, each in db.execute(both).fetchall() if each == owner] if has_links(db) else []


def remove_end(db: Database, id: str) -> None:
    """Forget a source or a sink."""
    for table, column in (
        *(("sources", "id"), ("copied", "source"), ("touched", "source")),
        *(("sinks", "id"), ("refused", "sink")),
    ):
        db.execute(f"delete from raftlog_link_{table} where {column} = ?", (id,))
    db.execute("delete from raftlog_link_commits where not exists (select 1 from raftlog_link_sources)")
    db.execute("delete from raftlog_subscribers where name = ?", (id,))
