"""`WriteEffects`: the writes that a statement can cause through triggers and foreign key actions.

The answers may name too many tables and triggers, but never too few. Commands depend on them, so a change needs a
feature level. All names are folded.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Final, NamedTuple

import msgspec

from raftlog.sql.text.classifier import SqlStatement
from raftlog.sql.text.tokenizer import folded, tokens

DEFINITIONS: Final = """
    select cast(json_group_array(json_array(type, name, tbl_name, iif(is_own, '', sql))) as blob) from (
        select *, name glob 'raftlog_changes_*' as is_own from sqlite_schema where type in ('table', 'trigger')
    )
"""
"""Selects all that `WriteEffects` depends on, as one value. raftlog's own triggers write only raftlog's tables."""
KEYS: Final = """
    select cast(json_group_array(json_array(k."table", t.name, k.on_delete, k.on_update)) as blob)
    from sqlite_schema t, pragma_foreign_key_list(t.name) k where t.type = 'table'
"""
_STEP_VERBS = ("select", "values", "with", "insert", "replace", "update", "delete")


class Write(NamedTuple):
    """One kind of change to a table or view."""

    table: str
    verb: str
    """`insert`, `update` or `delete`."""
    policy: str = ""
    """The conflict policy, as in `or replace`, which overrides those of the table and of its triggers' statements."""


class Trigger(NamedTuple):
    name: str
    event: str
    steps: tuple[Write, ...]


class Reach(NamedTuple):
    """The tables and triggers that SQL writes can affect, also indirectly."""

    replaced: set[str]
    """The tables from which the policy `replace` can remove rows."""
    deleted: set[str]
    """The tables from which `delete` or a cascade can remove rows."""
    triggers: set[Trigger]


class WriteEffects:
    """The triggers, foreign key actions and conflict policies of one schema."""

    def __init__(self, definitions: bytes, keys: bytes) -> None:
        """Parse the results of the queries `DEFINITIONS` and `KEYS`."""
        self.recorded_tables: Final = set[str]()
        """The tables whose changes are recorded for subscribers or links."""
        self.acting_parents: Final = set[str]()
        """The tables to which a key with an `on delete` clause refers, other than `no action`."""
        self.has_triggers = False
        self._tables: Final = set[str]()
        self._replacing_tables: Final = set[str]()
        self._triggers: Final = defaultdict[tuple[str, str], list[Trigger]](list)
        self._actions: Final = defaultdict[tuple[str, str], list[Write]](list)
        for kind, name, table, sql in _rows(definitions):
            if kind == "table":
                self._tables.add(folded(table))
                if SqlStatement(sql).contains("on conflict replace"):
                    self._replacing_tables.add(folded(table))
            elif sql:
                trigger, self.has_triggers = _parse_trigger(name, sql), True
                self._triggers[folded(table), trigger.event].append(trigger)
            else:
                self.recorded_tables.add(folded(table))
        for parent, child, on_delete, on_update in _rows(keys):
            if on_delete != "NO ACTION":
                self.acting_parents.add(folded(parent))
            for event, action in ("delete", on_delete), ("update", on_update):
                if (event, action) == ("delete", "CASCADE"):
                    self._actions[folded(parent), event].append(Write(folded(child), "delete"))
                elif action not in ("NO ACTION", "RESTRICT"):
                    self._actions[folded(parent), event].append(Write(folded(child), "update", "abort"))

    def reach(
        self, writes: Iterable[Write], *, replacing_runs_actions: bool, is_recursive: bool = False
    ) -> Reach:
        """Return what the writes can cause. `is_recursive` is the pragma by which replaced rows fire triggers."""
        reach, seen, pending = Reach(set(), set(), set()), set[Write](), list(writes)
        while pending:
            if (write := pending.pop()) in seen:
                continue
            seen.add(write)
            table, verb, policy = write
            if verb == "delete":
                reach.deleted.add(table)
            elif table in self._tables and (
                policy == "replace" if policy else table in self._replacing_tables
            ):
                reach.replaced.add(table)
                pending += self._actions[table, "delete"] if replacing_runs_actions else ()
                pending += [Write(table, "delete", "replace")] if is_recursive else ()
            pending += self._actions[table, verb]
            for trigger in self._triggers[table, verb]:
                reach.triggers.add(trigger)
                pending += (
                    step._replace(policy=policy) if policy and step.verb != "delete" else step
                    for step in trigger.steps
                )
        return reach

    def delete_triggers(self, table: str) -> list[Trigger]:
        return self._triggers[table, "delete"]

    def may_recurse(self, trigger: Trigger, *, replacing_runs_actions: bool) -> bool:
        """Return whether a trigger's statements can fire the trigger again, under any conflict policy."""
        steps = [*trigger.steps, *(step._replace(policy="replace") for step in trigger.steps)]
        return trigger in self.reach(steps, replacing_runs_actions=replacing_runs_actions).triggers


def writes_of(statement: SqlStatement) -> tuple[Write, ...]:
    """Return the direct writes of a statement."""
    if not statement.changes_rows:
        return ()
    verb = "insert" if statement.main_verb == "replace" else statement.main_verb
    write = Write(statement.table, verb, statement.conflict_policy)
    return (write, Write(write.table, "update", "abort")) if statement.contains("do update") else (write,)


def body_start(trigger: str) -> int:
    """Return the offset of the `begin` in a trigger's definition. A column may have that name too."""
    return next(
        token.start()
        for token, after in pairwise(tokens(trigger))
        if folded(token[0]) == "begin" and folded(after[0]) in _STEP_VERBS
    )


def _parse_trigger(name: str, sql: str) -> Trigger:
    words = (folded(token[0]) for token in tokens(sql))
    event = next(word for word in words if word in ("insert", "update", "delete"))
    steps = SqlStatement.split(sql[body_start(sql) + len("begin") :])
    return Trigger(name, event, tuple(write for step in steps for write in writes_of(SqlStatement(step))))


def _rows(array: bytes) -> Iterator[list[str]]:
    yield from msgspec.json.decode(array.decode(errors="replace"))
