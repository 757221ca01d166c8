"""`Schema`: what one connection knows about its tables, and the temporary triggers that depend on them."""

import json
import sqlite3
from collections import defaultdict
from collections.abc import Iterable
from contextlib import nullcontext, suppress
from itertools import pairwise
from typing import Final

from raftlog.past.levels import RELEASE_0_3, RELEASE_0_5
from raftlog.sql.connection import RuledConnection
from raftlog.sql.functions.deterministic_functions import DATE_FUNCTIONS
from raftlog.sql.text import sql_text
from raftlog.sql.text.classifier import SqlStatement
from raftlog.sql.text.sql_text import qualify_columns
from raftlog.sql.text.tokenizer import folded, unquoted
from raftlog.sql.text.write_effects import DEFINITIONS, KEYS, WriteEffects

_DEFINITIONS = (
    "select type, tbl_name, sql from sqlite_schema where type in ('table', 'index') and sql is not null"
)
_TRIGGERS_AND_CHILDREN = """
    select cast(json_group_array(json_array(lower(tbl_name), sql)) as blob) from sqlite_schema
    where name not glob 'raftlog_*' and (type = 'trigger' or type = 'table' and instr(lower(sql), 'references'))
"""
_HINT_WORDS = """
    select cast(group_concat(word) as blob) from (
        select column1 as word from (values ('replace'), ('delete'), ('references'), ('raftlog_changes_'))
    ) where exists (select 1 from sqlite_schema where instr(lower(sql), word))
"""
"""Selects those words of `Schema.note_definition` that the schema has."""
_HIDDEN_COLUMN = 1
"""Marks the columns of a virtual table that `*` omits, in `pragma table_xinfo`."""
_MAX_CACHED_TYPES = 1000
"""Max number of SELECT statements whose column types are cached."""


class Schema:
    """Answers questions about the schema, and keeps the cached answers up to date."""

    def __init__(self, connection: RuledConnection) -> None:
        self._connection: Final = connection
        self._rules: Final = connection.rules
        self._activity: Final = connection.activity
        self.has_deferred_keys = False
        self._triggers_and_children = b"[]"
        self._costly_tables = self._triggers_and_children, frozenset[str]()
        """The last result of `tables_with_reading_triggers`, with the definitions from which it was computed."""
        self.loads = 0
        """How often the main connection has reloaded its schema. A pooled reader has the count that it last saw."""
        self._cookie = 0
        """SQLite's counter of schema changes, as a pooled reader last saw it."""
        self._types: dict[str, list[str]] = {}
        self._has_table: dict[str, bool] = {}
        self._has_date_index = False
        """Whether any table has, or once had, an index or generated column with a date function."""
        self.may_replace_rows = self.may_observe_deletes = False
        """False only if no definition has the policy `replace`, and if none has `on delete` or records deletes.

        Both only spare work, and are never reset, because a change of the schema can be rolled back.
        """
        self._effects = b"[]", WriteEffects(b"[]", b"[]")

    def load(self) -> None:
        """Read the schema of a database that was just opened."""
        self.refresh()
        self._record_rowid_columns(self.table_names())
        self.note_definition(self._select_value(_HINT_WORDS).decode(errors="replace"))

    def note_definition(self, sql: str) -> None:
        """Update the hints for a definition that may enter the schema."""
        text = folded(sql)
        self.may_replace_rows |= "replace" in text
        self.may_observe_deletes |= "delete" in text and ("references" in text or "raftlog_changes_" in text)

    def write_effects(self) -> WriteEffects:
        """Return the `WriteEffects` of the present schema: the same object, until the schema changes."""
        if (definitions := self._select_value(DEFINITIONS)) != self._effects[0]:
            self._effects = definitions, WriteEffects(definitions, self._select_value(KEYS))
        return self._effects[1]

    def begin_reading(self, loads: int) -> None:
        """Begin the read transaction of a pooled reader, with the schema that the main connection has after `loads`."""
        run = self._connection.execute_own
        if self.loads != loads:
            # SQLite misses another connection's `analyze`. With other statistics, the reader could return rows in
            # another order than the commit does.
            self.loads = loads
            self._connection.execute_anew("pragma writable_schema = reset")
        run("begin")
        run("select 1 from sqlite_schema").fetchone()
        if (cookie := run("pragma schema_version").fetchone()[0]) != self._cookie:
            self._cookie = cookie
            self._types.clear()

    def has_table(self, name: str) -> bool:
        if name not in self._has_table:
            find = f"select exists (select 1 from sqlite_schema where name = '{name}')"
            self._has_table[name] = bool(self._connection.execute_own(find).fetchone()[0])
        return self._has_table[name]

    def has_table_now(self, name: str) -> bool:
        """Like `has_table`, but also see a table that the running command has just created or dropped."""
        if self._rules.changes_schema:
            self._has_table.pop(name, None)
        return self.has_table(name)

    def forget_types(self) -> None:
        self._types.clear()

    def column_types(self, select: str) -> list[str]:
        """Return the declared types of the columns of a SELECT or of a RETURNING clause."""
        if (
            self._rules.context.level >= RELEASE_0_3
            and (statement := self._connection.classifier().of(select)).has_returning
            and (returned := sql_text.returned_columns(statement.tokens()))
        ):
            return self._returned_types(*returned)
        normalised = sql_text.normalise(select)
        if normalised not in self._types:
            if len(self._types) >= _MAX_CACHED_TYPES:
                self._types.clear()
            with self._activity.watch.paused() if self._activity.watch else nullcontext():
                self._types[normalised] = self._view_types(sql_text.without_parameters(select))
        return self._types[normalised]

    def table_names(self) -> set[str]:
        names = self._connection.execute_own("select name from sqlite_schema where type = 'table'")
        return {name.lower() for (name,) in names}

    def table_and_view_names(self) -> set[str]:
        names = self._connection.execute_own("select name from sqlite_schema where type in ('table', 'view')")
        return {name.lower() for (name,) in names}

    def referenced_tables(self) -> set[str]:
        """Return the lower-case names of the tables that other tables reference by foreign key."""
        references = self._connection.execute_own(
            'select keys."table", child.name from sqlite_schema child, pragma_foreign_key_list(child.name) keys '
            "where child.type = 'table' order by 1"  # sorted, all is read before the rules apply again
        )
        return {parent.lower() for parent, child in references if parent.lower() != child.lower()}

    def tables_with_reading_triggers(self) -> frozenset[str]:
        """Return the tables and views whose writes may fire a trigger with a `from` clause. Thread-safe."""
        definitions, (known, tables) = self._triggers_and_children, self._costly_tables
        if definitions is not known:
            tables = _with_reading_triggers(json.loads(definitions.decode(errors="replace")))
            self._costly_tables = definitions, tables
        return tables

    def note_triggers(self) -> None:
        """Read the definitions on which `tables_with_reading_triggers` depends."""
        # The result is only a hint, so definitions that exceed the size of a value must not fail a command.
        with suppress(sqlite3.DataError):
            cursor = self._connection.execute_own(_TRIGGERS_AND_CHILDREN)
            self._rules.counts_steps = False  # the last command may have used up its steps
            try:
                (definitions,) = cursor.fetchone()
            finally:
                self._rules.counts_steps = True
            if definitions != self._triggers_and_children:
                self._triggers_and_children = definitions

    def reload(self) -> None:
        """Reload the schema if it may have changed, so that planner statistics match a restored replica's."""
        if self._rules.changes_schema:
            self._has_table.clear()
            self._connection.execute_anew("pragma writable_schema = reset")
            self.loads += 1

    def refresh(self) -> None:
        """Refresh what is cached about the schema: column types, shadow tables, and deferred foreign keys.

        Deferred keys are checked at commit, so if there are any, each command is committed at once.
        """
        self._types.clear()
        self._has_table.clear()
        (self.has_deferred_keys,) = self._connection.execute_own(
            "select exists (select 1 from sqlite_schema where sql like '%deferred%')"
        ).fetchone()
        self.note_triggers()
        tables = self._connection.execute_own("pragma table_list").fetchall()  # nothing before SQLite 3.37
        self._rules.shadow_tables = {name for _, name, kind, *_ in tables if kind == "shadow"}

    def after_change(self, sql: str) -> None:
        """Update the rowid columns and the date triggers after a statement changed tables or indexes."""
        self._record_rowid_columns(self._rules.changed_definitions)
        if self._has_date_index or self._connection.classifier().of(sql).calls(*DATE_FUNCTIONS):
            self.create_date_triggers(fails_on_remains=self._connection.agreed_level < RELEASE_0_5)

    def create_date_triggers(self, *, fails_on_remains: bool = False) -> None:
        """Create temporary triggers that reject rows whose index entries or generated columns use the current time.

        SQLite does this for its built-in date functions, but cannot for raftlog's replacements.

        Args:
            fails_on_remains: fail if a table with such triggers was dropped or renamed, as earlier levels do.
        """
        self._drop_date_triggers(fails_on_remains)
        # Collect the date function calls in each table's indexes and generated columns.
        checks = defaultdict[str, list[tuple[str, str]]](list)
        if self._connection.same_on_all_builds:
            for kind, table, sql in self._connection.execute_own(_DEFINITIONS).fetchall():
                code = sql_text.generated_expressions(sql) if kind == "table" else "(" + sql.partition("(")[2]
                for call in sql_text.calls(code, DATE_FUNCTIONS):
                    checks[table].append(call)
        # Repeat each call on the new row through `raftlog_index`, which rejects "now".
        for table, calls in checks.items():
            self._has_date_index = True
            columns = {
                name.lower()
                for _, name, *_ in self._connection.execute_own(
                    f"pragma table_xinfo({sql_text.quoted(table)})"
                )
            }
            body = " ".join(
                "select "
                f"raftlog_index({', '.join(filter(None, (repr(name), qualify_columns(arguments, columns, 'new'))))});"
                for name, arguments in calls
            )
            for event in ("insert", "update"):
                name = sql_text.quoted(f"{event} {table}")
                self._connection.execute_own(
                    f"create temp trigger {name} before {event} on main.{sql_text.quoted(table)} begin {body} end"
                )

    def _select_value(self, select: str) -> bytes:
        """Run a query of one blob. Its steps do not count, because only some replicas may need to run it."""
        cursor = self._connection.execute_own(select)
        self._rules.counts_steps = False
        try:
            return cursor.fetchall()[0][0] or b""
        finally:
            self._rules.counts_steps = True

    def _drop_date_triggers(self, fails_on_remains: bool) -> None:
        run, triggers = self._connection.execute_own, "from sqlite_temp_schema where type = 'trigger'"
        for (name,) in run(f"select name {triggers}").fetchall():
            run(f"drop trigger {'' if fails_on_remains else 'if exists '}temp.{sql_text.quoted(name)}")
        # Users' statements cannot see the temporary schema, so SQLite has left the rows of a dropped or renamed
        # table's triggers there.
        if run(f"select 1 {triggers}").fetchall():
            self._connection.execute_anew("pragma writable_schema = on")
            try:
                run(f"delete {triggers}")
            finally:
                self._connection.execute_anew("pragma writable_schema = off")

    def _record_rowid_columns(self, tables: Iterable[str]) -> None:
        """Add the integer primary keys of these tables to the known rowid columns."""
        for table in tables:
            for _, name, kind, _, _, key in self._connection.execute_own(
                f"pragma table_info({sql_text.quoted(table)})"
            ).fetchall():
                if key and kind.lower() == "integer":
                    self._rules.id_columns.add(name.lower())

    def _returned_types(self, table: str, items: list[str]) -> list[str]:
        """Return the declared types of a RETURNING clause's items. Uncached, so all replicas count the same steps."""
        columns = self._connection.execute_anew(f"pragma table_xinfo({sql_text.quoted(table)})").fetchall()
        declared = {name.lower(): kind for _, name, kind, *_, hidden in columns if hidden != _HIDDEN_COLUMN}
        types = list[str]()
        for item in items:
            types += declared.values() if item == "*" else [declared.get(item, "")]
        return types

    def _view_types(self, select: str) -> list[str]:
        """Return the declared column types of a SELECT through a temporary view, as `sqlite3` hides them."""
        try:
            self._connection.execute_own(f"create temp view raftlog_view as {select}")
        except sqlite3.Error, sqlite3.Warning:
            return []
        try:
            cursor = self._connection.execute_own(
                "select type from pragma_table_info('raftlog_view', 'temp')"
            )
            self._rules.counts_steps = False  # to the last row
            return [kind for (kind,) in cursor]
        finally:
            self._connection.execute_own("drop view temp.raftlog_view")  # after which steps count again


def _with_reading_triggers(definitions: Iterable[tuple[str, str]]) -> frozenset[str]:
    """Return the tables that lead to a trigger with a `from` clause, also through triggers and foreign key actions."""
    statements = [(table, SqlStatement(sql)) for table, sql in definitions]
    triggers = [(table, statement) for table, statement in statements if statement.words[1] == "trigger"]
    waiting = [table for table, trigger in triggers if trigger.has_from_clause]
    found = set[str]()
    while waiting:
        if (written := waiting.pop()) in found:
            continue
        found.add(written)
        waiting += [table for table, trigger in triggers if trigger.mentions(written)]
        for table, statement in statements:
            if table == written and statement.contains("cascade", "set null", "set default"):
                pairs = pairwise(statement.tokens())
                waiting += [folded(unquoted(name)) for word, name in pairs if folded(word[0]) == "references"]
    return frozenset(found)
