"""Builders of log entries and commands, for tests that feed a state machine without a cluster."""

from collections.abc import Sequence
from typing import Any

import msgspec

from raftlog.core.entry import Command, Entry, EntryKind, create_entry, encode_commands
from raftlog.core.ids import META_GROUP, EntryId, GroupId
from raftlog.core.membership import Membership, encode_membership
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.builtin.timer_table import TICK, command_to_fire
from raftlog.machine.calls import encode_call
from raftlog.machine.result import Result
from raftlog.machine.state_machine import MACHINE, SESSIONS, StateMachine


class Log:
    """Builds consecutive entries as a leader would, and keeps them, so that a second replica can apply the same log."""

    def __init__(self, group: GroupId = META_GROUP) -> None:
        self.group = group
        self.entries: list[Entry] = []

    def entry(
        self, *commands: Command, kind: EntryKind = EntryKind.COMMANDS, term: int = 1, step: int = 10
    ) -> Entry:
        """Append and return an entry whose log time is `step` microseconds after that of the previous entry."""
        payload = encode_commands(commands) if kind is EntryKind.COMMANDS else b""
        return self._seal(kind, payload, term, step)

    def no_op(self, payload: bytes) -> Entry:
        """Append and return a no-op, such as a mark or a switch."""
        return self._seal(EntryKind.NO_OP, payload, 1, 10)

    def rise(self, *, level: int = LEVEL, version: int = 1, term: int = 1) -> Entry:
        """Append and return a membership entry that sets the group's feature level and state machine version."""
        membership = Membership(versions=Versions(level, version))
        return self._seal(EntryKind.MEMBERSHIP, encode_membership(membership), term, 10)

    def _seal(self, kind: EntryKind, payload: bytes, term: int, step: int) -> Entry:
        last = self.entries[-1] if self.entries else None
        at = EntryId(term, last.index + 1 if last else 1)
        log_time = (last.log_time if last else 1_000_000) + step
        self.entries.append(
            create_entry(group=self.group, at=at, kind=kind, log_time=log_time, payload=payload)
        )
        return self.entries[-1]


class Replica:
    """An applier with its log, which fires timers as a leader would."""

    def __init__(self, machine: type[StateMachine], *, level: int = LEVEL) -> None:
        self.log = Log()
        self.applier = Applier(machine, versions=Versions(level))

    @property
    def state(self) -> Any:
        return self.applier.machine

    def call(self, method: Any, *args: object) -> Result:
        """Apply a command in an entry of its own."""
        [result] = self.applier.apply(self.log.entry(sessionless(encode_call(method, *args))))
        return result

    def pass_time(self, micros: int) -> None:
        """Advance the log time, and fire the timers that are due."""
        self.applier.apply(self.log.entry(TICK, step=micros))
        while due := self.applier.timers.due_by(self.applier.log_time, 100):
            self.applier.apply(self.log.entry(*map(command_to_fire, due)))


def sessionless(body: bytes, *, machine: int = MACHINE, version: int = 1) -> Command:
    """Return a command without a session."""
    return Command(0, 0, 0, machine, version, body)


def numbered(
    session: int, sequence: int, body: bytes, *, answered_below: int = 1, machine: int = MACHINE
) -> Command:
    """Return the command with this sequence number in a session."""
    return Command(session, sequence, answered_below, machine, 1, body)


def opening(*, ordered: bool = False) -> Command:
    """Return the command that opens a session."""
    return sessionless(encode_call(Sessions.open, ordered=ordered), machine=SESSIONS)


def open_session(log: Log, applier: Applier, *, ordered: bool = False) -> int:
    """Open a session and return its id."""
    [result] = applier.apply(log.entry(opening(ordered=ordered)))
    return value_of(result)


def value_of(result: Result) -> int:
    """Decode the integer in a result's body."""
    return msgspec.msgpack.decode(result.body, type=int)


def feed(applier: Applier, entries: Sequence[Entry]) -> list[list[Result]]:
    """Apply entries in order, and return the results of each entry."""
    return [applier.apply(entry) for entry in entries]


def snapshot(state: Applier | StateMachine) -> list[bytes]:
    """Return the chunks of a snapshot."""
    return list(state.write(state.capture()))
