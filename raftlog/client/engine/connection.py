"""`Connection`, the owner of an engine's choice of node: dialing, giving up a link, and moving to the leader."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Protocol

from raftlog.client.address_picker import AddressPicker, ReplicaPicker
from raftlog.client.engine.dials import Dials, SharedLink, WatchedLink
from raftlog.client.engine.leader_search import LeaderSearch
from raftlog.client.engine.pending_calls import PendingCall
from raftlog.client.engine.watchdog import Verdict, Watchdog
from raftlog.client.options import ClientLimits
from raftlog.client.probes import ProbeStreams
from raftlog.core.ids import ClusterId, GroupId, Term
from raftlog.machine.result import Refusal
from raftlog.transport.client.frames import LeaderReport, NodeFrame
from raftlog.transport.client.link import Dialer, Link, LinkBroken, LinkDenied, LinkFull, close_quickly
from raftlog.transport.client.pieces import Progress
from raftlog.transport.struct_codec import BadFrame
from raftlog.util.event_loop import Wakeup

_SUSPECT_SECONDS = 0.4
"""How long other nodes may go on naming a dead leader."""
_DIAL_STAGGER = 1 / 4
"""The share of `dial_timeout` after which the next address is dialed as well."""
_TIMER_SLACK = 0.001
_GATHER_PASSES, _GATHER_SECONDS = 12, 0.01
"""The passes of the event loop for which calls gather, about as many as a call takes, and the max time for them."""

_LOST_STATUS = "Internal error from Core"
"""What gRPC reports in place of the node's reason, if a write meets the end of the stream."""


class LinkUser(Protocol):
    """The callbacks through which a `Connection` exchanges frames with its engine."""

    @property
    def group(self) -> GroupId: ...

    @property
    def cluster_id(self) -> ClusterId: ...

    def has_calls(self) -> bool:
        """Return whether any calls are waiting to be sent, so that a link is needed."""
        ...

    def next_frame(self, *, ping: bool) -> bytes | None:
        """Return the next frame to send, or None if there is nothing to send until `Connection.wake`.

        With `ping`, return an empty frame instead of None.
        """
        ...

    def farewell_frame(self) -> bytes | None:
        """Return the ping that sets `ClientFrame.may_return`, or None if the node keeps nothing for this client."""
        ...

    def cancel_frame(self, *, may_return: bool) -> bytes | None:
        """Return the ping that gives up all queries in flight, or None if there are none."""
        ...

    def receive(self, frame: bytes) -> None:
        """Handle a frame from the node.

        Raises:
            BadFrame: the frame is malformed.
        """
        ...

    @property
    def has_calls_in_flight(self) -> bool:
        """Whether any calls are in flight on the current link."""
        ...

    @property
    def calls_in_flight(self) -> int: ...

    @property
    def has_commands_in_flight(self) -> bool: ...

    def unrepeatable_calls(self) -> Sequence[PendingCall]:
        """Return the calls in flight that cannot safely be resent on another link."""
        ...

    def on_denied(self, reason: str) -> None:
        """Handle the case that every address has failed and the last node denied this client access."""
        ...

    def on_link_lost(self) -> None:
        """Handle the end of the link. The results of the calls in flight will never arrive."""
        ...


class Connection:
    """Maintains an engine's link to a node, and runs the loops that send and receive its frames.

    A link that works is left only for a link that is open: a better node is dialed in the background. A link is given
    up at once if it breaks, if its `Watchdog` says so, if the node redirects a call, or if the node is silent or
    stalled while another node knows the leader of a later term.

    Invariants: calls travel on at most one link; `on_link_lost` is called once after each link, before the next.
    """

    def __init__(
        self,
        user: LinkUser,
        addresses: AddressPicker,
        dialer: Dialer,
        limits: ClientLimits,
        probes: ProbeStreams | None = None,
        *,
        follows_hints: bool = True,
        gathers_calls: bool = False,
    ) -> None:
        self._probes = probes
        self._loop = asyncio.get_running_loop()
        self._user = user
        self._addresses = addresses
        self._dialer = dialer
        self._limits = limits
        self.follows_hints = follows_hints
        self._gathers_calls = gathers_calls
        self._wakeup = Wakeup()
        self.wake = self._wakeup.set
        """A callback that wakes the send loop. Bound directly to `Wakeup.set`, because it runs for every call."""
        self._dials: Dials | None = None
        self._wanted = ""
        """The leader that was named last, to which the engine moves as soon as a link to it is open."""
        self._is_seeking = False
        """Whether any other node will do, because the current node rejects every call."""
        self._awaited = ""
        """The address that the picker has named last, unless its failure is recorded."""
        self._avoid_until: dict[str, float] = {}
        """The time until which leader hints are ignored, by the address that has failed to connect."""
        self._suspect = "", 0.0
        """The address of the last link that broke, and until when redirects to it are ignored."""
        self.address = ""
        """The address of the current link, or of the last link."""
        self.connected = False
        self.draining = False
        """Whether the link is draining before a move. No new calls are sent while it drains."""
        self.disconnected_reason = "no node has been reached yet"
        """The reason why there is no link, for error messages."""
        self.unresponsive: set[str] = set()
        """The addresses that failed to connect or fell silent, and have sent nothing since. For error messages."""
        self._full_until = 0.0
        """The time until which connection failures are attributed to an earlier "too many clients" error."""
        self._end_reason: str | None = None
        """The reason for dropping the current link, or None while the link is in use."""
        self._last_failure: tuple[str, str] | None = None
        """The address and the reason of the last failed dial or dropped link, until a node sends a frame."""
        self._refused_since: float | None = None
        """When the current node's unbroken run of rejections began, if there is such a run."""
        self._ping_due = self._may_return = False
        self._finishing = False
        self._in_use = asyncio.Event() if isinstance(addresses, ReplicaPicker) else None
        """Wakes the watchdog of a placed group. With many shards, polling idle links would keep a client busy."""
        self._link_timeout: asyncio.Timeout | None = None
        self._watchdog = Watchdog(limits, Progress(), self._loop.time())
        self._search: LeaderSearch | None = None
        self.term: Term = 0
        """The term that a node has reported last, on this link or before; 0 if none has."""

    # Methods that the engine calls.

    def expect_answer(self) -> None:
        """Restart the watchdog, because a call was sent on an idle link."""
        if self._in_use is not None:
            self._in_use.set()
        self._watchdog.restart(self._loop.time())

    def record_status(self, response: NodeFrame) -> None:
        """Record the term and the progress that a frame on the current link reports."""
        self.term = response.term
        has_advanced = self._watchdog.record_applied(response.applied)
        if (search := self._search) is not None:
            search.silent_until = 0.0
            if has_advanced:
                search.stalled_until = 0.0

    def record_success(self) -> None:
        """Record that the node has executed a call, which resets the backoff and the run of rejections."""
        self._refused_since = None
        self._addresses.record_success(self.address)
        if self._is_seeking and not self.draining:
            self._want(self._wanted)

    def follow_hints(self, response: NodeFrame) -> None:
        """Adopt the members that a response lists, and dial the leader that the response names."""
        if not self.follows_hints:
            return
        if response.members:
            self._addresses.set_members(response.members, self.address)
        leader = response.leader
        if leader not in ("", self.address, self._wanted) and self.connected and not self.draining:
            if self._avoid_until.get(leader, 0.0) <= self._loop.time() and not self._avoids(leader):
                self._wanted = leader
                self._dial(leader)

    def follow_refusal(self, reason: Refusal) -> bool:
        """Record that the node has rejected a call, and move to the leader that it names. Return False for a stay."""
        if self._refused_since is None:
            self._refused_since = self._loop.time()
        if reason.leader in (None, self.address) or not self.follows_hints or self._avoids(reason.leader):
            return False
        self._move_to(reason.leader)
        return True

    def follow_verdict(self, verdict: Verdict) -> None:
        """Act on a watchdog's verdict about the current node. The verdict may concern a blocking caller's link."""
        if verdict.silent_seconds:
            self._addresses.record_silence(self.address)
            self.unresponsive.add(self.address)
            self.drop_link(f"the node was silent for {verdict.silent_seconds:.1f} s")
        elif verdict.is_suspect:
            self.suspect_leader()
        if verdict.is_stalled and self._search is not None:
            self._search.suspect(self._limits.ping_after, is_stalled=True)

    def suspect_leader(self) -> None:
        """Ping the node, and ask other nodes for a newer leader until the node responds."""
        if self._search is not None and self._search.silent_until <= self._loop.time():
            self._search.suspect(self._limits.silence_timeout, is_stalled=False)
            self._ping()

    def other_addresses(self) -> Sequence[str]:
        return self._addresses.others(self.address)

    def use_dialer(self, dialer: Dialer) -> None:
        """Switch to another dialer, and reconnect once the calls in flight are answered."""
        self._dialer = dialer
        if self._dials is not None:
            self._dials.dialer = dialer
            self._want("")
            self._wakeup.set()
        if self.connected:
            self._move_to(self.address)

    # Moving.

    def _avoids(self, address: str) -> bool:
        """Return whether a redirect to `address` would probably cost a timeout, as at the proxy of a dead node."""
        suspect, until = self._suspect
        return (address == suspect and self._loop.time() < until) or self._addresses.avoids(address)

    def _want(self, address: str) -> None:
        """Give up all attempts to connect, except for that to `address`."""
        self._wanted, self._is_seeking = address, False
        if self._dials is not None:
            self._dials.discard(except_for=address)

    def _dial(self, address: str, pause: float = 0.0) -> None:
        if self._dials is not None:
            self._dials.start(address, pause)

    def _on_dialed(self, address: str, error: LinkBroken | TimeoutError | None) -> None:
        self._wakeup.set()
        if error is None:
            if self.connected and (address == self._wanted or self._is_seeking):
                self._drain()
            elif self.connected and not self.draining:
                self._want(self._wanted)
            return
        self._avoid_until[address] = self._loop.time() + self._limits.avoid
        if isinstance(error, TimeoutError):
            self._addresses.record_silence(address)
        if not isinstance(error, LinkFull | LinkDenied):
            self.unresponsive.add(address)
        if address == self._wanted:
            self._wanted = ""
        elif self._is_seeking and self._refused_since is not None:
            self._refused_since -= self._limits.refusal_timeout  # try the next address at once
        if self.connected:
            return
        self._record_failure(address, error)
        if address == self._awaited:
            self._awaited = ""
            self._addresses.record_failure(full=isinstance(error, LinkFull))
        if isinstance(error, LinkDenied) and self._addresses.all_failed and self._dials is not None:
            if self._dials.pending.keys() <= self._avoid_until.keys():  # no first attempt is under way
                self._user.on_denied(str(error))

    def _move_to(self, leader: str) -> None:
        """Leave a link that is of no use, once the calls in flight are answered or the drain timeout passes."""
        if not self.draining:
            self._may_return = leader in self._avoid_until
            self._addresses.set_leader_hint(leader)
            self._want(leader if leader != self.address else "")
            self._drain()

    def _drain(self) -> None:
        if not self.draining:
            self.draining = True
            self._wakeup.set()
            self._loop.call_later(self._limits.drain, self._on_drain_timeout, self._link_timeout)

    def _on_drain_timeout(self, link: asyncio.Timeout | None) -> None:
        """Handle the drain timeout: drop the link if its calls can be resent, or else cancel the move."""
        if not self.draining or link is not self._link_timeout:
            return
        if not (self._user.unrepeatable_calls() or self._watchdog.is_transferring(self._loop.time())):
            self.drop_link(f"{self.address} named another leader and left calls unanswered")
        else:  # leaving now would make a call's outcome unknown, or waste its transfer
            self.draining = False
            self._want("")
            self._wakeup.set()

    # The link.

    def finish(self) -> bool:
        """Make `run` close the link gracefully and return.

        Return False if there is no link or calls are in flight. The caller must then cancel `run`.
        """
        if not self.connected or self._user.has_calls_in_flight:
            return False
        self._finishing = True
        self._end("the client was closed")
        return True

    async def run(self) -> None:
        """Connect to a node whenever there are calls to send, until `finish` is called."""
        async with asyncio.TaskGroup() as tasks:
            dials = self._dials = Dials(self._dialer, self._limits.dial_timeout, tasks, self._on_dialed)
            try:
                while not self._finishing:
                    await self._use_link(*await self._connect(dials))
            finally:
                self._dials = None
                await dials.close()

    async def _connect(self, dials: Dials) -> tuple[str, WatchedLink]:
        """Return the first link that opens. An address that does not respond delays the next only briefly."""
        next_at = 0.0
        while not dials.ready:
            self._wakeup.clear()
            if not self._user.has_calls():
                await self._wakeup.wait()
            elif self._awaited in dials.pending and self._loop.time() < next_at - _TIMER_SLACK:
                timer = self._loop.call_at(next_at, self._wakeup.set)
                await self._wakeup.wait()
                timer.cancel()
            else:
                if self._awaited in dials.pending:
                    self._addresses.record_failure()
                self._awaited, pause = self._addresses.next()
                next_at = self._loop.time() + pause + _DIAL_STAGGER * self._limits.dial_timeout
                dials.start(self._awaited, pause)
        address = self._wanted if self._wanted in dials.ready else next(iter(dials.ready))
        link, self._awaited = dials.take(address), ""
        self._addresses.record_connected(address)
        # A distant leader may take longer to respond than a node that redirects to it.
        self._want(self._wanted if self._wanted in dials.pending else "")
        return address, link

    def _record_failure(self, address: str, error: LinkBroken | TimeoutError) -> None:
        """Record why dialing failed, for error messages.

        A recent "too many clients" error is kept, because an overloaded node lets many attempts time out without a
        reason.
        """
        if isinstance(error, LinkFull):
            self._full_until = self._loop.time() + self._limits.avoid
        elif self._loop.time() < self._full_until:
            return
        reason = str(error) or f"no response within {self._limits.dial_timeout:g} s"
        self.disconnected_reason = f"{address} cannot be reached ({reason})"
        self._last_failure = address, self.disconnected_reason

    async def _use_link(self, address: str, link: WatchedLink) -> None:
        """Run the send, receive and watchdog loops on a link until it ends, then notify the engine."""
        self.address = address
        self.connected = True
        self._end_reason = self._refused_since = None
        self.draining = self._ping_due = self._may_return = False
        self._watchdog = Watchdog(self._limits, link.progress, self._loop.time())
        try:
            # The timeout has no deadline. `drop_link` triggers it to interrupt a blocked send.
            async with asyncio.timeout(None) as self._link_timeout, asyncio.TaskGroup() as tasks:
                reader = tasks.create_task(self._receive(link), name=f"read {address}")
                helpers = [tasks.create_task(self._watch(), name=f"watch {address}")]
                if self._probes is not None:
                    search = self._search = LeaderSearch(
                        self._probes,
                        lambda: self._user.group,
                        self._addresses_to_ask,
                        self._leave_if_replaced,
                    )
                    helpers.append(tasks.create_task(search.run(), name=f"replace {address}"))
                await self._send(link)
                for helper in helpers:
                    helper.cancel()
                if self._finishing:
                    # Closing ends the reader. Cancelling the reader first would leave gRPC with an unfinished read.
                    await link.close()
                reader.cancel()
        except TimeoutError:
            pass  # `drop_link` has recorded the reason
        finally:
            self.connected = False
            self._link_timeout = self._search = None
            drop_reason = f"the connection to {address} was closed: {self._end_reason}"
            if drop_reason.endswith(_LOST_STATUS) and self._last_failure and self._last_failure[0] == address:
                drop_reason = self._last_failure[1]
            self._last_failure = address, drop_reason
            self.disconnected_reason = (
                f"{address} named another node to ask" if self.draining else drop_reason
            )
            # A node ends the queries of a stream that closes, but other groups may keep this stream open.
            if isinstance(link, SharedLink) and (
                frame := self._user.cancel_frame(may_return=self._may_return)
            ):
                link.send_last(frame)
            self._user.on_link_lost()
            await (close_quickly(link) if address in self.unresponsive else link.close())
        if not self.draining:
            self._addresses.record_failure()

    def drop_link(self, reason: str) -> None:
        """Drop the link immediately, even in the middle of a send."""
        self._end(reason)
        if self._link_timeout is not None and not self._link_timeout.expired():
            self._link_timeout.reschedule(self._loop.time())

    def _end(self, reason: str) -> None:
        if self._end_reason is None:
            self._end_reason = reason
        self._wakeup.set()

    async def _watch(self) -> None:
        while self._end_reason is None:
            if self._user.has_calls_in_flight:
                verdict = self._watchdog.check(
                    self._loop.time(),
                    has_commands=self._user.has_commands_in_flight,
                    unrepeatable_bytes=sum(call.size for call in self._user.unrepeatable_calls()),
                )
                if verdict.should_ping:
                    self._ping()
                self.follow_verdict(verdict)
                await asyncio.sleep(verdict.pause)
            elif self._in_use is not None:
                self._in_use.clear()
                await self._in_use.wait()
            else:
                await asyncio.sleep(self._limits.ping_after)

    def _ping(self) -> None:
        self._ping_due = True
        self._wakeup.set()

    def _addresses_to_ask(self) -> Sequence[str]:
        """Behind one proxy, the nodes' own addresses may be reachable too, and asking them costs no call."""
        return self.other_addresses() or [each for each in self._addresses.reported if each != self.address]

    def _leave_if_replaced(self, reporter: str, report: LeaderReport) -> None:
        if self._user.cluster_id not in (0, report.cluster_id) or self._end_reason is not None:
            return
        if not self.term:  # only a later term than this shows a new leader
            self.term = report.term
        if report.term <= self.term or report.leader in ("", self.address):
            return
        if self._watchdog.is_transferring(self._loop.time()):
            return
        # Leaving makes the outcome of a command without a session unknown, so its node gets more time.
        is_overdue = self._watchdog.stalled_seconds(self._loop.time()) >= self._limits.ping_after
        if is_overdue or not self._user.unrepeatable_calls():
            # Behind a proxy, the leader's own address may be unreachable.
            is_known = report.leader in self.other_addresses()
            self._addresses.set_leader_hint(report.leader if is_known else reporter)
            # The node may only be slow, or a follower, so other groups that it leads must not avoid it.
            self.unresponsive.add(self.address)
            self.term = report.term
            self.drop_link(f"the node left calls unanswered, and {report.leader} became the leader")

    async def _send(self, link: WatchedLink) -> None:
        """Send the engine's frames until the link ends or has drained."""
        while self._end_reason is None:
            if not self._user.has_calls_in_flight:
                if self.draining:
                    await self._announce_return(link)
                    return
                if self._only_refuses() and not self._seek_other_node():
                    self._end("the node rejected every call")
                    return
            frame = None if self.draining else self._user.next_frame(ping=self._ping_due)
            if frame is None:
                self._wakeup.clear()
                await self._wakeup.wait()
                continue
            self._ping_due = False
            try:
                await link.send(frame)
            except LinkBroken as error:
                self._on_broken(error)
            if self._gathers_calls and self._user.calls_in_flight > 1:
                await self._gather_calls()

    async def _gather_calls(self) -> None:
        """Let the event loop run, so that the calls which arrive meanwhile share the next frame.

        A frame of queries costs a heartbeat round and a switch to the state machine's thread. An idle loop makes these
        passes within microseconds, so calls wait only while there is other work. A timer would delay them in any case.
        """
        until = self._loop.time() + _GATHER_SECONDS
        for _ in range(_GATHER_PASSES):
            await asyncio.sleep(0)
            if self._loop.time() >= until:
                return

    def _on_broken(self, error: LinkBroken) -> None:
        self._suspect = self.address, self._loop.time() + _SUSPECT_SECONDS
        self._end(str(error))

    async def _announce_return(self, link: WatchedLink) -> None:
        if self._may_return and (frame := self._user.farewell_frame()) is not None:
            with suppress(LinkBroken):
                received_at = link.progress.at
                await link.send(frame)
                # Closing could discard the frame. The drain timeout limits this wait.
                while link.progress.at == received_at and self._end_reason is None:
                    self._wakeup.clear()
                    await self._wakeup.wait()

    def _only_refuses(self) -> bool:
        """Return whether the node has rejected all calls for `refusal_timeout`, as a partitioned node would."""
        since = self._refused_since
        return since is not None and self._loop.time() - since > self._limits.refusal_timeout

    def _seek_other_node(self) -> bool:
        """Dial the next address, and keep asking this node meanwhile. Return False if only a new link can help."""
        self._refused_since = self._loop.time()
        for _ in range(2 if self.other_addresses() else 0):  # behind one address, a balancer may choose anew
            self._addresses.record_failure()
            address, pause = self._addresses.next()
            if address != self.address:
                self._is_seeking = True
                self._dial(address, pause)
                return True
        return False

    async def _receive(self, link: Link) -> None:
        try:
            while (frame := await link.receive()) is not None:
                self._last_failure = None
                if self.unresponsive:
                    self.unresponsive.discard(self.address)
                self._user.receive(frame)
                self._wakeup.set()
            self._end(f"{self.address} ended the stream")
        except LinkBroken as error:
            self._on_broken(error)
        except BadFrame as error:
            self._end(f"{self.address} sent a malformed frame: {error}")
        finally:
            self._end("reading was cancelled")  # gRPC cancels readers of a channel that closes
