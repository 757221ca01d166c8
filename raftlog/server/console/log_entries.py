"""Formats the newest log entries and their outcomes as table rows for the console."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from importlib import import_module

import msgspec

from raftlog.core.deployment import Switch, record_in, table_limit_in
from raftlog.core.entry import NEW_HISTORY, Command, Entry, EntryKind, decode_commands
from raftlog.core.membership import decode_membership
from raftlog.machine.builtin.tables import TABLES, display_name
from raftlog.machine.call_errors import call_error
from raftlog.machine.masking import masked_call
from raftlog.machine.result import Kind, Result
from raftlog.machine.seal import SEAL
from raftlog.machine.state_kinds import unwrapped_class
from raftlog.machine.state_machine import MACHINE, StateMachine
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.durations import write_milliseconds
from raftlog.machine.values.serialization import split_call
from raftlog.server.console.page import explain, sentence
from raftlog.util.text import printable
from raftlog.util.units import format_size

_MAX_CHARACTERS = 160
"""Max characters of one argument, and of one line."""
_HOUSEKEEPING = {
    "session open": "a client opens a session",
    "session renew": "a client renews its session",
    "session close": "a client closes its session",
    "session expire": "idle sessions expire",
    "machine place": "replicas are assigned to nodes",
    "machine revise": "the list of state machines changes",
    "handler declare": "the leader declares its handlers",
    "handler acknowledge": "a handler has processed events",
    "handler fail": "a handler has failed",
    "handler skip": "an operator skips an event",
    "handler remove": "an operator removes a handler",
    "handler resume": "handlers resume",
    "secret declare": "the leader renews the secret behind random values",
    "shard declare": "the shard learns its number",
    "shard record": "the shard begins to check its keys",
    "Timers.tick": "the clock of the timers advances",
    "Timers.defer": "a timer waits for space",
    "Timers.resume": "timers resume",
}
"""Descriptions of the built-in commands whose arguments mean nothing to a user, by `display_name`."""


def entry_rows(
    entries: Iterable[Entry],
    results: Mapping[int, Sequence[Result]],
    kind: type[StateMachine],
    limit: int,
    *,
    with_arguments: bool = True,
) -> list[dict[str, object]]:
    """Return a row for each command and for each entry of another kind, newest first.

    `results` are those of the state machine class `kind`, by log index. The row of a command that did not succeed
    has an `outcome`: `rejected`, `failed`, or `unknown` if this node got the entry's effects from a snapshot. A row
    about raftlog's own housekeeping has `internal`. Without arguments, a row has only the name of its command.
    """
    rows: list[dict[str, object]] = []
    by_index = {entry.index: entry for entry in entries}
    for index, entry in sorted(by_index.items(), reverse=True):
        for row in _rows(entry, by_index.get(index - 1), results.get(index), kind, with_arguments):
            if len(rows) == limit:
                return rows
            rows.append({"index": entry.index, "time": entry.log_time / 1e6, **row})
    return rows


def _rows(
    entry: Entry,
    previous: Entry | None,
    results: Sequence[Result] | None,
    kind: type[StateMachine],
    with_arguments: bool,
) -> Iterator[dict[str, object]]:
    match entry.kind:
        case EntryKind.COMMANDS:
            format_call = _format_call if with_arguments else _format_name
            for ordinal, command in reversed(list(enumerate(decode_commands(entry.payload)))):
                result = None if results is None else results[ordinal]
                words = _HOUSEKEEPING.get(display_name(command)) if command.machine in TABLES else None
                call = {"text": words, "internal": True} if words else {"text": format_call(command, kind)}
                yield {**call, **_outcome(command, result, kind)}
        case EntryKind.MEMBERSHIP:
            membership = decode_membership(entry.payload)
            voters = ", ".join(member.name for member in membership.members if membership.may_vote(member.id))
            yield {"text": f"membership: {voters} vote"}
        case EntryKind.NO_OP:
            yield from _no_op_rows(entry, previous)
        case EntryKind.TRUNCATION_MARK:
            yield {"text": "the log was truncated"}


def _no_op_rows(entry: Entry, previous: Entry | None) -> Iterator[dict[str, object]]:
    """Describe a no-op, newest first. The first entry of a term may also switch to new code."""
    is_empty = not entry.payload.removeprefix(NEW_HISTORY)
    if isinstance(switch := record_in(entry), Switch):
        yield {"text": printable(f"code is deployed: {switch.code}")}
    elif (limit := table_limit_in(entry)) is not None:
        yield {
            "text": f"scarce disk space limits the state to {format_size(limit)}"
            if limit
            else "the state may grow again"
        }
    elif not is_empty:
        yield {"text": "the nodes compare their states", "internal": True}
    if is_empty if previous is None else previous.term < entry.term:
        yield {"text": f"a leader begins term {entry.term}"}


def _outcome(command: Command, result: Result | None, kind: type[StateMachine]) -> dict[str, str]:
    if result is None:
        return {"outcome": "unknown", "reason": "This node does not have the result."}
    try:
        reason = (
            _error_in_result(command, result, kind)
            if result.kind is Kind.OK
            else _reason(command, result, kind)
        )
    except Exception:  # noqa: BLE001 - decoding a result runs the user's code, which must not end the node
        reason = ""
    if result.kind is Kind.OK and not reason:
        return {}
    outcome = "failed" if result.kind is Kind.FAULT else "rejected"
    return {"outcome": outcome, "reason": printable(_shorten(reason))}


def _error_in_result(command: Command, result: Result, kind: type[StateMachine]) -> str:
    """Describe an error that a command has returned as its result, such as a Kafka error code; empty if none.

    The function `explain_rejection` in the module of a class's `console_view` recognizes such results.
    """
    if command.machine != MACHINE or not issubclass(kind, Machine):
        return ""
    if (method := kind.method_in(command.body)) is None:
        return ""
    for base in kind.__mro__:  # a subclass with a view of its own still has the commands of its bases
        module = vars(base).get("console_view", "").partition(":")[0]
        describe = getattr(import_module(module), "explain_rejection", None) if module else None
        if describe and (reason := describe(method.name, method.call.decode_result(result.body))):
            return sentence(reason)
    return ""


def _reason(command: Command, result: Result, kind: type[StateMachine]) -> str:
    if result.kind is not Kind.ERROR:
        return sentence(call_error("", result).refusal.reason)
    method = (
        kind.method_in(command.body) if command.machine == MACHINE and issubclass(kind, Machine) else None
    )
    return "" if method is None else explain(method.call.decode_error(result.body))


def _format_call(command: Command, kind: type[StateMachine]) -> str:
    """Format a command like a Python call, such as `take("tea", 2)`, or by its size if it is raw bytes."""
    if command.machine == SEAL:
        return display_name(command)
    try:
        name, *arguments = (
            masked_call(kind, command.body) if command.machine == MACHINE else split_call(command.body)
        )
    except ValueError, RecursionError:
        return f"{len(command.body)} bytes"
    if (table := TABLES.get(command.machine)) is not None:
        name, arguments = display_name(command), arguments[: table.shown_arguments]
    elif command.machine == MACHINE and issubclass(kind, Machine):
        if (method := kind.method_in(command.body)) is not None and (durations := method.call.durations):
            arguments = list(durations.convert(arguments, {}, _with_unit)[0])
    text = ", ".join(map(_format_argument, arguments))
    return _shorten(f"{name} {text}" if str(name).endswith(")") else f"{name}({text})")


def _with_unit(milliseconds: object, _name: str) -> object:
    return write_milliseconds(milliseconds) if type(milliseconds) is int else milliseconds


def _format_name(command: Command, kind: type[StateMachine]) -> str:
    """Name a command. If the class declares no such method, even the start of the body may be data."""
    if command.machine != MACHINE:
        return _shorten(display_name(command))
    method = typed.method_in(command.body) if issubclass(typed := unwrapped_class(kind), Machine) else None
    return f"{len(command.body)} bytes" if method is None else method.name


def _format_argument(value: object) -> str:
    """Format an argument with `repr`, showing bytes as text if they are valid UTF-8."""
    if isinstance(value, msgspec.Raw):
        return "{...}"
    if isinstance(value, bytes):
        try:
            value = value.decode()
        except UnicodeDecodeError:
            return f"{len(value)} bytes"
    return _shorten(repr(value))


def _shorten(text: str) -> str:
    return text if len(text) <= _MAX_CHARACTERS else f"{text[:_MAX_CHARACTERS]}…"
