"""`Replayer`, which runs recorded commands through one version of a class and records results and states.

Both are recorded as *leaves*: scalar values with their paths, such as `bills[1].state` (see `flatten`).
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cache
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec

from raftlog.checks.flatten import (
    LENGTH,
    QUERY,
    Leaves,
    TypedDicts,
    changed_timers,
    leaves,
    pending_timers,
    state_leaves,
    typed_dicts_of,
)
from raftlog.core.deployment import StoredNames
from raftlog.core.entry import Command, EntryKind, create_entry
from raftlog.core.ids import META_GROUP, EntryId, GroupId, Index, Micros
from raftlog.core.membership import Membership, encode_membership
from raftlog.core.versions import Versions
from raftlog.deploy.comparing.schema import Schema, schema_of
from raftlog.deploy.taking_over.takeover import Takeover
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.timer_table import command_to_fire
from raftlog.machine.calls import decode_result
from raftlog.machine.code.stored_names import stored_names
from raftlog.machine.errors import MachineError, sent_fields, sent_values
from raftlog.machine.event import Emitted, Event
from raftlog.machine.invalid_defaults import lenient_decoder
from raftlog.machine.result import Kind, Result
from raftlog.machine.routing.key_routes import Route, keys_in_state, route_of
from raftlog.machine.sandbox.calls import OutsideEffect
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.state_kinds import allows_duplicates, discard_machine
from raftlog.machine.state_machine import MACHINE, AnswerBeside, ApplyStopped, StateMachine
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.renames import split_rename
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.util.text import describe_error

_MAX_LEAVES = 50_000
"""The max number of leaves recorded for one state or one query result."""
_MAX_TIMERS = 8
"""The max number of due timers that are fired after one command."""


class RecordedCommand(msgspec.Struct, frozen=True, array_like=True):
    """A command from the log, or a membership entry that changes the versions in force."""

    index: Index
    ordinal: int
    log_time: Micros
    version: int
    """The command version of the client that sent the command."""
    body: bytes
    membership: bytes = b""
    """The payload of a membership entry; empty for a command."""


class ReplayRequest(msgspec.Struct, frozen=True, tag=True):
    """A request to replay commands."""

    commands: list[RecordedCommand]
    checkpoints: list[int]
    """The numbers of commands after which to record the state, in ascending order."""
    queries: list[bytes] = []
    """The encoded queries to run at every checkpoint."""
    from_snapshot: bool = True
    """Whether to start from the snapshot, if there is one, instead of the initial state."""
    tables: tuple[str, ...] = ()
    """The attributes that are a `Table` in either version."""
    allows_duplicates: bool = False
    """Whether to leave unique indexes unchecked."""


class Answer(msgspec.Struct, frozen=True):
    """The outcome of one replayed command."""

    kind: Kind
    leaves: Leaves
    """The leaves of the return value or declared error, and of the command's events and timers."""
    fault: str = ""
    """The undeclared exception, or the reason why the arguments do not match."""
    has_outside_effect: bool = False
    """Whether the fault is the sandbox's rejection of the command."""

    @property
    def text(self) -> str:
        """A short description of the outcome, for messages."""
        match self.kind:
            case Kind.OK:
                return next(iter(self.leaves.values()), "None")
            case Kind.ERROR:
                return f"the error {self.leaves['']}"
            case Kind.FAULT:
                return f"a fault ({self.fault})" if self.fault else "a fault"
            case _:
                return f"a rejection ({self.fault or 'there is no such command'})"


class Recording(msgspec.Struct):
    """The results and states that a replay produced."""

    answers: list[Answer]
    states: list[Leaves]
    """The leaves of the state and of the query results at each checkpoint."""
    stopped: str = ""
    """The reason why the replay stopped early; empty if it completed."""
    has_failed_migration: bool = False


Chunks = Callable[[], Iterable[bytes | SharedFile]]


class Replayer:
    """Replays commands through one version of a class. Every replay starts from the same state."""

    def __init__(
        self,
        make: Callable[[], StateMachine],
        *,
        versions: Versions,
        snapshot: Chunks | None = None,
        folder: Path | None = None,
        group: GroupId = META_GROUP,
    ) -> None:
        """Create a replayer for the class that `make` instantiates.

        `versions` are in force at the initial state, `folder` holds the state machine's files, and `group` is the
        group that wrote `snapshot`.
        """
        self._group = group
        self.make = make
        self._versions = versions
        self._snapshot = snapshot
        self.folder = folder
        self._typed_dicts: TypedDicts = ()
        self._faults: list[tuple[str, bool]] = []
        """The `fault` and the `has_outside_effect` of each fault in the current entry."""

    def schema(self) -> Schema:
        """Return the schema of the class. Call this before `replay`, which needs to know the class's typed dicts."""
        machine = type(self.make())
        self._typed_dicts = typed_dicts_of(machine)
        return schema_of(machine)

    def replay(self, request: ReplayRequest) -> Recording:
        """Run the requested commands, and record all results and the state at each checkpoint.

        Raises:
            SnapshotRefused: the class cannot restore the snapshot.
        """
        with allows_duplicates.set(request.allows_duplicates or allows_duplicates.get()):
            return self._record(request)

    def _record(self, request: ReplayRequest) -> Recording:
        applier = self._begin(from_snapshot=request.from_snapshot)
        recording = Recording([], [])
        end = len(request.commands)
        due = iter([*request.checkpoints, -1])
        at = next(due)
        for count in range(end + 1):
            while at == count:
                recording.states.append(self._state(applier, request))
                at = next(due)
            if count == end:
                break
            try:
                recording.answers.append(self._apply(applier, request.commands[count]))
            except ApplyStopped as stop:
                recording.stopped = str(stop)
                break
        recording.has_failed_migration = applier.migrations.failed is not None
        discard_machine(applier.machine)
        return recording

    def routes(self, bodies: list[bytes]) -> list[Route]:
        """Return where the class sends each encoded call, if its state machine is sharded."""
        machine = type(self.make())
        return [route_of(machine, body) for body in bodies]

    def stored_keys(self, shard: int, shards: int) -> list[Any]:
        """Return a sample of the shard keys in the snapshot, which belongs to `shard`. Raises SnapshotRefused."""
        keys = keys_in_state(machine := self._begin(from_snapshot=True).machine, shard, shards)
        discard_machine(machine)
        return keys

    def snapshot_after(self, commands: Sequence[RecordedCommand]) -> Iterator[bytes]:
        """Apply these commands, and yield a snapshot of the resulting state."""
        applier = self._begin(from_snapshot=True)
        for command in commands:
            self._apply(applier, command)
        yield from applier.write(applier.capture())
        discard_machine(applier.machine)

    def stored_names(self) -> StoredNames:
        """Return the record of the class that a switch to it would hold."""
        return stored_names(type(self.make()))

    def take_over(self, pieces: Iterable[bytes | SharedFile], names: StoredNames | None = None) -> None:
        """Rehearse taking over a snapshot of other code, with the `names` of `Takeover`. Raises what that raises."""
        applier = self._begin(from_snapshot=False)
        try:
            Takeover(applier, accepts_loss=False, names=names).rehearse(pieces)
        finally:
            discard_machine(applier.machine)

    def _begin(self, *, from_snapshot: bool) -> Applier:
        applier = Applier(
            self.make,
            group=self._group,
            versions=self._versions,
            folder=self.folder,
            on_fault=lambda fault: self._faults.append(
                (describe_error(fault.cause), type(fault.cause) is OutsideEffect)
            ),
            checks_code=False,
        )
        if self._snapshot is not None and from_snapshot:
            applier.restore(self._snapshot())
            if applier.seal is not None and not applier.seal.is_released:
                applier.rewind_as_child(
                    self._group
                )  # under a seal, any two classes reject all commands alike
        return applier

    def _apply(self, applier: Applier, recorded: RecordedCommand) -> Answer:
        entry = create_entry(
            group=applier.group,
            at=EntryId(max(applier.applied.term, 1), applier.applied.index + 1),
            kind=EntryKind.MEMBERSHIP if recorded.membership else EntryKind.COMMANDS,
            log_time=max(applier.log_time, recorded.log_time),
            payload=recorded.membership,
        )
        if recorded.membership:
            applier.apply(entry)
            failed = applier.migrations.failed
            return Answer(Kind.OK, {}, "" if failed is None else str(failed))
        self._faults.clear()
        command = Command(0, 0, 0, MACHINE, recorded.version, recorded.body)
        due = map(command_to_fire, applier.timers.due_by(entry.log_time, _MAX_TIMERS))
        # Fire the timers in the command's own entry, so that both versions see the same indexes.
        result, *_ = applier.apply(entry, (command, *due))
        events = [event for event in applier.emitted if event.ordinal == 0]
        answer_leaves = answer_of(applier.machine, recorded.body, result, events, self._typed_dicts).leaves
        answer_leaves.update(changed_timers(applier))
        fault, has_effect = self._faults[0] if result.kind is Kind.FAULT and self._faults else ("", False)
        if result.kind is Kind.BAD_COMMAND:
            fault = applier.machine.check(recorded.body) or ""
        return Answer(result.kind, answer_leaves, fault, has_effect)

    def _state(self, applier: Applier, request: ReplayRequest) -> Leaves:
        state = dict(islice(state_leaves(applier.machine, self._typed_dicts, request.tables), _MAX_LEAVES))
        state.update(pending_timers(applier))
        for body in request.queries:
            state.update(islice(self._query(applier, body), _MAX_LEAVES))
        return state

    def _query(self, applier: Applier, body: bytes) -> Iterator[tuple[str, str]]:
        name, *arguments = msgspec.msgpack.decode(body)
        place = f"{QUERY}{name}({', '.join(map(repr, arguments))})"
        try:
            result = applier.query(body)
        except AnswerBeside as slow_query:
            result = slow_query.work()
        yield f"{place}: ", result.kind.name
        for inner, text in _result_leaves(applier.machine, body, result, self._typed_dicts):
            yield f"{place}{inner}", text


def answer_of(
    machine: StateMachine,
    body: bytes,
    result: Result,
    events: Iterable[Emitted],
    typed_dicts: TypedDicts,
) -> Answer:
    """Flatten a command's result and events. Event fields are identified by position, as subscribers decode them."""
    answer_leaves = dict(_result_leaves(machine, body, result, typed_dicts))
    for event in events:
        place = f"event[{event.n}] {event.kind}"
        answer_leaves[f"{place} with key"] = repr(event.key)
        answer_leaves.update(leaves(_event_value(machine, event), place, typed_dicts))
        answer_leaves.pop(place + LENGTH, None)  # an event may gain fields at its end
    return Answer(result.kind, answer_leaves)


def _event_value(machine: StateMachine, event: Emitted) -> object:
    """Decode an event: the fields of an `Event` by position, and objects within it or in its place by name."""
    with suppress(*USER_ERRORS):
        [kind] = (kind for kind in machine.emits if kind.__name__ == event.kind)
        value = _event_decoder(kind)(event.body)
        return msgspec.structs.astuple(value) if isinstance(value, Event) else value
    return _untyped(event.body)


_event_decoder = cache(lenient_decoder)


def _untyped(body: bytes) -> object:
    """Decode an event. One that has no untyped form, as with a timestamp out of range, is compared as bytes."""
    try:
        return msgspec.msgpack.decode(body)
    except ValueError:
        return body


def _result_leaves(
    machine: StateMachine, body: bytes, result: Result, typed_dicts: TypedDicts
) -> Iterator[tuple[str, str]]:
    if result.kind not in (Kind.OK, Kind.ERROR):
        return
    method = machine.method_in(body) if isinstance(machine, Machine) else None
    if method is None:
        yield "", repr(result.body)
        return
    try:
        yield from leaves(decode_result(method, result), "", typed_dicts)
    except MachineError as error:
        yield "", type(error).__name__
        renames = {name: split_rename(kind)[1] for name, kind, _ in sent_fields(type(error))}
        for name, value in zip(error._fields, sent_values(error), strict=True):
            first = rename.names[0] if (rename := renames.get(name)) else name
            yield from leaves(value, f".{first}", typed_dicts)
    except ValueError as error:
        yield "", f"what its annotation does not allow: {error}"


def membership_with(versions: Versions) -> bytes:
    """Return the payload of a membership entry that puts these versions into force."""
    return encode_membership(Membership(members=(), voters=(), versions=versions))
