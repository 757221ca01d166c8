"""`FrameBuilder`, which moves an engine's queued calls into frames."""

from collections.abc import Callable, Sequence
from operator import attrgetter

from raftlog.client.engine.pending_calls import COMMAND, EXPIRED, CallState, PendingCall
from raftlog.client.engine.queues import CallQueues, CallsInFlight
from raftlog.client.engine.session import SessionKeeper
from raftlog.client.options import EngineOptions
from raftlog.core.ids import Index
from raftlog.machine.releases.call_signatures import declare
from raftlog.machine.result import Result
from raftlog.machine.state_machine import GROUPS
from raftlog.transport.client.consistency import LevelKind
from raftlog.transport.client.frames import (
    MAX_FRAME_CALLS,
    POSITION_ONLY,
    ClientFrame,
    Routing,
    encode_client_frame,
    encode_rows,
)
from raftlog.transport.client.watching import NOTHING

_QUEUED = CallState.QUEUED
_method = attrgetter("method")
_EMPTY_READ = encode_rows([(LevelKind.LINEARIZABLE, GROUPS, 1, POSITION_ONLY, 0)])


class FrameBuilder:
    """Builds frames from queued calls, assigns sequence numbers to commands, and records the calls as in flight.

    Invariants: the calls in flight never exceed `window_calls`, or `window_bytes` by more than one body; a command
    gets its sequence number when it is first sent, and keeps the number while its session lasts.
    """

    __slots__ = (
        "_hold_if_late",
        "_in_flight",
        "_limits",
        "_name_witnesses",
        "_queues",
        "_resolve",
        "_sessions",
        "client",
        "cluster_id",
        "group",
        "held",
        "routing",
    )

    def __init__(
        self,
        options: EngineOptions,
        queues: CallQueues,
        in_flight: CallsInFlight,
        sessions: SessionKeeper,
        resolve: Callable[[PendingCall, Result], None],
        hold_if_late: Callable[[PendingCall], bool],
        name_witnesses: Callable[[Sequence[PendingCall]], bytes],
    ) -> None:
        self._name_witnesses = name_witnesses
        self._limits = options.limits
        self._hold_if_late = hold_if_late
        self._queues = queues
        self._in_flight = in_flight
        self._sessions = sessions
        self._resolve = resolve
        self.group = options.group
        self.routing = options.routing
        self.cluster_id = options.cluster_id
        """The only cluster that may respond, or 0 until the first response."""
        self.client = 0
        """The value of `ClientFrame.client`."""
        self.held: list[PendingCall] = []
        """Rejected commands of an ordered session. No session command is sent until these are queued again."""

    def next_frame(self, reflected: Index, *, ping: bool) -> bytes | None:
        """Return the next frame, or None if there is nothing to send and `ping` is false.

        `reflected` is the highest index that the client has seen, and becomes the bound of `OWN_WRITES` queries.
        """
        queues, in_flight, sessions, limits = self._queues, self._in_flight, self._sessions, self._limits
        may_send = sessions.family is None or sessions.may_send()
        # Open the session lazily, so that a client that only reads never writes to the log.
        if sessions.current is None and sessions.opening is None and queues.has_unsent_command():
            sessions.open()
        # The frame's budget in calls and in bytes: what the flow control window has left.
        room = min(MAX_FRAME_CALLS, limits.window_calls - len(in_flight.calls))
        size = min(limits.frame_bytes, limits.window_bytes - in_flight.bytes)
        commands: list[PendingCall] = []
        queries: list[PendingCall] = []
        # Plain calls go first, because they include the command that opens the session.
        if queues.plain:
            size = self._pick_plain(commands, queries, room, size)
        rows = [
            (
                call.client_id,
                call.sequence,
                call.key_call_hash,
                call.machine,
                call.version,
                call.body,
                *call.sender_fields,
            )
            for call in commands
        ]
        if may_send and not self.held:
            self._pick_commands(commands, rows, room - len(commands) - len(queries), size)
        first_call = in_flight.next_number
        cancelled = in_flight.pop_cancelled() if in_flight.cancelled else ()
        if commands or queries:
            in_flight.add((commands, queries))
        elif not (ping or cancelled):
            return None
        return encode_client_frame(
            ClientFrame(
                group=self.group,
                routing=self.routing,
                cluster_id=self.cluster_id,
                first_call=first_call,
                commands=encode_rows(rows),
                queries=encode_rows([_query(call, reflected) for call in queries]),
                witnesses=self._name_witnesses(queries) if queries else b"",
                signatures=declare({*map(_method, commands), *map(_method, queries)}),
                cancelled=cancelled,
                client=self.client,
                session=self._sessions.family_session,
            )
        )

    def single_frame(
        self, call: PendingCall, routing: Routing, call_number: int, reflected: Index, witnesses: bytes
    ) -> bytes | None:
        """Return a frame for one call that bypasses the queues, or None if the session cannot number the call now."""
        commands = queries = b""
        if call.level is COMMAND:
            if (session := self._sessions.current) is None or not self._queues.in_session(call):
                return None
            if self._sessions.family is not None and not self._sessions.has_leases():
                return None
            answered_below = session.answered_below
            if session.next_number - answered_below >= self._limits.spread:
                return None
            session.assign_number(call)
            self._sessions.renewal.used = True
            commands = encode_rows(
                [(session.id, call.sequence, answered_below, call.machine, call.version, call.body)]
            )
        else:
            queries = encode_rows([_query(call, reflected)])
        return encode_client_frame(
            ClientFrame(
                group=self.group,
                routing=routing,
                cluster_id=self.cluster_id,
                first_call=call_number,
                commands=commands,
                queries=queries,
                witnesses=witnesses,
                signatures=declare((call.method,)),
                client=self.client,
                session=self._sessions.family_session,
            )
        )

    def confirmation_frame(self, routing: Routing, call_number: int) -> bytes:
        """Return an ordinary read that runs no query. Its success shows that the node's term was still the latest."""
        return encode_client_frame(
            ClientFrame(
                group=self.group,
                routing=routing,
                cluster_id=self.cluster_id,
                first_call=call_number,
                queries=_EMPTY_READ,
                client=self.client,
            )
        )

    def _pick_plain(
        self, commands: list[PendingCall], queries: list[PendingCall], room: int, size: int
    ) -> int:
        """Move up to `room` calls from the plain queue into the frame. Return the unused bytes of `size`."""
        queue = self._queues.plain
        while queue and room > 0 and size > 0:
            call = queue.popleft()
            if call.state is not _QUEUED:
                self._queues.finished -= 1
                continue
            if call.send_by and self._hold_if_late(call):
                continue
            (commands if call.level is COMMAND else queries).append(call)
            room -= 1
            size -= call.size
        return size

    def _pick_commands(
        self,
        picked: list[PendingCall],
        rows: list[tuple[object, ...]],
        room: int,
        size: int,
    ) -> None:
        """Move up to `room` session commands into the frame, and number those that are new to the session."""
        session, queue = self._sessions.current, self._queues.commands
        if session is None or not queue:
            return
        session_id, answered_below = session.id, session.answered_below
        free_sequences = self._limits.spread - (session.next_number - answered_below)
        self._sessions.renewal.used = True
        while queue and room > 0 and size > 0:
            call = queue[0]
            if call.state is not _QUEUED:
                queue.popleft()
                self._queues.finished -= 1
                continue
            if call.send_by and self._hold_if_late(call):
                queue.popleft()
                continue
            # A retry keeps its sequence number, so that the session table can deduplicate it. Other commands need
            # one.
            if call.client_id != session_id:
                if call.uncertain:  # it may have been applied in an expired session, so it cannot be resent
                    self._resolve(call, EXPIRED)
                    continue
                if free_sequences <= 0:
                    # A retry further back may hold the oldest number. It must overtake, or no number is ever freed.
                    if self._queues.move_numbered_to_front(session_id):
                        continue
                    break
                free_sequences -= 1
                session.assign_number(call)
            queue.popleft()
            picked.append(call)
            rows.append((session_id, call.sequence, answered_below, call.machine, call.version, call.body))
            room -= 1
            size -= call.size


def _query(call: PendingCall, reflected: Index) -> tuple[object, ...]:
    """Return the fields of a `Query`."""
    level = call.level
    assert level is not None, "a command among the queries"
    bound = reflected if level.bound is None else level.bound
    if call.seen is None:
        return level.promise, call.machine, call.version, call.body, bound
    seen, call.seen = call.seen, NOTHING  # a retry must not wait again, or it could miss its deadline
    return level.promise, call.machine, call.version, call.body, bound, seen
