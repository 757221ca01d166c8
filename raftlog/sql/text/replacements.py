"""`replacements`: finds the dropped tables whose names other tables get by a rename.

Commands depend on this rule, so a change needs a feature level.
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from raftlog.sql.text.classifier import SqlStatement

REPLACED: Final = "/*raftlog replaced*/"
"""Marks the drop of a table that a client's script replaces."""
REPLACED_LATER: Final = "/*raftlog replaced later*/"
"""Like `REPLACED`, and a later rename repairs the references, perhaps in another command."""


class Replacement(NamedTuple):
    """The positions of a `drop table`, and of the rename that gives the table's name to another table."""

    drop: int
    rename: int
    is_swap: bool
    """Whether the table was renamed before its drop. Its references have followed it, so the rename repairs none."""

    def marked(self, sql: str) -> str:
        """Return the text of the drop, with the comment that announces the rename to the nodes."""
        at = _after_verb(SqlStatement.of(sql))
        return f"{sql[:at]} {REPLACED if self.is_swap else REPLACED_LATER}{sql[at:]}"


def replacements(statements: Iterable[tuple[int, SqlStatement]]) -> Iterator[Replacement]:
    """Yield the replacements among statements, which come with their positions, and are assumed to succeed."""
    holders = dict[str, int]()  # the last table of each name, identified by the position of its first mention
    drops, successors = dict[int, tuple[int, str]](), dict[int, tuple[int, str]]()
    free_names = set[str]()
    for at, statement in statements:
        if not (statement.changes_schema and (name := statement.table)):
            continue
        if name in free_names:
            if statement.verb == "create":
                free_names.remove(name)
                del holders[name]
        elif statement.verb == "drop":
            drops[holders.setdefault(name, at)] = at, name
            free_names.add(name)
        elif new_name := statement.new_table_name:
            table = holders.setdefault(name, at)
            if holders.get(new_name, table) != table:
                successors[holders[new_name]] = at, new_name
            holders[new_name] = table
            free_names.add(name)
            free_names.discard(new_name)
    for table, (drop, name) in drops.items():
        if table in successors:
            rename, new_name = successors[table]
            yield Replacement(drop, rename, is_swap=rename < drop or new_name != name)


def mark_of(drop: SqlStatement) -> str:
    """Return the comment that `Replacement.marked` has added to a drop, or ""."""
    at = _after_verb(drop) + 1
    return next((mark for mark in (REPLACED, REPLACED_LATER) if drop.sql.startswith(mark, at)), "")


def _after_verb(statement: SqlStatement) -> int:
    return next(token for token in statement.tokens() if token.lastgroup == "word").end()
