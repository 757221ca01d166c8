"""Fills a client's frames with queued calls, as many as its limits allow.

The client's engine asks its `FrameBuilder` for each frame that it sends.
"""

from collections.abc import Callable

from raftlog.client.engine.errors import EXPIRED
from raftlog.client.engine.options import EngineOptions
from raftlog.client.engine.pending import COMMAND, CallState, PendingCall
from raftlog.client.engine.queues import CallQueues, CallsInFlight
from raftlog.client.engine.session import SessionKeeper
from raftlog.core.ids import Index
from raftlog.machine.result import Result
from raftlog.transport.clients.client_frames import ClientFrame, Query, encode_client_frame, encode_rows

_QUEUED = CallState.QUEUED


class FrameBuilder:
    """Takes calls from the queues, numbers the session's commands, and notes what is on the link.

    Invariants: at most `window_calls`, and `window_bytes` and one more body, are on the link; a command gets a sequence
    when it is sent first, and keeps it while its session lasts.
    """

    __slots__ = (
        "_in_flight",
        "_limits",
        "_queues",
        "_resolve",
        "_sessions",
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
    ) -> None:
        self._limits = options.limits
        self._queues = queues
        self._in_flight = in_flight
        self._sessions = sessions
        self._resolve = resolve
        self.group = options.group
        self.routing = options.routing
        self.cluster_id = options.cluster_id
        """The only cluster that may answer; 0 until one has."""
        self.held: list[PendingCall] = []
        """Commands of an ordered session that were refused for now: none is sent until these are queued again."""

    def next_frame(self, reflected: Index, *, ping: bool) -> bytes | None:
        """The next frame. None: there is nothing to send, and no `ping` is wanted. `reflected`: what the answers so
        far reflect at most."""
        queues, in_flight, sessions, limits = self._queues, self._in_flight, self._sessions, self._limits
        if sessions.current is None and sessions.opening is None and queues.has_open_command():
            sessions.open()
        room = limits.window_calls - len(in_flight.calls)
        size = min(limits.frame_bytes, limits.window_bytes - in_flight.bytes)
        commands: list[PendingCall] = []
        queries: list[PendingCall] = []
        if queues.plain:
            size = self._pick_plain(commands, queries, room, size)
        rows = [(0, 0, 0, call.machine, call.version, call.body) for call in commands]
        if not self.held:
            self._pick_commands(commands, rows, room - len(commands) - len(queries), size)
        first = in_flight.next_number
        if commands or queries:
            in_flight.begin((commands, queries))
        elif not ping:
            return None
        return encode_client_frame(
            ClientFrame(
                group=self.group,
                routing=self.routing,
                cluster_id=self.cluster_id,
                first_call=first,
                commands=encode_rows(rows),
                queries=encode_rows([_query(call, reflected) for call in queries]),
            )
        )

    def _pick_plain(
        self, commands: list[PendingCall], queries: list[PendingCall], room: int, size: int
    ) -> int:
        """Take from the queue of plain calls; returns how many bytes are left of `size`."""
        queue = self._queues.plain
        while queue and room > 0 and size > 0:
            call = queue.popleft()
            if call.state is not _QUEUED:
                self._queues.finished -= 1
                continue
            (commands if call.level is COMMAND else queries).append(call)
            room -= 1
            size -= call.size
        return size

    def _pick_commands(
        self,
        picked: list[PendingCall],
        rows: list[tuple[int, int, int, int, int, bytes]],
        room: int,
        size: int,
    ) -> None:
        """Take from the queue of the session's commands."""
        session, queue = self._sessions.current, self._queues.commands
        if session is None:
            return
        id, below, spare = session.id, session.answered_below, self._limits.spread - session.spread
        if queue:
            self._sessions.renewal.used = True
        while queue and room > 0 and size > 0:
            call = queue[0]
            if call.state is not _QUEUED:
                queue.popleft()
                self._queues.finished -= 1
                continue
            if call.client_id != id:
                if call.uncertain:  # its session has expired, and its answer with it
                    self._resolve(call, EXPIRED)
                    continue
                if spare <= 0:
                    break
                spare -= 1
                call.client_id = id
                call.sequence = session.next_number
                session.next_number += 1
            queue.popleft()
            picked.append(call)
            rows.append((id, call.sequence, below, call.machine, call.version, call.body))
            room -= 1
            size -= call.size


def _query(call: PendingCall, reflected: Index) -> Query:
    level = call.level
    assert level is not None, "a command among the queries"
    bound = reflected if level.bound is None else level.bound
    return Query(level.promise, call.machine, call.version, call.body, bound)
