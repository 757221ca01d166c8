"""Text and JSON formatting of archived commands and of the differences that a replay finds."""

from collections.abc import Iterator, Mapping, Set
from datetime import datetime

import msgspec

from raftlog.recovery.archive.reading.commands import PastCommand
from raftlog.recovery.archive.reading.comparison import Differences
from raftlog.util.text import printable

_MAX_CHARACTERS = 200
"""Max characters shown of a command's arguments or result."""
_MAX_DIFFERENCES = 20
"""Max number of differing commands that are listed."""


def encode_json(value: object) -> bytes:
    """Encode any value as JSON, with base64 for bytes and `repr` for types that JSON lacks."""
    try:
        return msgspec.json.encode(value, enc_hook=repr)
    except TypeError, ValueError, RecursionError:  # such as keys that are tuples
        return msgspec.json.encode(_with_text_keys(value), enc_hook=repr)


def _with_text_keys(value: object) -> object:
    match value:
        case msgspec.Struct():
            return _with_text_keys(msgspec.structs.asdict(value))
        case Mapping():
            return {
                key if isinstance(key, str) else repr(key): _with_text_keys(item)
                for key, item in value.items()
            }
        case list() | tuple() | Set():
            return [_with_text_keys(item) for item in value]
        case str():
            return value.encode(errors="backslashreplace").decode()
        case _:
            return value if isinstance(value, int | float | bytes | datetime | None) else repr(value)


def format_command(command: PastCommand, *, whole: bool = False) -> str:
    """Format an archived command as one line: time, id, session, method call and result."""
    time = command.time.isoformat(" ", "milliseconds")
    session = f"session {command.session}" if command.session else "no session"
    answer = {"": "", "ok": f" -> {_truncate(repr(command.answer), whole)}"}.get(command.outcome)
    if answer is None:
        answer = f" -> {command.outcome}" + (
            "" if command.answer is None else f" {_truncate(repr(command.answer), whole)}"
        )
    return printable(f"{time}  {command.id}  {session}  {_format_call(command, whole)}{answer}")


def _format_call(command: PastCommand, whole: bool = False) -> str:
    arguments = command.arguments
    if not (command.method or arguments):
        return "an entry without commands: a new leader, other members, or another version of the class"
    texts = (
        [f"{name}={value!r}" for name, value in arguments.items()]
        if isinstance(arguments, dict)
        else map(repr, arguments)
    )
    return f"{command.method}({_truncate(', '.join(texts), whole)})"


def _truncate(text: str, whole: bool = False) -> str:
    return text if whole or len(text) <= _MAX_CHARACTERS else f"{text[:_MAX_CHARACTERS]}…"


def difference_lines(differences: Differences) -> Iterator[str]:
    """Yield a line for each of the first commands whose replay differed, then a summary line."""
    for change in differences.changed[:_MAX_DIFFERENCES]:
        verb = f"{change.place.lstrip('.')} was" if change.place else "answered"
        approved = " (approved by its revision)" if change.approved else ""
        yield (
            f"{change.command.id}  {_format_call(change.command)}: {verb} "
            f"{_truncate(change.was)}, now {_truncate(change.now)}{approved}"
        )
    if differences.count > _MAX_DIFFERENCES:
        yield (
            f"... and {differences.count - _MAX_DIFFERENCES:,} more; --json has the first "
            f"{len(differences.changed):,}"
        )
    state = (
        f"the state differs in {', '.join(differences.parts)}"
        if differences.parts
        else "the state is the same"
    )
    yield (
        f"{differences.machine}: {differences.count:,} of {differences.commands:,} commands return a "
        f"different result; at the end {state}"
    )
