"""`PastCommand`: an archived command and its result as plain values, and functions that list such commands."""

from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime
from typing import Any

import msgspec

from raftlog.core.entry import Command, Entry
from raftlog.machine.as_json.plain_values import fields_of, plain_value
from raftlog.machine.builtin.secret_table import without_secrets
from raftlog.machine.builtin.tables import TABLES, display_name
from raftlog.machine.calls import decode_result
from raftlog.machine.errors import MachineError
from raftlog.machine.event import Position
from raftlog.machine.masking import masked_call
from raftlog.machine.method import Method
from raftlog.machine.result import Kind, Result
from raftlog.machine.seal import SEAL
from raftlog.machine.state_machine import MACHINE, StateMachine
from raftlog.machine.typed_machine import Machine, method_name_in
from raftlog.machine.values.serialization import split_call
from raftlog.recovery.archive.moments import CommandRef, as_datetime
from raftlog.recovery.archive.reading.history import MachineHistory
from raftlog.recovery.archive.reading.past import Past, ReplayedEntry


class PastCommand(msgspec.Struct, frozen=True, kw_only=True):
    """A command in the archived log. A command that a client retried may appear twice, but was applied once."""

    id: str
    """An id such as `sql:1234.0`: the state machine, the entry's index, and the command's position in the entry."""
    time: datetime
    session: int
    """The id of the client's session, or 0 if the command had no session."""
    method: str
    """The method's name. Empty if the state machine takes raw bytes, or the entry has no commands."""
    arguments: dict[str, Any] | list[Any]
    """The arguments by name if the class is available and still accepts them, or else by position."""
    outcome: str = ""
    """`ok`, `error` (a declared error), `fault`, `skipped` and so on. Empty if the command was not replayed."""
    answer: Any = None
    """The return value, or a declared error as `{"error": name, ...}`."""


class CommandFilter(msgspec.Struct, frozen=True, kw_only=True):
    """The criteria for selecting archived commands."""

    method: str = ""
    session: int | None = None
    text: str = ""
    """Text that the command's arguments must contain, ignoring case."""
    internal: bool = False
    """Whether to include the commands that keep sessions alive or move replicas."""

    def matches(self, command: Command) -> bool:
        """Return whether a command meets all criteria."""
        table = TABLES.get(command.machine)
        is_internal = table is not None and table.is_internal(method_name_in(command.body))
        if (is_internal and not self.internal) or self.session not in (None, command.client_id):
            return False
        if (
            self.method
            and self.method.rpartition(".")[2].lower() not in display_name(command).lower().split()
        ):
            return False
        wanted = self.text.casefold()
        return not wanted or any(
            wanted in text.casefold() for text in _texts_of(without_secrets(command).body)
        )


def _texts_of(body: bytes) -> Iterator[str]:
    """Yield the texts in which to search a command: its bytes, and the values that are not encoded as text."""
    yield body.decode(errors="replace")
    try:
        pending = split_call(body)[1:]
    except ValueError, RecursionError:  # the state machine takes raw bytes
        return
    while pending:
        match value := pending.pop():
            case list() | tuple():
                pending += value
            case dict():
                pending += value.items()
            case int() | float():
                yield str(value)
            case datetime():
                yield msgspec.to_builtins(value)
            case _:
                pass


def list_commands(
    history: MachineHistory,
    start: Position,
    end: Position,
    command_filter: CommandFilter,
    past: Past[Any] | None,
) -> Iterator[PastCommand]:
    """Yield the matching commands from `start` up to, but excluding, `end`.

    If `past` is given, it must be at `start`, and the commands are replayed on it to get their results.
    """
    for step in _steps_without_results(history, start, end) if past is None else past.steps(end):
        index = step.entry.index
        first = start.ordinal if index == start.index else 0
        for ordinal in range(first, end.ordinal if index == end.index else len(step.commands)):
            if command_filter.matches(command := step.commands[ordinal]):
                result, machine = (None, None) if past is None else (step.results[ordinal], past.decoder)
                yield describe(history.name, step.entry, ordinal, command, result, machine)


def _steps_without_results(
    history: MachineHistory, start: Position, end: Position
) -> Iterator[ReplayedEntry]:
    last = end.index - (not end.ordinal)
    for batch in history.batches(start.index, last):
        yield from (
            ReplayedEntry(entry, history.commands(entry), ())
            for entry in batch.entries
            if entry.index <= last
        )


def describe(
    name: str,
    entry: Entry,
    ordinal: int,
    command: Command | None,
    result: Result | None,
    machine: StateMachine | None,
) -> PastCommand:
    """Build a `PastCommand` for the state machine `name`. `command` is None for an entry without commands."""
    id, time = str(CommandRef(name, entry.index, ordinal)), as_datetime(entry.log_time)
    if command is None:
        return PastCommand(id=id, time=time, session=0, method="", arguments=[])
    method = (
        machine.method_in(command.body)
        if isinstance(machine, Machine) and command.machine == MACHINE
        else None
    )
    kind = type(machine) if machine is not None and command.machine == MACHINE else StateMachine
    return PastCommand(
        id=id,
        time=time,
        session=command.client_id,
        method=display_name(command),
        arguments=[] if command.machine == SEAL else _arguments(without_secrets(command).body, method, kind),
        outcome="" if result is None else result.kind.name.lower(),
        answer=None if result is None else _plain_result(result, method),
    )


def _arguments(
    body: bytes, method: Method[..., ..., Any] | None, kind: type[StateMachine]
) -> dict[str, Any] | list[Any]:
    with suppress(ValueError, RecursionError):
        if method is not None:
            return msgspec.structs.asdict(method.call.decode(body))
    try:
        return [
            bytes(argument) if isinstance(argument, msgspec.Raw) else argument
            for argument in masked_call(kind, body)[1:]
        ]
    except ValueError, RecursionError:
        return [body]


def _plain_result(result: Result, method: Method[..., ..., Any] | None) -> object:
    if method is not None and result.kind in (Kind.OK, Kind.ERROR):
        try:
            return plain_value(method, decode_result(method, result))
        except MachineError as error:
            return {"error": type(error).__name__} | fields_of(error)
        except ValueError:
            pass
    try:
        return msgspec.msgpack.decode(result.body) if result.body else None
    except ValueError, RecursionError:
        return result.body
