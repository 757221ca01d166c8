"""`Comparison`, which replays recorded commands through two versions of a class and finds the first difference.

Results, states and the responses to sample queries are compared. `queries_of_both` generates the queries.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Literal, Protocol

import msgspec

from raftlog.deploy.comparing.diff import Differ, Difference
from raftlog.deploy.comparing.replay import Answer, RecordedCommand, Recording, ReplayRequest
from raftlog.deploy.comparing.schema import MethodSchema, Schema
from raftlog.machine.result import Kind
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.typed_machine import method_name_in
from raftlog.machine.values.serialization import split_call

_MAX_ARGUMENT_LISTS = 3
"""The max number of argument lists that are tried for one query."""
_SAMPLED_COMMANDS = 100
"""The number of recent commands from which query arguments are taken."""


_ROUNDS = 5
"""The max number of rounds of removing failed commands. Removing one command may make others fail."""
_CHECKPOINTS = 16
"""The number of states compared per replay while searching for the first command after which the states differ."""


class Side(Protocol):
    """One version of the class in a comparison: a `Replayer` in this process, or a proxy for one in another process."""

    def schema(self) -> Schema:
        """Return the schema of the class."""
        ...

    def replay(self, request: ReplayRequest) -> Recording:
        """Replay the requested commands from the starting state, and return the results and states."""
        ...


class BehaviorChange(msgspec.Struct, frozen=True):
    """The first difference in behavior between the old and the new version."""

    kind: Literal["start", "answer", "state", "query", "restore", "stopped", "unsteady"]
    """The kind of difference.

    - `start`: the states differ before the first command.
    - `answer`, `state`, `query`: a command's result, the state after it, or a query's result differs.
    - `restore`: the new version cannot restore the snapshot.
    - `stopped`: the new version cannot apply the command.
    - `unsteady`: one of the versions is not deterministic.
    """
    command: RecordedCommand | None = None
    difference: Difference | None = None
    reason: str = ""

    @property
    def is_behavior(self) -> bool:
        """Whether the new version only acts differently, and keeps the old version's data."""
        return self.kind != "restore"

    @property
    def query(self) -> str:
        """The wire id of the query whose result differs; empty if the difference is not in a query."""
        return self.difference.query if self.difference is not None else ""


class Comparison:
    """Compares two versions of a class on a sequence of recorded commands.

    Commands and queries whose `revision` differs are skipped in both versions, since the author has approved that
    change. Unique indexes are unchecked in both, because the snapshot and the commands may predate such an index.
    """

    def __init__(
        self, old: Side, new: Side, commands: Sequence[RecordedCommand], *, from_snapshot: bool = False
    ) -> None:
        """Prepare the comparison. With `from_snapshot`, both versions start from a snapshot, not the initial state."""
        self._sides = old, new
        self.old, self.new = old.schema(), new.schema()
        self._differ = Differ(self.old, self.new)
        self._tables = self.old.tables + self.new.tables
        self._from_snapshot = from_snapshot
        self._commands = [
            command for command in commands if command.membership or not self._is_approved(command)
        ]
        self._queries = queries_of_both(self.old, self.new, self._commands)

    @property
    def count(self) -> int:
        """The number of commands that are compared."""
        return len(self._commands)

    def find(self) -> BehaviorChange | None:
        """Return the first difference, or None. Nondeterministic queries, such as clock readings, are ignored."""
        while (finding := self._find()) is not None and finding.kind == "unsteady" and finding.query:
            self._queries = [query for query in self._queries if method_name_in(query) != finding.query]
        return finding

    def _find_refusal(self) -> BehaviorChange | None:
        """Return why the new version cannot restore the snapshot, whatever its results."""
        try:
            self._replay(1, [0])
        except SnapshotRefused as error:
            return BehaviorChange("restore", reason=str(error))
        return None

    def _find(self) -> BehaviorChange | None:
        ends = [0, len(self._commands)]
        old_run = self._replay(0, ends)
        if old_run.has_failed_migration:  # its correction is meant to change what follows
            return self._find_refusal()
        try:
            new_run = self._replay(1, ends)
        except SnapshotRefused as error:
            return BehaviorChange("restore", reason=str(error))
        finding = self._compare(old_run, new_run)
        if finding is None:
            return None
        # Blame the change only if each version reproduces its own behavior.
        for side, first_run, name in ((0, old_run, "before"), (1, new_run, "after")):
            if self._replay(side, ends) != first_run:
                return BehaviorChange("unsteady", finding.command, finding.difference, reason=name)
        return finding

    def _is_approved(self, recorded: RecordedCommand) -> bool:
        name = method_name_in(recorded.body)
        old, new = self.old.calls.get(name), self.new.calls.get(name)
        return old is not None and new is not None and old.revision != new.revision

    def _replay(self, side: int, checkpoints: Sequence[int]) -> Recording:
        """Replay the old (0) or the new (1) version up to the last checkpoint."""
        commands = self._commands[: checkpoints[-1]]
        return self._sides[side].replay(
            ReplayRequest(
                commands,
                list(checkpoints),
                self._queries,
                self._from_snapshot,
                self._tables,
                allows_duplicates=True,
            )
        )

    def _compare(self, was: Recording, now: Recording) -> BehaviorChange | None:
        """Return the earliest difference between the recordings of the old and the new version, or None."""
        if difference := self._differ.first_changed(was.states[0], now.states[0]):
            return BehaviorChange("query" if difference.query else "start", difference=difference)
        answers = zip(self._commands, was.answers, now.answers, strict=False)
        answer_diffs = ((at, self._diff_answers(*pair)) for at, pair in enumerate(answers))
        at, answer = next(
            ((at, diff) for at, diff in answer_diffs if diff is not None), (len(now.answers), None)
        )
        # The states may have diverged before the first result did, and the earlier command is the real cause.
        if (state := self._find_state(was, now, min(at, len(was.answers)))) is not None:
            return state
        if answer is not None:
            return BehaviorChange("answer", self._commands[at], answer)
        if now.stopped and not was.stopped:
            return BehaviorChange("stopped", self._commands[at], reason=now.stopped)
        return None

    def _diff_answers(self, command: RecordedCommand, was: Answer, now: Answer) -> Difference | None:
        return self._differ.first_difference(method_name_in(command.body), was, now)

    def _find_state(self, was: Recording, now: Recording, end: int) -> BehaviorChange | None:
        """Find the first command before `end` after which the states differ, narrowing the range with each replay."""
        if end == len(self._commands):
            difference = self._differ.first_changed(was.states[-1], now.states[-1])
        else:
            [(_, difference)] = self._diff_states([end])
        if difference is None:
            return None
        low, high = 0, end
        while high - low > 1:
            for point, at_point in self._diff_states(range(low + 1, high, (high - low) // _CHECKPOINTS + 1)):
                if at_point is not None:
                    high, difference = point, at_point
                    break
                low = point
        return BehaviorChange("query" if difference.query else "state", self._commands[high - 1], difference)

    def _diff_states(self, checkpoints: Sequence[int]) -> Iterator[tuple[int, Difference | None]]:
        old_states, new_states = (self._replay(side, checkpoints).states for side in (0, 1))
        for point, old_state, new_state in zip(checkpoints, old_states, new_states, strict=True):
            yield point, self._differ.first_changed(old_state, new_state)


def without_failing(
    old: Side, commands: Sequence[RecordedCommand], *, from_snapshot: bool = False
) -> list[RecordedCommand]:
    """Return the commands that the old version applies successfully or with a declared error.

    The commands may never have run from this state. A fault that only one version hits there would be a false alarm.
    """
    remaining = list(commands)
    for _ in range(_ROUNDS):
        answers = old.replay(ReplayRequest(remaining, [], from_snapshot=from_snapshot)).answers
        usable = [
            command
            for command, answer in zip(remaining, answers, strict=False)
            if answer.kind in (Kind.OK, Kind.ERROR)
        ]
        if len(usable) == len(remaining):
            break
        remaining = usable
    return remaining


def queries_of_both(old: Schema, new: Schema, commands: Sequence[RecordedCommand]) -> list[bytes]:
    """Return encoded calls of the queries that both versions have, with arguments taken from the recorded commands.

    A query whose `revision` has changed is skipped, and so is a query whose result has a new `ConvertedFrom`.
    """
    seen = _arguments_seen(old, commands[-_SAMPLED_COMMANDS:])
    queries = []
    for name, call in old.calls.items():
        new_call = new.calls.get(name)
        if (
            call.is_query
            and new_call is not None
            and new_call.is_query
            and new_call.revision == call.revision
            and new_call.result.conversions == call.result.conversions
        ):
            queries += [
                msgspec.msgpack.encode([name, *arguments]) for arguments in _arguments_for(call, seen)
            ]
    return queries


def _arguments_seen(old: Schema, commands: Sequence[RecordedCommand]) -> dict[tuple[str, str], list[Any]]:
    """Return the distinct argument values in the commands, keyed by parameter name and type."""
    seen: dict[tuple[str, str], list[Any]] = {}
    for recorded in commands:
        try:
            name, *values = split_call(recorded.body)
        except ValueError, RecursionError:
            continue
        call = old.calls.get(name) if isinstance(name, str) else None
        for (parameter, kind), value in zip(call.parameters if call else (), values, strict=False):
            known = seen.setdefault((parameter, kind.kind + kind.name), [])
            if value not in known and not isinstance(value, msgspec.Raw):  # has no untyped form to show
                known.append(value)
    return seen


def _arguments_for(call: MethodSchema, seen: dict[tuple[str, str], list[Any]]) -> Iterator[Sequence[Any]]:
    """Yield argument lists for a query's required parameters, preferring values seen under the same name and type."""
    if not call.required:
        yield ()
        return
    columns = []
    for parameter, kind in call.parameters[: call.required]:
        of_type = [values for (_, type_name), values in seen.items() if type_name == kind.kind + kind.name]
        columns.append(seen.get((parameter, kind.kind + kind.name)) or next(iter(of_type), []))
    if all(columns):
        for at in range(min(_MAX_ARGUMENT_LISTS, max(map(len, columns)))):
            yield [values[at % len(values)] for values in columns]
