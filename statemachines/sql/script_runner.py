"""`ScriptRunner`, which runs the SQL scripts of `raftlog sql` on a cluster.

Each transaction becomes one command. Consecutive autocommit writes are batched into one request when that does not
change their results.
"""

import sqlite3
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import takewhile

import msgspec

from raftlog import Database
from raftlog.extend import BlockingCalls, SqlScript, SqlStatement
from statemachines.sql import Rows, Sql, SqlError, Statement
from statemachines.sql.dump import CannotDump, rewrite_virtual_tables, verb_and_table
from statemachines.sql.errors import HEADER_PRAGMA_REJECTED
from statemachines.sql.transactions.transaction_steps import CHANGE_VERBS

_READ_VERBS = ("select", "values", "explain", "pragma")
_QUERY_REJECTED = "a query must not change anything"
_FOREIGN_KEY_FAILED = "FOREIGN KEY"
_SUSPEND_FOREIGN_KEYS = Statement("pragma foreign_keys = off")
_DEFER_FOREIGN_KEYS = Statement("pragma defer_foreign_keys = on")
_MAX_COMMAND_BYTES = 1_000_000
"""The size limit of the statements in one command."""
_MAX_JOINED_BYTES = 1 << 15
"""The size limit of a batch of independent statements that are sent together to save round trips."""

Steps = Sequence[tuple[int, str]]
"""The statements of one command, each with its number in the script."""


class StatementRejected(Exception):
    """A statement or dot command failed without changing anything. The message is one sentence for the user."""

    def __init__(self, sentence: str, *, needs_later_rows: bool = False) -> None:
        """Create the error. `needs_later_rows` marks a foreign key violation that later statements may resolve."""
        super().__init__(sentence)
        self.needs_later_rows = needs_later_rows


class ScriptRunner:
    """Runs a script in order until a command fails, and collects warnings for the user in `notes`."""

    def __init__(
        self,
        client: BlockingCalls,
        reader: BlockingCalls,
        show: Callable[[Sequence[str], Sequence[Rows]], None],
        *,
        with_ids: bool = False,
        foreign_keys: str = "",
    ) -> None:
        """Create a runner for one script.

        Args:
            client: sends the commands.
            reader: sends the queries, at the user's read level.
            show: called with the statements and results of each command.
            with_ids: whether `last_id` must be exact in each result, which limits batching.
            foreign_keys: the `foreign_keys` of the shell's previous runner.
        """
        self._client = client
        self._reader = reader
        self._show = show
        self._with_ids = with_ids
        self._script = SqlScript(foreign_keys=foreign_keys)
        self._count = 0
        self._marked_drops = dict[int, str]()
        """The text to send for each drop of a table that the script replaces, by the statement's number."""
        self.notes: list[str] = []
        self.last_completed = 0
        """The number of the last statement that ran."""
        self.sent_range = (0, 0)
        """The numbers of the first and last statement in the latest request, which is atomic."""

    @property
    def is_open(self) -> bool:
        """Whether statements are buffered until more input, such as a `commit`, arrives."""
        return self._script.is_open

    @property
    def foreign_keys(self) -> str:
        """`on` or `off`, as `pragma foreign_keys` was last set, or ""."""
        return self._script.foreign_keys_at(self._count + 1)

    def run(self, statements: list[str], *, more: bool, upcoming: Sequence[str] = ()) -> list[Rows]:
        """Run statements and return their results. With `more`, a transaction may stay open for the next call.

        `upcoming` is the rest of the script, whose renames may replace the tables that these statements drop.

        Raises:
            StatementRejected: a command failed and changed nothing.
            CallError: a request failed, or its outcome is unknown.
        """
        if not self.is_open:
            statements = _without_shadow_tables(statements)
            # A script that rebuilds a table runs as one command, so that foreign keys are checked only at its end.
            before_pragma = takewhile(lambda text: not _sets_foreign_keys(text), statements)
            whole = (
                not self.foreign_keys
                and SqlScript.rebuilds(before_pragma)
                and _size(statements) <= _MAX_COMMAND_BYTES
            )
            self._script = SqlScript(
                whole=whole,
                before=self._count,
                pragmas=Database.HEADER_PRAGMAS,
                foreign_keys=self.foreign_keys,
            )
        joined = self._plan_replacements(statements, upcoming)
        self._count += len(statements)
        answers, at = list[Rows](), 0
        while at < len(statements):
            end = self._end_of_batch(statements, at)
            commands = deque[Steps](
                steps
                for index in range(at, end)
                if (steps := self._script.add(statements[index], with_next=index in joined))
            )
            at = end
            while commands:
                try:
                    answers += self._run_first(commands)
                except StatementRejected as rejection:
                    # A foreign key may refer to a row that the script inserts later. If the rest of the script fits
                    # into one command, retry it as a whole.
                    waiting = [step for command in commands for step in command]
                    later = statements[at:]
                    size = _size(text for _, text in waiting[1:]) + _size(later)
                    if more or not rejection.needs_later_rows or not 0 < size <= _MAX_COMMAND_BYTES:
                        raise
                    return answers + self._run_together(waiting, later, rejection)
        return answers if more and self.is_open else answers + self._finish()

    def _plan_replacements(self, statements: Sequence[str], upcoming: Sequence[str]) -> set[int]:
        """Mark the drops of replaced tables. Return the indexes of statements that share a command with the next."""
        joined = set[int]()
        if all(SqlStatement.of(text).verb != "drop" for text in statements):
            return joined
        for replacement in SqlScript.replacements([*statements, *upcoming]):
            drop, rename = replacement.drop, replacement.rename
            if drop >= len(statements):
                continue
            self._marked_drops[self._count + drop + 1] = replacement.marked(statements[drop])
            span = statements[drop : rename + 1]
            if (
                rename < len(statements)
                and _size(span) <= _MAX_JOINED_BYTES
                and not any(map(_sets_foreign_keys, span))
            ):
                joined.update(range(drop, rename))
        return joined

    def _end_of_batch(self, statements: Sequence[str], begin: int) -> int:
        """Return the end index of the run of statements from `begin` that can be batched without changing results."""
        common, size = self._batch_key(statements[begin]), 0
        end = begin + 1
        while common is not None and end < len(statements) and self._batch_key(statements[end]) == common:
            size += len(statements[end])
            if size > _MAX_JOINED_BYTES:
                break
            end += 1
        return end

    def _batch_key(self, statement: str) -> tuple[str, str] | None:
        """Return the key that statements must share to be batched, or None if the statement must run alone."""
        kind = SqlStatement.of(statement)
        if kind.verb not in CHANGE_VERBS:
            return None
        # These results may change if the statement shares a command with other statements.
        if kind.contains("do update", "returning") or kind.calls(
            "last_insert_rowid", "changes", "total_changes"
        ):
            return None
        return verb_and_table(statement) if self._with_ids else ("", "")

    def _run_first(self, commands: deque[Steps]) -> list[Rows]:
        """Run the first command, batched with the single statements that follow it, and remove them from `commands`.

        A batch that fails changes nothing, and is retried without the failed statement and its successors.
        """
        joined = list(takewhile(lambda steps: len(steps) == 1, commands))
        while len(joined) > 1:
            self.sent_range = joined[0][0][0], joined[-1][0][0]
            try:
                answers = self._execute([step for steps in joined for step in steps])
            except SqlError as error:
                joined = joined[: error.statement if error.statement >= 0 else len(joined) // 2]
                continue
            answers = [rows if rows.changes else msgspec.structs.replace(rows, last_id=0) for rows in answers]
            for steps, rows in zip(joined, answers, strict=True):
                self._report(steps, [rows])
                commands.popleft()
            return answers
        self.sent_range = commands[0][0][0], commands[0][-1][0]
        answers = self._run_steps(commands[0])
        commands.popleft()
        return answers

    def _run_together(self, steps: Steps, later: Iterable[str], rejection: StatementRejected) -> list[Rows]:
        """Run the rest of a script as one command.

        Later statements may insert the rows that the statements in `steps` refer to.
        """
        self._script.merge_remaining(steps)
        for statement in later:
            self._script.add(statement)
        try:
            return self._finish()
        except StatementRejected as error:
            if error.needs_later_rows:
                raise rejection from None  # the original error names the statement
            raise

    def _finish(self) -> list[Rows]:
        script = self._script
        try:
            if script.waiting:
                raise StatementRejected(
                    f"no commit followed the last begin: its {script.waiting} statements did not run"
                )
            answers = self._run_steps(script.rest())
        finally:
            self._script = SqlScript(foreign_keys=self.foreign_keys)
        self.notes += [f"ignored, since it has no effect here: {setting}" for setting in script.settings]
        if script.undone:
            self.notes.append(f"did not run, since a rollback follows: {script.undone:,} of the statements")
        return answers

    def _run_steps(self, steps: Steps) -> list[Rows]:
        if not steps:
            return []
        texts = [text for _, text in steps]
        try:
            answers = self._run_atomically(steps)
        except SqlError as error:
            if HEADER_PRAGMA_REJECTED.match(error.reason):
                # The pragma is for another database, or the class has migrations. The rest of a dump must still load.
                self.notes.append(f"ignored, since it has no effect here: {texts[error.statement]}")
                return self._run_steps([*steps[: error.statement], *steps[error.statement + 1 :]])
            raise self._rejection(steps, error) from error
        self._report(steps, answers)
        return answers

    def _report(self, steps: Steps, answers: Sequence[Rows]) -> None:
        self.last_completed = steps[-1][0]
        self.notes += [f"warning: {warning}" for rows in answers for warning in rows.warnings]
        self._show([text for _, text in steps], answers)

    def _rejection(self, steps: Steps, error: SqlError) -> StatementRejected:
        first, last = steps[0][0], steps[-1][0]
        place = f"statement {steps[error.statement][0]}: " if error.statement >= 0 and self._count > 1 else ""
        undone = f"; nothing was changed by statements {first} to {last}" if first < last else ""
        needs_later_rows = error.reason.startswith(_FOREIGN_KEY_FAILED)
        return StatementRejected(f"{place}{error.reason}{undone}", needs_later_rows=needs_later_rows)

    def _run_atomically(self, steps: Steps) -> list[Rows]:
        """Run statements as one atomic request, and return their results."""
        if len(steps) == 1:
            return [self._run_single(steps[0])]
        statements = [text for _, text in steps]
        if (size := _size(statements)) > _MAX_COMMAND_BYTES:
            raise SqlError(
                f"statements that run together have {size:,} bytes, but the limit is {_MAX_COMMAND_BYTES:,}: "
                "split them, or start a cluster from an SQLite file, with `raftlog backup import`",
                -1,
            )
        if SqlScript.rebuilds(statements):
            return self._execute(steps, _SUSPEND_FOREIGN_KEYS)
        try:
            return self._execute(steps)
        except SqlError as error:
            if error.statement < 0 or not error.reason.startswith(_FOREIGN_KEY_FAILED):
                raise
        return self._execute(steps, _DEFER_FOREIGN_KEYS)  # rows may precede those that they refer to

    def _execute(self, steps: Steps, *settings: Statement) -> list[Rows]:
        """Run statements as one command, each under the script's `pragma foreign_keys`, and return their results.

        `settings` apply to the whole command. They come last, so that no drop takes them for the user's own pragma.
        """
        request, places, mode = list[Statement](), list[int](), ""
        for number, text in steps:
            if _sets_foreign_keys(text):
                mode = "off"  # `SqlScript` keeps no other value
            elif (wanted := self._script.foreign_keys_at(number)) not in ("", mode):
                mode = wanted
                request.append(Statement(f"pragma foreign_keys = {mode}"))
            places.append(len(request))
            request.append(Statement(self._marked_drops.get(number, text)))
        try:
            answers = self._client.call(Sql.execute, [*request, *settings])
        except SqlError as error:
            raise SqlError(
                error.reason, places.index(error.statement) if error.statement in places else -1
            ) from error
        return [answers[place] for place in places]

    def _run_single(self, step: tuple[int, str]) -> Rows:
        _, statement = step
        if SqlStatement.of(statement).main_verb in _READ_VERBS:
            try:
                return self._reader.call(Sql.select, [Statement(statement)])[0]
            except SqlError as error:
                if error.reason != _QUERY_REJECTED:  # a pragma may write
                    raise
        return self._execute([step])[0]


def _sets_foreign_keys(statement: str) -> bool:
    name, value = SqlScript.pragma(statement)
    return name == "foreign_keys" and bool(value)


def _without_shadow_tables(statements: list[str]) -> list[str]:
    try:
        return rewrite_virtual_tables(statements)
    except (CannotDump, sqlite3.Error) as error:
        raise StatementRejected(f"{error}; nothing was done") from error


def _size(statements: Iterable[str]) -> int:
    return sum(len(statement.encode()) for statement in statements)
