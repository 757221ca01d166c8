"""`Engine`, which sends a group's calls in batches over one link, retries them, and gives each call one outcome.

A call waits in `CallQueues` until the `Connection` asks for a frame. `FrameBuilder` then moves the call to
`CallsInFlight`, and gives a command its session sequence number. The node's response either resolves the call or
sends it back to the queues, usually through the `RetryQueue`. `ExpiryTimer` finds the calls that time out.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from random import Random
from typing import Protocol

import msgspec

from raftlog.client.address_picker import AddressPicker
from raftlog.client.engine import pending_calls
from raftlog.client.engine.connection import Connection
from raftlog.client.engine.expiry import TICK, ExpiryTimer
from raftlog.client.engine.frame_builder import FrameBuilder
from raftlog.client.engine.pending_calls import (
    COMMAND,
    CallBatch,
    CallState,
    PendingCall,
    Round,
    deliver_results,
)
from raftlog.client.engine.queues import CallQueues, CallsInFlight
from raftlog.client.engine.retries import RetryQueue, read_refusal, retryable_refusal
from raftlog.client.engine.session import INQUIRY, SessionFamily, SessionKeeper
from raftlog.client.engine.witnessed_reads import WitnessedReads
from raftlog.client.options import EngineOptions
from raftlog.client.probes import ProbeStreams
from raftlog.core.entry import KeyId
from raftlog.core.ids import META_GROUP, ClusterId, GroupId, Index
from raftlog.machine.builtin.idempotency import FIRST_KEY_ID, key_fields
from raftlog.machine.builtin.sessions import NOT_RUN, PROBE
from raftlog.machine.event import BEGINNING, Position, history_of
from raftlog.machine.method import Call
from raftlog.machine.releases.call_signatures import Accepted, Adaptation, accepted_in
from raftlog.machine.result import Kind, Refusal, Result, refusal
from raftlog.machine.state_machine import GROUPS, MACHINE, SESSIONS
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.frames import (
    MISROUTED,
    ClientFrame,
    NodeFrame,
    ReplyRun,
    Routing,
    decode_node_frame,
    decode_runs,
    encode_client_frame,
)
from raftlog.transport.client.link import Dialer
from raftlog.transport.struct_codec import BadFrame
from raftlog.util.event_loop import call_soon_if_open
from raftlog.util.process.fork_safety import check_same_process, fork_count
from raftlog.util.waiting import DELAYS_LOGGER

_delays = logging.getLogger(DELAYS_LOGGER)
_QUEUED = CallState.QUEUED
_running_loop = asyncio._get_running_loop
EXECUTED = (Kind.OK, Kind.ERROR)
_INITIAL_BACKOFF = 0.02
_MAX_BACKOFF = 0.25
_MAX_RESPONSE_MARGIN = 0.25
"""The max seconds before its deadline in which a rejected command is no longer sent."""


class Successors(Protocol):
    """Finds the engines of the groups that have taken over a split group's keys."""

    def successors(self, group: GroupId) -> list[Engine]: ...

    def successor_for(self, group: GroupId, call: PendingCall) -> Engine | None: ...


class Engine:
    """Sends the encoded calls of one Raft group and returns their results.

    Invariants:
    - A call is in exactly one `CallState`, and gets one outcome, at the latest when its deadline passes.
    - A command is resent only if every earlier attempt definitely had no effect, or with its original session and
      sequence number. The session table then applies the command at most once.
    - A command's outcome is `FAILED` only if no attempt may have taken effect.
    - The calls in flight never exceed `window_calls`, or `window_bytes` by more than one body.
    - Every sequence number below the session's `answered_below` is answered or abandoned.
    - A query that has named witnesses gets the node's result only after its `ProbeRound` is confirmed.
    """

    ordered = False
    """Whether nodes must apply the session's commands in the order of their sequence numbers."""

    def __init__(
        self,
        addresses: Sequence[str],
        dialer: Dialer,
        random: Random,
        options: EngineOptions,
        on_directory: Callable[[bytes], object] = lambda encoded: None,
        picker: AddressPicker | None = None,
        probes: ProbeStreams | None = None,
    ) -> None:
        """Create the engine.

        `on_directory` is called with each encoded directory of state machines that a node sends. Without `probes`, the
        engine never contacts two nodes at once.
        """
        self._on_directory = on_directory
        self._loop = asyncio.get_running_loop()
        self._forks_at_open = fork_count()
        self._random = random
        self.limits = options.limits
        self._call_bytes = options.limits.call_bytes
        self._in_session = options.session or self.ordered

        # An unresolved call is in one of these three containers.
        self._queues = CallQueues(session=self._in_session)
        self._in_flight = CallsInFlight()
        self._retry_queue = RetryQueue(self._loop, self._requeue)
        self._expiry = ExpiryTimer(self._loop, self._unresolved_calls, self._expire)
        picker = picker or AddressPicker(addresses, random)
        self.connection = Connection(
            self,
            picker,
            dialer,
            options.limits,
            probes,
            follows_hints=options.follow,
            gathers_calls=options.gathers_calls,
        )
        self.witnessed_reads = (
            None if probes is None else WitnessedReads(self, self.connection, probes, random)
        )
        self._wake = self.connection.wake
        self._sessions = SessionKeeper(
            self._loop,
            self._queues,
            self._wake,
            ttl=options.session_ttl,
            ordered=self.ordered,
            on_rejected=self._on_session_rejected,
            on_lost=self._fail_waiting_commands,
            reflected=lambda: self.reflected,
        )
        self._frames = FrameBuilder(
            options,
            self._queues,
            self._in_flight,
            self._sessions,
            self._resolve,
            self._hold_if_late,
            (lambda queries: b"") if self.witnessed_reads is None else self.witnessed_reads.name_witnesses,
        )
        self._adaptations: dict[tuple[str, bytes], Adaptation] = {}
        """How to rewrite the calls of the methods that the nodes' class declares differently."""
        self._closed = False
        self._misrouted: list[PendingCall] = []
        """Calls for another state machine that were routed here before the directory was known.

        They are never resent.
        """

        self._successors: Successors | None = None
        """Set once the group is known to be split. The engine then sends only queries for the directory."""
        self._handed_over: dict[PendingCall, tuple[Engine, PendingCall]] = {}
        """The commands that may have run before a split, each with the engine and the call that get its result."""

        self._serves_class: Callable[[str], bool] = lambda owner: True
        self.on_disconnect: Callable[[], None] = lambda: None
        """Called when the engine has lost or left its link."""

        self._applied, self._reflected = _HighWaterMark(), _HighWaterMark()
        self._position = BEGINNING
        """The position in the event stream that the query results of the latest frame reflect."""
        self._delay_reason = ""
        """The node's explanation of why calls in flight are delayed, for timeout messages."""

    async def run(self) -> None:
        """Connect to a node and exchange frames whenever there are calls, until `finish` is called."""
        if self.witnessed_reads is None:
            return await self.connection.run()
        async with asyncio.TaskGroup() as tasks:
            choosing = tasks.create_task(self.witnessed_reads.run(), name="choose witnesses")
            await self.connection.run()
            choosing.cancel()
        return None

    @property
    def applied(self) -> Index:
        """A log index up to which the results so far reflect the log."""
        return self._applied.value

    @property
    def reflected(self) -> Index:
        """The highest log index that any result so far may reflect."""
        return self._reflected.value

    # Submitting calls.

    @property
    def time(self) -> float:
        """The current time on the event loop's clock, which deadlines use."""
        return self._loop.time()

    def queue_call(
        self,
        body: bytes,
        level: Level | None,
        timeout: float,
        machine: int,
        version: int,
        method: Call | None = None,
    ) -> tuple[PendingCall, asyncio.Future[Result]]:
        """Queue a call, and return it with a future that receives its result within `timeout` seconds."""
        loop = self._loop
        if _running_loop() is not loop:  # inlined check: saves a function call on the hot path
            self._check_loop()
        answer: asyncio.Future[Result] = loop.create_future()
        call = PendingCall(body, level, machine, version, loop.time() + timeout, len(body), method, answer)
        self._enqueue(call)
        return call, answer

    def queue_poll(
        self, body: bytes, seen: int, deadline: float, method: Call, on_result: Callable[[Result], None]
    ) -> PendingCall:
        """Queue a linearizable query that waits for a result with another digest than `seen`."""
        self._check_loop()
        call = PendingCall(body, Level.LINEARIZABLE, MACHINE, method.version, deadline, len(body), method)
        call.seen, call.on_result = seen, on_result
        self._enqueue(call)
        return call

    async def run_call(
        self,
        body: bytes,
        level: Level | None,
        timeout: float,
        machine: int,
        version: int,
        method: Call | None = None,
    ) -> Result:
        """Queue a call and wait for its result. Cancelling the caller abandons the call."""
        call, answer = self.queue_call(body, level, timeout, machine, version, method)
        try:
            return await answer
        except asyncio.CancelledError:
            self.abandon(call)
            raise

    async def run_with_key(
        self,
        key: str,
        body: bytes,
        timeout: float,
        machine: int,
        version: int,
        method: Call | None,
        alias: KeyId | None = None,
        *,
        is_probe: bool = False,
    ) -> Result:
        """Run a command with an idempotency key, which takes the place of a session and a sequence number.

        A probe only returns the command's stored result, or `NOT_RUN`.
        """
        self._check_loop()
        answer: asyncio.Future[Result] = self._loop.create_future()
        call = PendingCall(body, COMMAND, machine, version, self.time + timeout, len(body), method, answer)
        call.client_id, call.sequence, call.key_call_hash = key_fields(key, body, method)
        call.sender_fields = () if alias is None else (0, False, alias)
        if is_probe:
            _turn_into_probe(call)
        self._enqueue(call)
        try:
            return await answer
        except asyncio.CancelledError:
            self.abandon(call)
            raise

    async def query_with_position(
        self,
        body: bytes,
        level: Level | None,
        timeout: float,
        machine: int,
        version: int,
        method: Call | None = None,
    ) -> tuple[Result, Position]:
        """Run a query, and return its result with the position in the event stream that the result reflects."""
        self._check_loop()
        answer: asyncio.Future[tuple[Result, Position]] = self._loop.create_future()

        # Read the position in a callback, before the next frame overwrites it.
        def on_result(result: Result) -> None:
            if not answer.done():
                history = history_of(self.cluster_id, self._frames.group)
                answer.set_result((result, self._position.in_history(history)))

        call = PendingCall(
            body, level, machine, version, self._loop.time() + timeout, len(body), method, on_result=on_result
        )
        self._enqueue(call)
        try:
            return await answer
        except asyncio.CancelledError:
            self.abandon(call)
            raise

    def queue_bulk(
        self, bodies: Sequence[bytes], level: Level | None, deadline: float, machine: int, method: Call
    ) -> CallBatch:
        """Queue many calls that share a deadline and one future for all outcomes."""
        self._check_loop()
        bulk = CallBatch(len(bodies), self._loop.create_future())
        bulk.calls = [
            PendingCall(
                body, level, machine, method.version, deadline, len(body), method, None, bulk, position
            )
            for position, body in enumerate(bodies)
        ]
        for call in bulk.calls:
            self._enqueue(call)
        return bulk

    def abandon(self, work: PendingCall | CallBatch) -> None:
        """Abandon the calls of a cancelled caller.

        A sent call may still take effect, and an unsent call is never sent.
        """
        for call in work.calls if isinstance(work, CallBatch) else (work,):
            if call in self._handed_over:
                successor, copy = self._handed_over[call]
                successor.abandon(copy)
            if call.state is not CallState.DONE:
                self._cancel_at_node(call)
                self._cancel_call(call)
        self._wake()  # queued commands may wait for the released sequence numbers

    def _check_loop(self) -> None:
        if _running_loop() is not self._loop:
            check_same_process(self._forks_at_open)  # a forked child has no running loop, or another
            raise RuntimeError(pending_calls.OTHER_LOOP)

    def _enqueue(self, call: PendingCall) -> None:
        if self._closed or call.size > self._call_bytes:
            call.state = CallState.SENT  # so that `_resolve` does not count it as queued
            self._resolve(call, pending_calls.CLOSED if self._closed else pending_calls.too_large(call))
            return
        if self._adaptations:
            self._adapt_early(call)
        if call.level is COMMAND and call.machine != SESSIONS and self._in_session and not call.client_id:
            self._queues.commands.append(call)
        else:
            self._queues.plain.append(call)
        if call.deadline < self._expiry.due:
            self._expiry.watch(call.deadline)
        if self._successors is not None:
            self._hand_over()
        self._wake()

    # Attempts that blocking callers make in their own threads (see `blocking_attempts`).

    @property
    def address(self) -> str:
        """The address of the current link, or of the last link."""
        return self.connection.address

    @property
    def is_connected(self) -> bool:
        """Whether the engine has a link that it intends to keep."""
        return self.connection.connected and not (self.connection.draining or self._closed)

    @property
    def is_closed(self) -> bool:
        return self._closed

    @property
    def routing(self) -> Routing:
        return self._frames.routing

    @property
    def ping_frame(self) -> bytes:
        return encode_client_frame(ClientFrame(group=self._frames.group, cluster_id=self.cluster_id))

    def use_several_links(self) -> None:
        """Mark all later frames as one client's, so that closing one link does not release what the client holds."""
        self._frames.client = self._random.getrandbits(64)

    def frame_of(
        self, call: PendingCall, routing: Routing, call_number: int, witnesses: bytes = b""
    ) -> bytes | None:
        """Return the frame of a new call, or None if the call must be queued. Thread-safe.

        A command gets its sequence number here. `call_number` identifies the call's result on the link.
        """
        if self._closed or call.size > self._call_bytes:
            return None
        if self._adaptations:
            self._adapt_early(call)
        return self._frames.single_frame(call, routing, call_number, self.reflected, witnesses)

    def release(self, call: PendingCall) -> None:
        """Release the sequence number of a call whose caller has the outcome. Thread-safe."""
        self._sessions.release_sequences((call,))
        if self._queues.commands:  # they may wait for this sequence number, because of `ClientLimits.spread`
            call_soon_if_open(self._loop, self._wake)

    async def resume(
        self, call: PendingCall, routing: Routing, response: NodeFrame | None, result: Result | None
    ) -> Result:
        """Take over a call that was sent with `routing` and not executed, and return the call's final result.

        `response` is None if the link was lost. `result` is None then, and if witnesses have not confirmed the result.
        """
        if self._closed or call.state is CallState.DONE:
            return pending_calls.client_closed(call)
        answer = call.answer = self._loop.create_future()
        self._expiry.watch(call.deadline)
        if response is not None and response.machines:
            self._update_directory(response.machines)
        if routing is not self.routing and call.method and not self._serves_class(call.method.owner):
            self._misrouted.append(call)
        if result is None:
            self._resend([call])
        else:
            self._handle_failure(call, result)
            self._resolve_misrouted()
            self._hand_over()
        self._wake()
        final: Result = await answer
        return final

    def confirmation_frame(self, routing: Routing, call_number: int) -> bytes:
        """Return the frame with which a node confirms a read in place of its witnesses. Thread-safe."""
        return self._frames.confirmation_frame(routing, call_number)

    # Witnessed reads.

    def _handle_withheld(self, position: Position, runs: Sequence[ReplyRun]) -> None:
        """Handle results whose round has ended. Calls that were resent meanwhile have other numbers."""
        self._position = position
        self._handle_results(runs)
        self._wake()

    # Outcomes.

    def _resolve(self, call: PendingCall, result: Result) -> None:
        """Give a call its outcome. If the call is still queued, the queue skips it later."""
        queued = call.state is _QUEUED
        if call.known_result is not None and result.kind >= Kind.SESSION_EXPIRED:
            result = call.known_result
        self._resolve_all([call], [result])
        if queued:
            self._queues.count_finished()

    def _resolve_all(self, calls: Sequence[PendingCall], results: Sequence[Result]) -> None:
        """Resolve calls, and release their sequence numbers.

        Each step handles all calls of a frame at once, which saves 10 % of the cost of a call.
        """
        self._sessions.release_sequences(calls)
        deliver_results(calls, results)

    def _cancel_call(self, call: PendingCall) -> None:
        """Resolve a call whose caller was cancelled, without delivering a result."""
        queued = call.state is CallState.QUEUED
        call.answer = call.bulk = None
        self._resolve_all([call], [pending_calls.CANCELLED])
        if queued:
            self._queues.count_finished()

    def _cancel_at_node(self, call: PendingCall) -> None:
        if call.state is CallState.SENT and call.level is not COMMAND:
            self._in_flight.cancelled[id(call)] = call
            self._wake()

    def _unresolved_calls(self) -> list[PendingCall]:
        """Return all calls without an outcome, and some that have one."""
        queues = self._queues
        return [
            *self._in_flight.calls.values(),
            *self._frames.held,
            *self._retry_queue,
            *queues.plain,
            *queues.commands,
        ]

    def _expire(self, call: PendingCall) -> None:
        self._cancel_at_node(call)
        self._resolve(call, pending_calls.deadline_passed(call, self._waiting_reason(call)))

    def _waiting_reason(self, call: PendingCall) -> str:
        """Return an explanation of why a call is still unresolved, for its timeout message."""
        if call.state is CallState.SENT:
            last_rejection = (
                f"; an earlier attempt was rejected: {self._explain(call.last_refusal)}"
                if call.last_refusal
                else ""
            )
            return pending_calls.no_response(self.connection.address, self._delay_reason) + last_rejection
        family = self._sessions.family
        if family is not None and family.is_waiting(self._sessions) and self._queues.in_session(call):
            return "another shard has not confirmed that this client's session is still open"
        for candidate in (call, self._sessions.opening):
            if candidate is not None and candidate.last_refusal is not None:
                return self._explain(candidate.last_refusal)
        return (
            f"{self.connection.address} is busy with earlier calls"
            if self.connection.connected
            else self.connection.disconnected_reason
        )

    def _explain(self, rejection: Refusal) -> str:
        """Return a rejection's reason, and say so if it redirects to a node that does not respond."""
        leader = rejection.leader
        if leader is None or leader not in self.connection.unresponsive or leader not in rejection.reason:
            return rejection.reason
        return f"{rejection.reason.removesuffix(f'; ask {leader}')}, and {leader} does not respond"

    # Sending.

    def has_calls(self) -> bool:
        return self._queues.has_unsent()

    def next_frame(self, *, ping: bool) -> bytes | None:
        if (
            (reads := self.witnessed_reads) is not None
            and reads.unconfirmed
            and fork_count() == self._forks_at_open
        ):
            # This bypasses the window, which the withheld calls may fill.
            reads.on_leader_asked(number := self._in_flight.next_number)
            self._in_flight.next_number += 1
            return self._frames.confirmation_frame(self.routing, number)
        if not (ping or self._queues.commands or self._queues.plain or self._in_flight.cancelled):
            return None
        if fork_count() != self._forks_at_open:
            return None  # after a fork, the link and the session belong to the parent
        idle = not self._in_flight.calls
        frame = self._frames.next_frame(self.reflected, ping=ping)
        if idle and self._in_flight.calls:
            self.connection.expect_answer()
        return frame

    def farewell_frame(self) -> bytes | None:
        frames = self._frames
        return (
            encode_client_frame(ClientFrame(group=frames.group, may_return=True)) if frames.client else None
        )

    def cancel_frame(self, *, may_return: bool) -> bytes | None:
        # A node remembers only the last numbers, so the oldest queries, which are the slow queries, come last.
        calls = reversed(self._in_flight.calls.items())
        if not (numbers := tuple(number for number, call in calls if call.level is not COMMAND)):
            return None
        return encode_client_frame(
            ClientFrame(group=self._frames.group, cancelled=numbers, may_return=may_return)
        )

    # Receiving.

    @property
    def has_calls_in_flight(self) -> bool:
        return bool(self._in_flight.calls)

    @property
    def calls_in_flight(self) -> int:
        return len(self._in_flight.calls)

    @property
    def has_commands_in_flight(self) -> bool:
        return any(
            call.level is COMMAND and call.state is CallState.SENT for call in self._in_flight.calls.values()
        )

    def unrepeatable_calls(self) -> list[PendingCall]:
        calls = self._in_flight.calls.values()
        return [call for call in calls if call.state is not CallState.DONE and not self.can_resend(call)]

    def receive(self, frame: bytes) -> None:
        """Handle a frame from the node: resolve or retry its calls, and follow its leader hint."""
        response = decode_node_frame(frame)
        if not self._frames.cluster_id:  # bind to this cluster: no other would know the session
            self._frames.cluster_id = response.cluster_id
        self._position = Position(response.applied + 1, response.begun)
        self.connection.record_status(response)
        self._delay_reason = response.held_up_by
        if response.held_up_by:
            _delays.debug("%s", response.held_up_by)
        # Adopt the directory before the results, so that misrouted calls are routed correctly next time.
        if response.machines:
            self._update_directory(response.machines)
        self._handle_results(runs := decode_runs(response.replies))
        self.record_progress(response)
        if response.leader or response.members:
            self.connection.follow_hints(response)
        if self.witnessed_reads is not None:
            self.witnessed_reads.on_response(response, runs)

    def record_progress(self, response: NodeFrame) -> None:
        """Advance `applied` and `reflected`. Thread-safe."""
        self._applied.raise_to(response.applied)
        self._reflected.raise_to(max(response.applied, response.reflected))
        if response.unbound_session:
            self._sessions.on_unbound(response.unbound_session, response.applied)

    def _handle_results(self, runs: Sequence[ReplyRun]) -> None:
        """Match results to the calls in flight. Resolve the executed calls together, then handle the rest singly."""
        pop_call, done, size = self._in_flight.calls.pop, CallState.DONE, 0
        executed: list[PendingCall] = []
        outcomes: list[Result] = []
        unfinished: list[tuple[PendingCall, Result]] = []
        withheld: dict[Round, list[ReplyRun]] = {}
        for first, results in runs:
            for number, result in enumerate(results, first):
                if (call := pop_call(number, None)) is None:  # a duplicate result
                    continue
                size += call.size
                if call.state is done:  # already timed out or cancelled
                    continue
                if (round_ := call.round) is not None and not round_.is_confirmed:
                    if round_.is_confirmed is None:  # the call stays in flight
                        self._in_flight.calls[number] = call
                        size -= call.size
                        withheld.setdefault(round_, []).append((number, (result,)))
                    else:
                        self._queues.queue_again([call])
                elif result.kind in EXECUTED:
                    executed.append(call)
                    outcomes.append(result)
                else:
                    unfinished.append((call, result))
        self._in_flight.bytes -= size
        for round_, round_runs in withheld.items():
            round_.call_at_end(partial(self._handle_withheld, self._position, round_runs))
        self._resolve_all(executed, outcomes)
        for call, result in unfinished:
            if call.state is not done:
                self._handle_failure(call, result)
        if self._misrouted:
            self._resolve_misrouted()
        if self._successors is not None:
            self._hand_over()
        if executed:
            self.connection.record_success()

    def _handle_failure(self, call: PendingCall, result: Result) -> None:
        """Retry or resolve a call whose result is neither a success nor an error that the state machine declared."""
        kind, connection = result.kind, self.connection
        if call.client_id == self._sessions.abandoned > 0 and kind in (Kind.FAILED, Kind.SESSION_EXPIRED):
            self._resolve(call, pending_calls.session_lost(call))
            return
        if kind is Kind.SESSION_EXPIRED or kind is Kind.ANSWER_GONE:
            self._handle_lost_session(call, result)
            return
        if result == MISROUTED:
            self._handle_misrouted(call)
            return
        if call.method is not None and (accepted := accepted_in(result)) is not None:
            if (final := self._adapt(call, accepted)) is None:
                self._retry(call, Refusal(read_refusal(result.body).reason, None, 1))
                return
            result = final
        if kind is Kind.FAULT:
            connection.record_success()
        # An unknown outcome is final unless resending the call is safe.
        if kind is not Kind.UNKNOWN or self.can_resend(call):
            reason = retryable_refusal(call, result, connection.address, follows=connection.follows_hints)
            if reason is not None:
                self._retry(call, reason)
                return
        if kind is Kind.BAD_COMMAND:
            connection.record_success()
        self._resolve(call, result)

    def _handle_lost_session(self, call: PendingCall, result: Result) -> None:
        """Handle a command whose session has expired or whose result the session table has evicted.

        If no earlier attempt may have been applied, the command is retried in a new session. The exception is a
        non-empty `result.body`, which means that state bound to the session, such as a lock, was lost.
        """
        if call.sequence == INQUIRY:
            self._resolve(call, result)
            return
        if call.client_id >= FIRST_KEY_ID:
            self._resolve(call, result)
            return
        if (
            result.kind is Kind.SESSION_EXPIRED
            and self._sessions.mark_expired(call.client_id)
            and result.body
        ):
            self._fail_waiting_commands()
            if self._sessions.family is not None:
                self._sessions.family.end()
        if call.uncertain or not call.client_id or result.body:
            self._resolve(call, pending_calls.session_lost(call) if result.body else result)
            return
        self._sessions.release_sequences([call])
        call.last_refusal = Refusal("its session had expired before it arrived")
        self._retry_later(call, 0.0)

    def _fail_waiting_commands(self) -> None:
        """Fail the commands that may rely on what a lost session had bound, and so must not run in a new session."""
        for waiting in [*self._queues.commands, *self._retry_queue]:
            if waiting.state in (_QUEUED, CallState.DELAYED) and self._queues.in_session(waiting):
                self._resolve(waiting, pending_calls.session_lost(waiting))

    # Nodes with another class.

    def _adapt(self, call: PendingCall, accepted: Accepted) -> Result | None:
        """Rewrite a call that was rejected for its signature. Return a result instead if the nodes cannot run it."""
        assert call.method is not None, "only a typed call has a signature"
        body, method = call.original or (call.body, call.method)
        key = method.where, method.declaration
        adaptation = self._adaptations[key] = Adaptation(method, accepted)
        if adaptation.method.declaration == method.declaration:
            del self._adaptations[key]
        if isinstance(rewritten := adaptation.rewrite(body), Result):
            return rewritten
        call.rewrite(rewritten, adaptation.method)
        return None

    def _adapt_early(self, call: PendingCall) -> None:
        """Rewrite a new call like the last call of its method. If that fails, the nodes may have been upgraded."""
        if (method := call.method) and (
            adaptation := self._adaptations.get((method.where, method.declaration))
        ):
            if isinstance(body := adaptation.rewrite(call.body), bytes):
                call.rewrite(body, adaptation.method)

    # Other groups.

    @property
    def group(self) -> GroupId:
        return self._frames.group

    @property
    def cluster_id(self) -> ClusterId:
        """The only cluster that may respond, or 0 until the first response."""
        return self._frames.cluster_id

    def use_dialer(self, dialer: Dialer) -> None:
        """Switch to another dialer, and reconnect once the calls in flight are answered."""
        self.connection.use_dialer(dialer)

    def bind_to(self, cluster: ClusterId) -> None:
        """Accept responses only from `cluster`, unless the engine is already bound to a cluster."""
        self._frames.cluster_id = self._frames.cluster_id or cluster

    def route_by_directory(self, serves_class: Callable[[str], bool]) -> None:
        """Switch to routing by directory, and hand back for rerouting the calls that have had no effect.

        `serves_class` returns whether this group serves the methods of the class with a given name.
        """
        self._frames.routing = Routing.BY_DIRECTORY
        self._serves_class = serves_class
        self._reroute_calls()
        calls = [*self._in_flight.calls.values(), *self._queues.commands, *self._retry_queue]
        self._misrouted = [call for call in calls if call.method and not serves_class(call.method.owner)]
        self._resolve_misrouted()

    def _resolve_misrouted(self) -> None:
        """Resolve the misrouted calls that are not in flight, so that they are never resent to the wrong group."""
        for call in self._misrouted:
            if call.state not in (CallState.SENT, CallState.DONE):
                self._resolve(call, pending_calls.SENT_TO_FIRST if call.uncertain else MISROUTED)
        self._misrouted = [call for call in self._misrouted if call.state is CallState.SENT]

    def on_group_removed(self) -> None:
        """Stop renewing the session and hand back the pending calls, because the state machine was removed.

        The calls are rerouted, since another state machine may now have the same name or class.
        """
        self._sessions.retire()
        self._reroute_calls()

    def _update_directory(self, directory: bytes) -> None:
        try:
            self._on_directory(directory)
        except msgspec.DecodeError as error:
            raise BadFrame(f"malformed directory of state machines: {error}") from None

    def _reroute_calls(self) -> None:
        """Resolve as `MISROUTED` every call that has had no effect. Commands in flight wait for the node's result."""
        queries = [call for call in self._in_flight.calls.values() if call.level is not COMMAND]
        for call in [*queries, *self._queues.plain, *self._queues.commands, *self._retry_queue]:
            if call.state is not CallState.DONE and not call.uncertain and call.machine != SESSIONS:
                self._resolve(call, MISROUTED)

    def _handle_misrouted(self, call: PendingCall) -> None:
        """Handle a `MISROUTED` result, usually by handing the call back for rerouting.

        Commands that may already have been applied, and commands that maintain the session, must stay in this group.
        """
        group_removed = self._frames.group != META_GROUP and not self.is_split
        if group_removed and call.uncertain:
            self._resolve(call, pending_calls.MACHINE_REMOVED)
        elif not group_removed and (call.uncertain or (call.machine == SESSIONS and self._sessions.current)):
            self._retry(call, Refusal("the cluster has several state machines now"))
        else:
            self._resolve(call, MISROUTED)

    # Splits.

    @property
    def is_split(self) -> bool:
        return self._successors is not None

    def join_family(self, family: SessionFamily) -> None:
        """Let this engine's session end together with those in the other descendants of a split group."""
        self._sessions.join(family)

    def on_split(self, successors: Successors, seal: Index) -> None:
        """Pass the session and the calls to the groups that continue this group's log after the index `seal`."""
        self._successors = successors
        children = successors.successors(self.group) if self._sessions.has_opened else []
        self._sessions.fork_into([child._sessions for child in children])
        self._sessions.retire()
        for child in children:
            child._applied.raise_to(min(self.applied, seal))
            child._reflected.raise_to(min(self.reflected, seal))
        for call in list(self._in_flight.calls.values()):
            if call.state is CallState.SENT and call.level is not COMMAND and call.machine != GROUPS:
                self._cancel_at_node(call)
                self._resolve(call, MISROUTED)
        self._hand_over()

    def _hand_over(self) -> None:
        """Remove the waiting calls from a split group. Commands in flight wait for the node's result."""
        if self._successors is None:
            return
        self._sessions.renewal.stop()
        for call in [*self._queues.commands, *self._retry_queue, *self._queues.plain]:
            if call.state not in (_QUEUED, CallState.DELAYED) or call.machine == GROUPS:
                continue
            if call.uncertain and not self._sessions.follows_fork(call):
                self._resend_to_successor(self._successors, call)
            else:
                self._resolve(call, MISROUTED)
        self._wake_successors()

    def _resend_to_successor(self, successors: Successors, call: PendingCall) -> None:
        """Get the result of a command that may have run here from a child, which has a copy of the stored results."""
        copy = msgspec.structs.replace(call, state=_QUEUED, answer=None, bulk=None)
        if (successor := successors.successor_for(self.group, call)) is None:
            if call.client_id >= FIRST_KEY_ID or not (children := successors.successors(self.group)):
                self._resolve(call, pending_calls.SPLIT_MEANWHILE)
                return
            # No single child may run the command, but every child knows whether the command has run.
            successor = children[0]
            _turn_into_probe(copy)
        # The call keeps its sequence number here, which holds back `answered_below` in all children.
        was_queued, call.state = call.state is _QUEUED, CallState.SENT
        if was_queued:
            self._queues.count_finished()
        copy.on_result = partial(self._on_successor_result, call)
        self._handed_over[call] = successor, copy
        successor._enqueue(copy)

    def _on_successor_result(self, call: PendingCall, result: Result) -> None:
        del self._handed_over[call]
        if call.state is not CallState.DONE:
            self._resolve(call, MISROUTED if result == NOT_RUN else result)
        self._wake_successors()

    def _wake_successors(self) -> None:
        """Wake the engines whose commands may wait for a released sequence number, because of `ClientLimits.spread`."""
        if self._successors is not None and self._sessions.current is not None:
            for successor in self._successors.successors(self.group):
                successor._wake()

    # Retries.

    def can_resend(self, call: PendingCall) -> bool:
        """Return whether resending a call is safe: it is a query, has a sequence number, or maintains the session.

        Opening a second, unused session does no harm.
        """
        return call.level is not COMMAND or call.sequence > 0 or call.on_result is not None

    def _retry(self, call: PendingCall, reason: Refusal) -> None:
        """Resend a call: immediately if the rejection names another leader, otherwise after a delay."""
        call.last_refusal = reason
        _delays.debug("%s", reason.reason)
        if self.connection.follow_refusal(reason):
            self._queues.queue_again([call])
        else:
            self._retry_later(call, reason.retry_after / 1_000_000)

    def _retry_later(self, call: PendingCall, delay: float) -> None:
        """Queue the call again after `delay` seconds or, if that is 0, with exponential backoff."""
        call.tries += 1
        delay = delay or min(_INITIAL_BACKOFF * 2 ** min(call.tries, 10), _MAX_BACKOFF)
        pause = delay * (0.75 + self._random.random() / 2)
        if call.deadline and call.level is COMMAND and not call.uncertain:
            # A command that is in flight at its deadline has an unknown outcome. So the last attempt starts a little
            # early, and leaves time for another rejection.
            margin, remaining = min(delay / 4, _MAX_RESPONSE_MARGIN), call.deadline - self._loop.time()
            call.send_by = call.deadline - margin
            if pause <= remaining:
                pause = min(pause, remaining - 2 * margin)
        self._retry_queue.retry_after(call, pause)

    def _hold_if_late(self, call: PendingCall) -> bool:
        """Keep a rejected command back until it expires, if its `send_by` has passed. Return whether it was kept."""
        if call.uncertain or self._loop.time() <= call.send_by:
            return False
        self._retry_queue.retry_after(call, call.deadline - call.send_by + TICK)
        return True

    def _requeue(self, calls: Sequence[PendingCall]) -> None:
        self._queues.queue_again(calls)
        self._wake()

    def on_denied(self, reason: str) -> None:
        """Fail the queued calls that have had no effect, since waiting for their deadlines would not help."""
        for call in [*self._queues.plain, *self._queues.commands]:
            if call.state is CallState.QUEUED and not call.uncertain:
                self._resolve(call, refusal(Kind.FAILED, reason))

    def on_link_lost(self) -> None:
        if self.witnessed_reads is not None:
            self.witnessed_reads.on_link_lost()
        self._resend(self._in_flight.clear())
        self.on_disconnect()

    def _resend(self, calls: Iterable[PendingCall]) -> None:
        """Queue the calls of a lost link again if resending is safe, and resolve the other calls as unknown."""
        to_resend: list[PendingCall] = []
        for call in calls:
            if call.state is CallState.DONE:
                continue
            if not self.can_resend(call):
                self._resolve(call, pending_calls.link_lost(self.connection.disconnected_reason))
                continue
            # The command may have reached the node, so it can no longer be reported as failed.
            call.uncertain = call.level is COMMAND and call.sequence > 0
            to_resend.append(call)
        self._queues.queue_first(to_resend)
        self._resolve_misrouted()
        self._hand_over()

    # Closing.

    def _on_session_rejected(self, result: Result) -> None:
        """Fail the queued commands after a final rejection of the session, for example by the wrong cluster."""
        if self._closed:
            return
        for call in list(self._queues.commands):
            if call.state is CallState.QUEUED:
                self._resolve(call, pending_calls.no_session(call, result))

    async def close(self, timeout: float = 0.5) -> None:
        """Resolve all pending calls, then wait up to `timeout` seconds for a node to close the session."""
        if (session_closed := self.start_closing(timeout)) is not None:
            await session_closed

    def start_closing(self, timeout: float = 0.5) -> asyncio.Future[Result] | None:
        """Resolve all pending calls, and queue the command that closes the session.

        Return the future of that command, or None if there is no session or no link.
        """
        if self._closed:
            return None
        self._closed = True
        waiting = [*self._in_flight.calls.values(), *self._queues.commands, *self._queues.plain]
        for call in waiting + self._retry_queue.stop():
            if call.state is not CallState.DONE:
                self._resolve(call, pending_calls.client_closed(call))
        close_call = self._sessions.close(self.time + timeout)
        # An engine that has a session and has never had a link has just inherited the session.
        if close_call is None or self.is_split or (self.address and not self.connection.connected):
            return None
        close_call.answer = self._loop.create_future()
        self._expiry.watch(close_call.deadline)
        self._queues.plain.append(close_call)
        self._wake()
        return close_call.answer

    def finish(self) -> bool:
        """Make `run` close the link and return, after `close`. Return False if the caller must cancel `run` instead."""
        self._expiry.stop()
        self.on_disconnect()
        return self.connection.finish()


class _HighWaterMark:
    """The highest value that any thread has reported.

    Comparing and then assigning could lower the value in a race. Instead, a thread adds its value to a set, and then
    removes only lower values.
    """

    def __init__(self) -> None:
        self._values = {0}

    @property
    def value(self) -> int:
        return max(self._values.copy())

    def raise_to(self, value: int) -> None:
        if value > max(earlier := self._values.copy()):
            self._values.add(value)
            self._values -= earlier


def _turn_into_probe(call: PendingCall) -> None:
    call.method, call.machine, call.version, call.body, call.size = None, SESSIONS, 1, PROBE, len(PROBE)
