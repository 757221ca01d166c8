"""`SqlScript`: splits an SQL script into atomic commands, and drops statements that have no effect here.

Clients use it to send a dump or script, and `Database.script` uses it for a script that arrives as one command.
`readable` rewrites the literals in dumps of recent SQLite versions so that older versions can parse them.
"""

import re
from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from raftlog.sql.text import tokenizer
from raftlog.sql.text.classifier import SqlStatement
from raftlog.sql.text.replacements import Replacement, replacements
from raftlog.sql.text.sql_text import quoted

_NEWER_LITERAL = re.compile(
    r"""
    unistr\('(?P<escaped>(?:[^'\\]|''|\\u(?!d[89a-f])[0-9a-f]{4}|\\\\)*+)'\)
    | (?<=[(,])(?P<minus>-?)Inf(?=[,)])
    | '(?:[^']|'')*+' | "(?:[^"]|"")*+"
    """,
    re.IGNORECASE | re.VERBOSE,
)
_ESCAPE = re.compile(r"\\(?:u([0-9a-f]{4})|\\)", re.IGNORECASE)

_OFF_VALUES = frozenset(("off", "0", "false", "no"))
_IGNORED_PRAGMAS = frozenset(
    ("analysis_limit", "application_id", "auto_vacuum", "automatic_index", "busy_timeout", "cache_size", "cache_spill",
     "cell_size_check", "checkpoint_fullfsync", "count_changes", "default_cache_size", "encoding", "fullfsync",
     "incremental_vacuum", "journal_mode", "journal_size_limit", "legacy_file_format", "locking_mode", "max_page_count",
     "mmap_size", "optimize", "page_size", "secure_delete", "shrink_memory", "soft_heap_limit", "synchronous",
     "temp_store", "temp_store_directory", "threads", "user_version", "wal_autocheckpoint", "wal_checkpoint")
)  # fmt: skip
"""Pragmas that scripts skip: they tune files and processes without changing results, or `SqlMachine` manages them."""
_ALWAYS_OFF = ("ignore_check_constraints", "legacy_alter_table", "recursive_triggers")
_MAKE_SEQUENCE_TABLE = (
    "create table raftlog_ids (id integer primary key autoincrement)",
    "drop table raftlog_ids",
)


class ScriptStep(NamedTuple):
    """A statement of a script."""

    number: int
    """The position in the script, counted from 1."""
    text: str


def readable(statement: str) -> str:
    """Rewrite an INSERT for older SQLite versions: `unistr(...)` becomes a plain string, and `Inf` becomes `9e999`."""
    if statement[:6].lower() != "insert" or ("unistr(" not in statement and "Inf" not in statement):
        return statement
    return _NEWER_LITERAL.sub(_portable_literal, statement)


class SqlScript:
    """Splits a script into atomic commands, in the script's order.

    A transaction becomes one command. So does everything from `pragma foreign_keys = off` to `= on`, because
    foreign keys must hold between commands. Statements that the script rolls back are dropped.

    Example:
        script = SqlScript()
        for statement in SqlScript.statements(dump):
            if steps := script.add(statement):
                print([step.text for step in steps])  # one command
        if not script.waiting:
            print([step.text for step in script.rest()])
    """

    def __init__(
        self,
        *,
        whole: bool = False,
        before: int = 0,
        pragmas: Collection[str] = (),
        classifier: type[SqlStatement] = SqlStatement,
        foreign_keys: str = "",
    ) -> None:
        """Start an empty script.

        Args:
            whole: treat the entire script as one command.
            before: the number of statements that precede this script, for numbering.
            pragmas: pragmas to keep although scripts skip them by default, such as `user_version`.
            classifier: the rules by which statements are classified.
            foreign_keys: `on` or `off`, if an earlier script has set `pragma foreign_keys`.
        """
        self._key_modes = [(-1, foreign_keys)]
        """The number and value of each `pragma foreign_keys` that has taken effect."""
        self._classifier = classifier
        self._pragmas = pragmas
        self._whole = whole
        self._number = before
        self._steps: list[ScriptStep] = []
        self._savepoints: list[tuple[str, int]] = []
        """The open savepoints, each with the number of steps before it. `begin` is the first, with an empty name."""
        self._keys_are_off = False
        self._has_sequence = False
        self._keys_off_step: ScriptStep | None = None
        """The pragma that switched foreign keys off for some of the pending steps."""
        self.settings: list[str] = []
        """Statements that were skipped because they only change a setting that has no effect here."""
        self.undone = 0
        """The number of statements that the script has rolled back."""
        self._ended = False
        """Whether the last statement ended a transaction."""

    @property
    def waiting(self) -> int:
        """The number of statements that wait for the end of their transaction."""
        return len(self._steps) if self._savepoints else 0

    @property
    def is_open(self) -> bool:
        """Whether statements wait for the end of a transaction, or for foreign keys to be on."""
        return bool(self._savepoints) or (self._keys_are_off and not self._ended)

    statements = staticmethod(tokenizer.statements)
    spans = staticmethod(tokenizer.spans)
    readable = staticmethod(readable)

    @staticmethod
    def words(statement: str) -> list[str]:
        """Return the first tokens of a statement, in lower case and without quotes."""
        return list(SqlStatement.of(statement).words)

    @staticmethod
    def pragma(statement: str) -> tuple[str, str]:
        """Return the name and value in `pragma main.name = value`. Missing parts, or both for a non-pragma, are ""."""
        return SqlStatement.of(statement).pragma

    @staticmethod
    def rebuilds(statements: Iterable[str]) -> bool:
        """Return whether a script drops and recreates a table outside a transaction, and so must run as one command."""
        script = SqlScript()
        commands = [script.add(statement) for statement in statements]
        return foreign_key_pragmas(steps[0].text for steps in commands if len(steps) == 1).off

    @staticmethod
    def replacements(statements: Sequence[str]) -> list[Replacement]:
        """Return the indexes of each `drop table` and of the rename that replaces the table, unless rolled back."""
        if not any(SqlStatement.of(statement).new_table_name for statement in statements):
            return []
        script = SqlScript(whole=True)
        for statement in statements:
            script.add(statement)
        return list(replacements((number - 1, SqlStatement.of(text)) for number, text in script.rest()))

    def add(self, statement: str, *, with_next: bool = False) -> list[ScriptStep]:
        """Add the next statement. Return the steps of a command if one is now complete, otherwise an empty list.

        `with_next` puts the statement into the same command as the next statement.
        """
        self._number += 1
        begun = bool(self._savepoints)
        self._add_step(ScriptStep(self._number, readable(statement)))
        self._ended = begun and not self._savepoints
        return [] if self._savepoints or self._keys_are_off or self._whole or with_next else self.rest()

    def foreign_keys_at(self, number: int) -> str:
        """Return `on` or `off` as `pragma foreign_keys` was last set before statement `number`, or ""."""
        return self._key_modes[bisect_left(self._key_modes, (number, "")) - 1][1]

    def merge_remaining(self, steps: Iterable[tuple[int, str]]) -> None:
        """Requeue `steps`, and treat them and the rest of the script as one command.

        Use this when a command was rejected because it refers to rows that later statements may insert. Add the
        remaining statements, and then get the merged command from `rest`.
        """
        self._steps = [ScriptStep(*step) for step in steps]
        self._whole = True

    def rest(self) -> list[ScriptStep]:
        """Remove and return the pending steps. At the end of a script, first check that none are `waiting`."""
        steps, self._steps = self._steps, []
        keys, self._keys_off_step = self._keys_off_step, self._keys_off_step if self._keys_are_off else None
        return [keys, *steps] if keys and steps else steps

    def _add_step(self, step: ScriptStep) -> None:
        """Interpret transaction control and pragmas, rewrite dump-specific statements, and queue all others."""
        statement = self._classifier.of(step.text)
        match statement.words:
            case ["begin", *_] if not self._savepoints:
                self._savepoints.append(("", len(self._steps)))
            case ["savepoint", name, *_]:
                self._savepoints.append((name, len(self._steps)))
            case ["commit" | "end", *_] if self._savepoints:
                self._savepoints.clear()
            case ["release", *_, name] if (at := self._savepoint_index(name)) is not None:
                del self._savepoints[at:]
            case ["rollback", *_, "to", name] | ["rollback", *_, "to", "savepoint", name] if (
                at := self._savepoint_index(name)
            ) is not None:
                del self._savepoints[at + 1 :]
                self._drop_steps_after(self._savepoints[at][1])
            case ["rollback"] | ["rollback", "transaction"] if self._savepoints:
                self._drop_steps_after(self._savepoints[0][1])
                self._savepoints.clear()
            case ["pragma", *_]:
                self._follow_pragma(step, *statement.pragma)
            case ["vacuum", *_]:
                self.settings.append(step.text)
            case ["insert", "into", "sqlite_stat4", *_]:
                pass  # planner samples, which not every SQLite build accepts
            case ["create", "table", *_] if statement.table == "sqlite_sequence":
                self._make_sequence_table(step)
            case ["create", "table", *_] if statement.table.startswith("sqlite_stat"):
                self._steps.append(step._replace(text="analyze sqlite_schema"))
            case ["delete", "from", "sqlite_sequence", *_]:
                self._make_sequence_table(step)
                self._steps.append(step)
            case _:
                self._steps.append(step)

    def _follow_pragma(self, step: ScriptStep, name: str, value: str) -> None:
        if name == "foreign_keys" and value:
            # SQLite ignores the pragma within a transaction, but its foreign keys are off unless they were turned on.
            mode = key_mode(value)
            if not self._savepoints or (mode == "off" and not self.foreign_keys_at(step.number)):
                self._key_modes.append((step.number, mode))
        if name == "foreign_keys" and value in _OFF_VALUES:
            self._keys_off_step = self._keys_off_step or step
            self._keys_are_off = True
        elif name == "foreign_keys" and value:
            self._keys_are_off &= bool(self._savepoints)  # the pragma has no effect within a transaction
        elif name in self._pragmas:
            self._steps.append(step)
        elif name in _IGNORED_PRAGMAS or (name in _ALWAYS_OFF and value in _OFF_VALUES):
            self.settings.append(step.text)
        elif name != "writable_schema" and (name != "defer_foreign_keys" or self.is_open or self._whole):
            self._steps.append(step)  # deferring them has no effect outside a transaction

    def _make_sequence_table(self, step: ScriptStep) -> None:
        """Create `sqlite_sequence`, which dumps write to, by creating and dropping an AUTOINCREMENT table."""
        if not self._has_sequence:
            self._steps += [step._replace(text=text) for text in _MAKE_SEQUENCE_TABLE]
            self._has_sequence = True

    def _savepoint_index(self, name: str) -> int | None:
        places = [at for at, (savepoint, _) in enumerate(self._savepoints) if savepoint == name]
        return places[-1] if places else None

    def _drop_steps_after(self, steps: int) -> None:
        self.undone += len(self._steps) - steps
        del self._steps[steps:]


def _portable_literal(match: re.Match[str]) -> str:
    if match["minus"] is not None:
        return f"{match['minus']}9e999"
    if match["escaped"] is None:
        return match[0]
    escaped = match["escaped"].replace("''", "'")
    text = _ESCAPE.sub(lambda escape: chr(int(escape[1], 16)) if escape[1] else "\\", escaped)
    return f"cast(x'{text.encode().hex()}' as text)" if "\0" in text else quoted(text, "'")


def key_mode(value: str) -> str:
    """Return `on` or `off` for a value of `pragma foreign_keys`."""
    return "off" if value in _OFF_VALUES else "on"


def key_modes(statements: Iterable[SqlStatement]) -> Iterator[str]:
    """Yield for each statement `on` or `off`, as `pragma foreign_keys` was last set before it, or ""."""
    mode = ""
    for statement in statements:
        yield mode
        name, value = statement.pragma
        if name == "foreign_keys" and value:
            mode = key_mode(value)


class ForeignKeyPragmas(NamedTuple):
    """How the statements of one command need foreign keys to be handled."""

    off: bool = False
    """Whether the statements switch foreign keys off, or rebuild a table, whose drop must not cascade."""
    deferred: bool = False
    dropped: frozenset[str] = frozenset()
    """The dropped tables, in lower case, by their names before any rename."""


def foreign_key_pragmas(
    statements: Iterable[str], classifier: type[SqlStatement] = SqlStatement
) -> ForeignKeyPragmas:
    """Scan the statements of one command for foreign key pragmas, dropped tables and table rebuilds."""
    off, deferred, dropped, renamed = False, False, set[str](), dict[str, str]()
    for statement in map(classifier.of, statements):
        match statement.words:
            case ["pragma", *_]:
                name, value = statement.pragma
                off |= name == "foreign_keys" and value in _OFF_VALUES
                deferred |= name == "defer_foreign_keys" and value not in ("", *_OFF_VALUES)
            case ["drop", "table", *_]:
                name = statement.table.lower()
                dropped.add(renamed.get(name, name))
                off |= name in renamed
            case ["create", "table", *_]:
                off |= statement.table.lower() in dropped
            case ["alter", "table", *_, "rename", "to", name]:
                off |= name.lower() in dropped
                renamed[name.lower()] = statement.table.lower()
            case _:
                pass
    return ForeignKeyPragmas(off, deferred, frozenset(dropped))
