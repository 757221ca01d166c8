"""Reads the frames between clients and nodes: counts reads, retries and redirections, and compares answers (C1)."""

from typing import Any

import msgspec

from jepsen_like.sim.node.context import NodeTierContext
from jepsen_like.sim.verdict import Violation
from raftlog.core.entry import Command
from raftlog.core.ids import GroupId
from raftlog.machine.result import Kind, Result
from raftlog.transport.clients.client_frames import (
    decode_client_frame,
    decode_node_frame,
    decode_queries,
    decode_runs,
)
from raftlog.transport.clients.levels import Promise

_commands = msgspec.msgpack.Decoder(list[Command])
_call = msgspec.msgpack.Decoder(list[Any])
_SESSION_EVENTS = {"open": "opened", "renew": "renewed", "close": "closed"}
_SESSIONS = 0
"""The machine that keeps the sessions."""
_ANSWERS = (Kind.OK, Kind.ERROR, Kind.FAULT, Kind.BAD_COMMAND, Kind.SKIPPED)
"""Results of commands that were executed."""


class ClientTraffic:
    """Independent of clients and nodes: it sees only what arrives.

    Invariant: a command that is sent again gets the same answer (C1).
    """

    def __init__(self, context: NodeTierContext) -> None:
        self._context = context
        self._count = context.trace.count
        self._calls: dict[tuple[str, GroupId, int], tuple[int, int]] = {}
        """The session and sequence number of each call, by client, group and call."""
        self._answers: dict[tuple[GroupId, int, int], Result] = {}
        self._asked: set[tuple[int, int]] = set()
        """Commands that have arrived somewhere, by session and sequence."""
        self._at: dict[int, str] = {}
        """The node that each session last sent a command to."""

    def client_frame(self, origin: str, target: str, frame: bytes) -> None:
        """A client's frame has reached a node."""
        asked = decode_client_frame(frame)
        if asked.queries:
            self._count("event/read")
            if any(query.level == Promise.LEASE for query in decode_queries(asked.queries)):
                self._count("event/lease-read")
        if asked.commands:
            for number, command in enumerate(_commands.decode(asked.commands), asked.first_call):
                self._command(target, command)
                if command.client_id:
                    self._calls[origin, asked.group, number] = command.client_id, command.sequence

    def node_frame(self, origin: str, client: str, frame: bytes) -> None:
        """A node's frame has reached a client.

        Raises:
            Violation: a command has another answer than before.
        """
        answered = decode_node_frame(frame)
        if answered.leader:
            self._count("event/redirect")
        for first, results in decode_runs(answered.replies):
            for number, result in enumerate(results, first):
                name = self._calls.get((client, answered.group, number))
                if name is not None and result.kind in _ANSWERS:
                    self._compare(origin, answered.group, name, result)

    def _compare(self, node: str, group: GroupId, name: tuple[int, int], result: Result) -> None:
        known = self._answers.setdefault((group, *name), result)
        if known != result and not (self._context.groups[group].machines.edited or self._context.diverged):
            raise Violation(
                "C1", f"{node} answers command {name[1]} of session {name[0]:x} with {result}, it was {known}"
            )

    def _command(self, target: str, command: Command) -> None:
        if command.machine == _SESSIONS:
            self._count(f"event/session-{_SESSION_EVENTS[_call.decode(command.body)[0]]}")
        if not command.client_id:
            return
        name = command.client_id, command.sequence
        if name in self._asked:
            self._count("event/retry")
        self._asked.add(name)
        if self._at.setdefault(command.client_id, target) != target:
            self._count("event/session-resumed")
            self._at[command.client_id] = target
