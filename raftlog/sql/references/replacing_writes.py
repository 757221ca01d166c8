"""`ReplacingWrites`: limits what follows when the conflict policy `replace` removes a row.

With SQLite's defaults, such a row goes quietly. Two of raftlog's settings would change that:

- Foreign keys are on, so the row's `on delete` actions would run. Unless the program has turned foreign keys on itself,
  the keys have `no action` for the statement: the referring rows stay, or the statement violates their key.
- The triggers that record a table's changes see the row only with `recursive_triggers`, which would also fire the
  user's delete triggers, and let triggers fire themselves. So these get conditions that undo the pragma for them.

No pragma can do either, so the definitions are changed in `sqlite_schema` while the statement runs.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import pairwise
from typing import Final, NamedTuple

from raftlog.core.versions import GUARDS_SQL_ROWS
from raftlog.sql.connection import RuledConnection
from raftlog.sql.errors import NoValue
from raftlog.sql.references.foreign_keys import ForeignKeys
from raftlog.sql.references.hidden_keys import redefined, without_delete_actions
from raftlog.sql.schema import Schema
from raftlog.sql.text.classifier import SqlStatement
from raftlog.sql.text.tokenizer import folded, tokens
from raftlog.sql.text.write_effects import Write, WriteEffects, body_start, writes_of

_MAX_CACHED_PLANS = 1000


class ReplacePlan(NamedTuple):
    """How a statement that may replace rows must run."""

    parents: frozenset[str]
    """The tables whose referring keys lose their `on delete` actions."""
    needs_recursive_triggers: bool
    silenced: frozenset[str]
    """The delete triggers that only a replaced row could fire."""
    recursing: frozenset[str]
    """The triggers that must not fire while they are running."""

    @property
    def redefines(self) -> bool:
        return bool(self.parents or self.silenced or self.recursing)


class ReplacingWrites:
    """Plans and prepares the statements of one connection that may replace rows, from feature level 12 on."""

    def __init__(self, connection: RuledConnection, schema: Schema, foreign_keys: ForeignKeys) -> None:
        self._connection: Final = connection
        self._schema: Final = schema
        self._foreign_keys: Final = foreign_keys
        self._effects: WriteEffects | None = None
        self._plans: Final = dict[tuple[tuple[Write, ...], bool, bool, bool], ReplacePlan | None]()
        self._running: Final = _RunningTriggers()

    def on_connect(self) -> None:
        for action in ("is_running", "enter", "leave"):
            self._connection.raw.create_function(
                f"raftlog_trigger_{action}", 1, partial(self._running.call, action)
            )

    def plan(self, sql: str, *, has_recursive_triggers: bool) -> ReplacePlan | None:
        """Return the plan for a statement of a command, or None if the statement can run as it is.

        Raises:
            sqlite3.OperationalError: recording the statement's changes would change its effect.
        """
        schema = self._schema
        if not (schema.may_observe_deletes and isinstance(sql, str)):
            return None
        statement = SqlStatement.of(sql)
        if not (statement.replaces_rows or (schema.may_replace_rows and statement.changes_rows)):
            return None
        if self._connection.agreed_level < GUARDS_SQL_ROWS or self._connection.rules.is_query:
            return None
        if (effects := schema.write_effects()) is not self._effects or len(self._plans) > _MAX_CACHED_PLANS:
            self._effects = effects
            self._plans.clear()
        keys = self._foreign_keys
        key = writes_of(statement), keys.are_enforced, keys.are_requested, has_recursive_triggers
        if key not in self._plans:
            self._plans[key] = _plan(effects, *key)
        return self._plans[key]

    @contextmanager
    def following(self, plan: ReplacePlan) -> Iterator[None]:
        """Change the definitions in the block as a plan requires. No cursor may be active when the block ends."""
        connection = self._connection
        select = "select type, name, sql from sqlite_schema where type in ('table', 'trigger') order by 1, 2"
        changes = dict[tuple[str, str], tuple[str, str]]()
        for kind, name, sql in connection.execute_own(connection.uncached(select)).fetchall():
            changed = sql
            if kind == "table":
                changed = without_delete_actions(sql, plan.parents)
            elif name in plan.silenced:
                changed = f"{sql[: _header_end(sql)]} begin select 0; end"
            elif name in plan.recursing:
                changed = _without_recursion(sql, len(changes))
            if changed != sql:
                changes[kind, name] = sql, changed
        self._running.numbers = set()
        self._foreign_keys.kept_parents |= plan.parents
        try:
            with redefined(connection, changes):
                yield
        except sqlite3.IntegrityError as error:
            self._foreign_keys.add_advice(error, plan.parents)
            raise
        finally:
            self._running.numbers = None


class _RunningTriggers:
    """Implements the SQL functions of `_without_recursion`, which fail outside a statement that has a plan."""

    def __init__(self) -> None:
        self.numbers: set[int] | None = None

    def call(self, action: str, number: int) -> bool | None:
        if self.numbers is None:
            raise NoValue("only raftlog may call this function")
        if action == "is_running":
            return number in self.numbers
        (self.numbers.add if action == "enter" else self.numbers.discard)(number)
        return None


def _plan(
    effects: WriteEffects,
    writes: tuple[Write, ...],
    are_enforced: bool,
    are_requested: bool,
    is_recursive: bool,
) -> ReplacePlan | None:
    runs_actions = are_enforced and are_requested
    reach = effects.reach(writes, replacing_runs_actions=runs_actions, is_recursive=is_recursive)
    parents = frozenset(reach.replaced & effects.acting_parents if are_enforced and not are_requested else ())
    if is_recursive or not (recorded := reach.replaced & effects.recorded_tables):
        return ReplacePlan(parents, False, frozenset(), frozenset()) if parents else None
    silenced = set[str]()
    for table in sorted(reach.replaced):
        names = {trigger.name for trigger in effects.delete_triggers(table)}
        if names and table in reach.deleted:
            raise sqlite3.OperationalError(
                f"{min(recorded)} is followed, and this statement can both replace and delete rows of {table}, so the "
                f"trigger {min(names)} would also fire for replaced rows: write `on conflict do update` instead of "
                "`replace`, or accept that with a driver's `pragma recursive_triggers = on`"
            )
        silenced |= names
    recursing = frozenset(
        trigger.name
        for trigger in reach.triggers
        if effects.may_recurse(trigger, replacing_runs_actions=runs_actions)
    )
    return ReplacePlan(parents, True, frozenset(silenced), recursing)


def _header_end(trigger: str) -> int:
    """Return the offset of a trigger's `when` clause, or else of its body."""
    begin = body_start(trigger)
    return next((token.start() for token in tokens(trigger[:begin]) if folded(token[0]) == "when"), begin)


def _with_condition(trigger: str, condition: str) -> str:
    """Return the definition of a trigger that evaluates its own `when` clause only if `condition` is true."""
    end, begin = _header_end(trigger), body_start(trigger)
    own_condition = trigger[end + len("when") : begin] or "1"
    return f"{trigger[:end]} when case when {condition} then ({own_condition}) end {trigger[begin:]}"


def _without_recursion(trigger: str, number: int) -> str:
    """Return the definition of a trigger that does not fire while it is running, as without `recursive_triggers`."""
    leave, parts = f"raftlog_trigger_leave({number})", list(tokens(trigger))
    text = f"{trigger[: parts[-1].start()]} select {leave}; end"
    # `raise(ignore)` skips the trigger's remaining statements. Every other `raise` ends the whole statement.
    for (first, _), (action, last) in reversed(list(zip(pairwise(parts), pairwise(parts[2:]), strict=False))):
        if (folded(first[0]), folded(action[0]), last[0]) == ("raise", "ignore", ")"):
            text = f"{text[: first.start()]} case when {leave} is null then raise(ignore) end {text[last.end() :]}"
    body = body_start(text) + len("begin")
    text = f"{text[:body]} select raftlog_trigger_enter({number}); {text[body:]}"
    return _with_condition(text, f"not raftlog_trigger_is_running({number})")
