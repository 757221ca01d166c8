"""`CommitPipeline`: lets the next writer run on top of commits that the leader has queued but not applied.

The write lock passes on as soon as its holder's commit is queued, so many commits share one entry and one sync. The
queued commits exist only in a dry run, an SQLite transaction that is always rolled back. Every node, the leader too,
applies and validates each commit from the log. So a wrong guess here can cause a conflict, but never a wrong state.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

from raftlog import Database
from raftlog.extend import AnswerLater, LeaderView, QueuedCommands
from statemachines.sql.transactions.transaction_steps import Step, StepRunner, Transaction

MAX_EXECUTIONS = 500
"""The max number of statements in all queued commits, which run again after each applied entry."""
_RETRY_SECONDS = 1.0


class QueuedCommit(NamedTuple):
    """A transaction whose commit is on its way into the log."""

    transaction: Transaction
    steps: Sequence[Step]
    dry_run: Any
    """The handle of the dry run in which the statements first ran."""
    command: QueuedCommands

    @property
    def executions(self) -> int:
        """How many times statements run, counting each row of an `executemany`."""
        return sum(len(step.rows) if step.rows else 1 for step in self.steps)


class CommitPipeline:
    """The queued commits of one database on its leader.

    Invariants: `_commits` is in log order; no other unapplied command precedes one of these commits; a dry run that
    contains a removed commit is rolled back before its next statement.
    """

    def __init__(self, db: Database, view: LeaderView) -> None:
        self._db = db
        self._view = view
        self._commits: dict[int, QueuedCommit] = {}
        self._executions = 0
        self._other_commands: deque[QueuedCommands] = deque()
        """The queued commands whose effects are unknown here, such as autocommit writes."""
        self._is_dry_run_stale = False
        self._waiting: list[Callable[[], object]] = []
        """The callbacks of the statements that wait until no commit is queued."""
        self._waiting_for_others: list[Callable[[], object]] = []

    def __bool__(self) -> bool:
        """Return whether any commit is queued."""
        return bool(self._commits)

    @property
    def is_awaited(self) -> bool:
        """Whether anything waits for the queued commands to be applied, so that no more commits will join them."""
        return bool(self._waiting or self._other_commands)

    def add(self, commit: QueuedCommit) -> bool:
        """Append a commit. Return False if the next writer has to wait until the commit is applied."""
        id, executions = commit.transaction.id, self._executions + commit.executions
        if self._other_commands or id in self._commits or executions > MAX_EXECUTIONS:
            return False
        self._commits[id] = commit
        self._executions = executions
        return True

    def add_other(self, command: QueuedCommands) -> None:
        """Record a queued command on which no writer can build."""
        self._other_commands.append(command)

    def wait_for_others(self) -> None:
        """Raise `AnswerLater` if commands are queued whose effects are unknown, and could cause a conflict."""
        if self._other_commands and not self._other_commands[-1].is_answered:
            raise AnswerLater(self._waiting_for_others.append, _RETRY_SECONDS, lambda: None)

    def remove(self, transaction: int) -> None:
        """Forget a commit that was applied, or that will not be applied."""
        if (commit := self._commits.pop(transaction, None)) is not None:
            self._executions -= commit.executions
            self._is_dry_run_stale = True
            while self._waiting and not self._commits:
                self._waiting.pop()()

    def remove_answered(self) -> None:
        """Forget the commands that have an outcome, including commits that failed or were lost with the leadership."""
        while self._other_commands and self._other_commands[0].is_answered:
            self._other_commands.popleft()
        while self._waiting_for_others and not self._other_commands:
            self._waiting_for_others.pop()()
        for id in [id for id, commit in self._commits.items() if commit.command.is_answered]:
            self.remove(id)

    def end_stale_dry_run(self) -> None:
        """Roll back the open dry run if it may contain a removed commit."""
        if self._is_dry_run_stale:
            self._db.end_trial()
            self._is_dry_run_stale = False

    def begin_dry_run(self) -> Any:
        """Begin a dry run on top of the queued commits, and return its handle.

        Raises:
            AnswerLater: a queued commit is going to fail, so its changes must not be built on.
        """
        db, last = self._db, next(reversed(self._commits.values()))
        if db.is_on_trial(last.dry_run):
            return self._next_dry_run()
        dry_run = db.begin_trial(db.context)
        for commit in self._commits.values():
            runner = StepRunner(db, commit.transaction, level=self._view.feature_level() or db.context.level)
            if db.run_trial(dry_run, partial(runner.first_changed, commit.steps)) is not None:
                raise self.until_empty()
            dry_run = self._next_dry_run()
        return dry_run

    def _next_dry_run(self) -> Any:
        if (dry_run := self._db.next_trial()) is None:
            raise self.until_empty()
        return dry_run

    def until_empty(self) -> AnswerLater:
        """Return the exception that makes the node repeat a query once all queued commits have an outcome."""

        def wait(wake: Callable[[], object]) -> None:
            self._waiting.append(wake)
            self._view.propose_now()

        return AnswerLater(wait, _RETRY_SECONDS, lambda: None)
