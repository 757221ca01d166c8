"""The newest entries of a log in words, for the console."""

from collections.abc import Iterable, Iterator

import msgspec

from raftlog.core.entry import Command, Entry, EntryKind, decode_commands
from raftlog.core.membership import decode_membership
from raftlog.machine.contract import GROUPS, SESSIONS, TIMERS
from raftlog.machine.wire import split_call

_MAX_CHARACTERS = 160
"""Characters of one argument, and of one line."""


def entry_rows(entries: Iterable[Entry], most: int) -> list[dict[str, object]]:
    """One row for each command, and for each entry of another kind; the newest come first, `most` at most."""
    rows: list[dict[str, object]] = []
    for entry in sorted(entries, key=lambda entry: entry.index, reverse=True):
        for text in _lines(entry):
            if len(rows) == most:
                return rows
            rows.append({"index": entry.index, "time": entry.log_time / 1e6, "text": text})
    return rows


def _lines(entry: Entry) -> Iterator[str]:
    match entry.kind:
        case EntryKind.COMMANDS:
            yield from (_call(command) for command in reversed(decode_commands(entry.payload)))
        case EntryKind.MEMBERSHIP:
            membership = decode_membership(entry.payload)
            voters = ", ".join(member.name for member in membership.members if membership.may_vote(member.id))
            yield f"membership: {voters} vote"
        case EntryKind.NO_OP:
            yield f"a leader begins term {entry.term}"
        case EntryKind.TRUNCATION_MARK:
            yield "the log was cut"


def _call(command: Command) -> str:
    """`take("tea", 2)`; what is no typed call is shown by its size."""
    try:
        name, *arguments = split_call(command.body)
    except (ValueError, RecursionError):
        return f"{len(command.body)} bytes"
    if command.machine == GROUPS:
        del arguments[2:]  # name and class; its members follow
    of = {SESSIONS: "session ", TIMERS: "timer ", GROUPS: "machine "}.get(command.machine, "")
    return _shorten(f"{of}{name}({', '.join(map(_argument, arguments))})")


def _argument(value: object) -> str:
    """As Python writes it; bytes that are text, as text."""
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
