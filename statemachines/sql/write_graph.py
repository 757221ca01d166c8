"""`WriteGraph`: the tables that a write can reach through triggers and foreign key actions.

Triggers that record changes have four blind spots, and the graph finds the tables that each can affect. The graph may
name too many tables, but never too few.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

import msgspec

from raftlog import Database
from raftlog.past.levels import RELEASE_0_5, RELEASE_0_6

_SCHEMA = """
    select cast(json_group_array(json_array(kind, name, detail)) as blob) from (
        select 'trigger' as kind, tbl_name as name, sql as detail from sqlite_schema
        where type = 'trigger' and name not like 'raftlog~_changes~_%' escape '~'
        union all
        select 'table', name, sql from sqlite_schema where type = 'table' and sql like '%conflict%replace%'
        union all
        select 'action', reference."table", child.name
        from sqlite_schema child, pragma_foreign_key_list(child.name) reference
        where child.type = 'table' and child.sql like '%references%' and not (
            reference.on_delete in ('NO ACTION', 'RESTRICT') and reference.on_update in ('NO ACTION', 'RESTRICT')
        )
    )
"""


class BlindSpots(NamedTuple):
    """The reasons for which a table's recording triggers cannot rely on `old` and `new`."""

    is_reentrant: bool = False
    """Whether a row's foreign key actions, which run before its `after` triggers, can write its table."""
    has_stale_old: bool = False
    """Whether a `before update` or `before delete` trigger can write its own table."""


def is_capture_exact(db: Database) -> bool:
    """Return whether the blind spots are covered in the current command or migration."""
    return db.agreed_level >= RELEASE_0_5


class WriteGraph:
    """The triggers and foreign key actions of a schema. All names are in lower case."""

    def __init__(self, db: Database) -> None:
        self._actions = defaultdict[str, set[str]](set)
        self._triggers = defaultdict[str, set[str]](set)
        self._replaces = defaultdict[str, set[str]](set)
        self._before_triggers = defaultdict[str, set[str]](set)
        self._failing = set[str]()
        self._writing_early = set[str]()
        # A restarted node reads the schema when its peers do not, so the read must not count as the command's steps.
        ((schema,),) = db.execute_internal(_SCHEMA).fetchall()
        for kind, name, detail in msgspec.json.decode(schema.decode(errors="replace")):
            table = name.lower()
            if kind == "action":
                self._actions[table].add(detail.lower())
                continue
            if kind == "table":
                self._writing_early.add(table)
                continue
            trigger = db.classify(detail, level=RELEASE_0_5)
            words = [trigger.unquoted(token).lower() for token in trigger.tokens()]
            self._triggers[table].update(_written(words))
            # The timing follows `create trigger NAME`. Search only the body, because `update` is also an event.
            if words[3] != "after" and (written := set(_written(words[words.index("begin") - 2 :]))):
                self._writing_early.add(table)
                if "insert" not in words[3:5]:
                    self._before_triggers[table].update(written)
            self._replaces[table].update(target.lower() for _, target in trigger.replaced_tables())
            if trigger.contains("fail"):
                self._failing.add(table)

    def blind_spots(self, table: str, level: int) -> BlindSpots:
        """Return the blind spots of a table that its recording triggers cover at a feature level."""
        written_early = _closure(self._before_triggers.get(table, ()), self._actions, self._triggers)
        return BlindSpots(
            is_reentrant=table in self._reached_by_actions(table),
            has_stale_old=level >= RELEASE_0_6 and table in written_early,
        )

    def interruptible(self, table: str) -> set[str]:
        """Return the tables in which a write to `table` can change a row, and `raise(fail)` then skip its triggers."""
        return {name for name in self.reached(table) if self._failing & self._reached_by_actions(name)}

    def reached(self, table: str) -> set[str]:
        """Return `table`, and the tables that a write to `table` can change."""
        return _closure([table], self._actions, self._triggers)

    def reached_by_triggers(self, table: str) -> set[str]:
        """Return `table`, and the tables whose writes inherit its `or replace`, which foreign key actions do not."""
        return _closure([table], self._triggers)

    def has_writing_triggers(self, table: str) -> bool:
        return bool(self._triggers.get(table))

    def writes_early(self, table: str) -> bool:
        """Return whether a trigger or `on conflict replace` can change rows before a statement's first own row."""
        return table in self._writing_early

    def replaced_indirectly(self, table: str | None = None) -> set[str]:
        """Return the tables whose writes can inherit a trigger's `or replace`, after a write to `table` or to any."""
        fired = self._replaces if table is None else _closure([table], self._actions, self._triggers)
        replaced = _successors(fired, self._replaces)
        return _closure(_successors(replaced, self._triggers), self._triggers)

    def _reached_by_actions(self, table: str) -> set[str]:
        return _closure(self._actions.get(table, ()), self._actions, self._triggers)


def _written(words: list[str]) -> Iterator[str]:
    """Yield the words of a trigger that stand where a statement names the table that it writes."""
    for at, word in enumerate(words[3:], 3):
        if (
            words[at - 1] in ("into", "update")
            or words[at - 2 : at] == ["delete", "from"]
            or words[at - 3 : at - 1] == ["update", "or"]
            or words[at - 2 : at] == ["main", "."]
        ):
            yield word


def _successors(tables: Iterable[str], *edges: Mapping[str, set[str]]) -> set[str]:
    return {target for table in tables for targets in edges for target in targets.get(table, ())}


def _closure(tables: Iterable[str], *edges: Mapping[str, set[str]]) -> set[str]:
    reached, new = set[str](), set(tables)
    while new:
        reached |= new
        new = _successors(new, *edges) - reached
    return reached
