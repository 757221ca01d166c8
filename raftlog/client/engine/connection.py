"""`Connection`, an engine's link to one node at a time: dialing, failure detection and moving to the leader."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Protocol

from raftlog.client.address_picker import AddressPicker, ReplicaPicker
from raftlog.client.options import ClientLimits
from raftlog.client.probes import ProbeStreams
from raftlog.core.ids import ClusterId, GroupId, Term
from raftlog.transport.client.frames import LeaderReport
from raftlog.transport.client.link import Dialer, Link, LinkBroken, LinkDenied, LinkFull, close_quickly
from raftlog.transport.struct_codec import BadFrame
from raftlog.util.event_loop import Wakeup

_SUSPECT_SECONDS = 0.4
"""How long other nodes may go on naming a dead leader."""
PING_GRACE = 1 / 8
"""The share of `ping_after` that a node has for responding to a ping, before other nodes are asked for their leader."""
_SEARCH_SECONDS = 0.05
"""The interval at which those nodes are asked."""
_MAX_SEARCHED_NODES = 4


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

    def can_resend_all(self) -> bool:
        """Return whether every call in flight can safely be resent on another link."""
        ...

    def on_denied(self, reason: str) -> None:
        """Handle the case that every address has failed and the last node denied this client access."""
        ...

    def on_link_lost(self) -> None:
        """Handle the end of the link. The results of the calls in flight will never arrive."""
        ...


class Connection:
    """Maintains an engine's link to a node, and runs the loops that send and receive its frames.

    A link is dropped when it breaks, when the node stays silent for `silence_timeout` despite pings, or when the
    node only rejects calls. If every call in flight is answered or can be resent, the link is also dropped when the
    node names another leader, or when the node is silent and another node knows the leader of a later term.

    Invariants: there is at most one link; `on_link_lost` is called once after each link, before the next link opens.
    """

    def __init__(
        self,
        user: LinkUser,
        addresses: AddressPicker,
        dialer: Dialer,
        limits: ClientLimits,
        probes: ProbeStreams | None = None,
    ) -> None:
        self._probes = probes
        self._loop = asyncio.get_running_loop()
        self._user = user
        self._addresses = addresses
        self._dialer = dialer
        self._limits = limits
        self._wakeup = Wakeup()
        self.wake = self._wakeup.set
        """A callback that wakes the send loop. Bound directly to `Wakeup.set`, because it runs for every call."""
        self._avoid_until: dict[str, float] = {}
        """For each address that failed to connect, the time until which a working node is not left for it."""
        self._suspect = "", 0.0
        """The address of the last link that broke, and until when redirects to it are ignored."""
        self.address = ""
        """The address of the current link, or of the last link."""
        self.connected = False
        self.draining = False
        """Whether the link is draining before a move to the leader. No new calls are sent while it drains."""
        self.disconnected_reason = "no node has been reached yet"
        """The reason why there is no link, for error messages."""
        self.unresponsive: set[str] = set()
        """The addresses that failed to connect or fell silent, and have sent nothing since. For error messages."""
        self._full_until = 0.0
        """The time until which connection failures are attributed to an earlier "too many clients" error."""
        self._end_reason: str | None = None
        """The reason for dropping the current link, or None while the link is in use."""
        self._refused_since: float | None = None
        """When the current node's unbroken run of rejections began, if there is such a run."""
        self._received_at = 0.0
        self._ping_due = self._may_return = False
        self._finishing = False
        self._in_use = asyncio.Event() if isinstance(addresses, ReplicaPicker) else None
        """Wakes the watchdog of a placed group. With many shards, polling idle links would keep a client busy."""
        self._link_timeout: asyncio.Timeout | None = None
        self.term: Term = 0
        """The term in the last frame of the current link."""
        self._is_suspected = asyncio.Event()
        """Set from `suspect_leader` until the node's next frame."""

    # Methods that the engine calls.

    def expect_answer(self) -> None:
        """Restart the silence timer, because a call was sent on an idle link."""
        if self._in_use is not None:
            self._in_use.set()
        self._received_at = self._loop.time()

    def record_success(self) -> None:
        """Record that the node has executed a call, which resets the backoff and the run of rejections."""
        self._refused_since = None
        self._addresses.record_success()

    def record_refusal(self) -> None:
        """Record that the node has rejected a call."""
        if self._refused_since is None:
            self._refused_since = self._loop.time()

    def reachable(self, address: str) -> bool:
        """Return whether `address` is worth moving to, which is false for a while after dialing it failed."""
        return self._avoid_until.get(address, 0.0) <= self._loop.time() and not self.avoids(address)

    def avoids(self, address: str) -> bool:
        """Return whether a redirect to `address` would probably cost a timeout, as at the proxy of a dead node."""
        suspect, until = self._suspect
        return (address == suspect and self._loop.time() < until) or self._addresses.avoids(address)

    def set_members(self, members: Sequence[str]) -> None:
        """Adopt the member addresses that the current node reported."""
        self._addresses.set_members(members, self.address)

    def move_to(self, leader: str) -> None:
        """Move to the node at `leader` once the calls in flight are answered or the drain timeout passes."""
        if not self.draining:
            self.draining, self._may_return = True, leader in self._avoid_until
            self._addresses.set_leader_hint(leader)
            self._wakeup.set()
            self._loop.call_later(self._limits.drain, self._on_drain_timeout, self._link_timeout)

    def suspect_leader(self) -> None:
        """Ping the node, and ask other nodes for a newer leader until the node responds."""
        if self._probes is not None and not self._is_suspected.is_set():
            self._is_suspected.set()
            self._ping()

    def use_dialer(self, dialer: Dialer) -> None:
        """Switch to another dialer, and reconnect once the calls in flight are answered."""
        self._dialer = dialer
        if self.connected:
            self.move_to(self.address)

    def _on_drain_timeout(self, link: asyncio.Timeout | None) -> None:
        """Handle the drain timeout: drop the link if its calls can be resent, or else cancel the move."""
        if not self.draining or link is not self._link_timeout:
            return
        if self._user.can_resend_all():
            self.drop_link(f"{self.address} named another leader and left calls unanswered")
        else:  # a call on this link cannot be repeated, so leaving now would make its outcome unknown
            self.draining = False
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
        while not self._finishing:
            while not self._user.has_calls():
                self._wakeup.clear()
                await self._wakeup.wait()
            address, pause = self._addresses.next()
            if pause:
                await asyncio.sleep(pause)
            try:
                async with asyncio.timeout(self._limits.dial_timeout):
                    link = await self._dialer.dial(address)
            except (LinkBroken, TimeoutError) as error:
                self._addresses.record_failure(full=isinstance(error, LinkFull))
                self._avoid_until[address] = self._loop.time() + self._limits.avoid
                if isinstance(error, TimeoutError):
                    self._addresses.record_silence(address)
                self._record_failure(address, error)
                if not isinstance(error, LinkFull | LinkDenied):
                    self.unresponsive.add(address)
                if isinstance(error, LinkDenied) and self._addresses.all_failed:
                    self._user.on_denied(str(error))
            else:
                await self._use_link(address, link)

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

    async def _use_link(self, address: str, link: Link) -> None:
        """Run the send, receive and watchdog loops on a link until it ends, then notify the engine."""
        self.address = address
        self.connected = True
        self._end_reason = self._refused_since = None
        self.draining = self._ping_due = False
        self.term = 0
        self._is_suspected.clear()
        self._received_at = self._loop.time()
        try:
            # The timeout has no deadline. `drop_link` triggers it to interrupt a blocked send.
            async with asyncio.timeout(None) as self._link_timeout, asyncio.TaskGroup() as tasks:
                reader = tasks.create_task(self._receive(link), name=f"read {address}")
                watchdog = tasks.create_task(self._watchdog(), name=f"watch {address}")
                search = tasks.create_task(self._search_for_leader(), name=f"replace {address}")
                await self._send(link)
                watchdog.cancel()
                search.cancel()
                if self._finishing:
                    # Closing ends the reader. Cancelling the reader first would leave gRPC with an unfinished read.
                    await link.close()
                reader.cancel()
        except TimeoutError:
            pass  # `drop_link` has recorded the reason
        finally:
            self.connected = False
            self._link_timeout = None
            drop_reason = f"the connection to {address} was closed: {self._end_reason}"
            self.disconnected_reason = (
                f"{address} named another node to ask" if self.draining else drop_reason
            )
            self._user.on_link_lost()
            await (close_quickly(link) if address in self.unresponsive else link.close())
        if not self.draining:
            self._addresses.record_failure()

    def leave_silent_node(self, reason: str) -> None:
        """Drop the link to a node that does not respond, and warn the client's other engines."""
        self._addresses.record_silence(self.address)
        self.unresponsive.add(self.address)
        self.drop_link(reason)

    def drop_link(self, reason: str) -> None:
        """Drop the link immediately, even in the middle of a send."""
        self._end(reason)
        if self._link_timeout is not None and not self._link_timeout.expired():
            self._link_timeout.reschedule(self._loop.time())

    def _end(self, reason: str) -> None:
        if self._end_reason is None:
            self._end_reason = reason
        self._wakeup.set()

    async def _watchdog(self) -> None:
        """Ping a silent node, and drop the link if the silence lasts.

        A node that is merely slow still answers pings.
        """
        limits = self._limits
        while True:
            if self._in_use is not None and not self._user.has_calls_in_flight:
                self._in_use.clear()
                await self._in_use.wait()
            silent = self._silent_seconds
            if silent >= limits.silence_timeout:
                self.leave_silent_node(f"the node was silent for {silent:.1f} s")
                return
            if silent < limits.ping_after:
                await asyncio.sleep(max(limits.ping_after - silent, 0.001))
                continue
            self._ping()
            await asyncio.sleep(limits.ping_after * PING_GRACE)
            if self._silent_seconds >= silent:
                self._is_suspected.set()
                await asyncio.sleep(limits.ping_after * (1 / 2 - PING_GRACE))

    @property
    def _silent_seconds(self) -> float:
        return self._loop.time() - self._received_at if self._user.has_calls_in_flight else 0.0

    def _ping(self) -> None:
        self._ping_due = True
        self._wakeup.set()

    async def _search_for_leader(self) -> None:
        """Probe other nodes while the current node is suspected, for at most `silence_timeout` at a time."""
        link = self._link_timeout
        asked: set[str] = set()

        def on_report(address: str, report: LeaderReport | None) -> None:
            asked.remove(address)
            if report is not None and link is self._link_timeout and self._is_suspected.is_set():
                self._leave_if_replaced(address, report)

        while self._probes is not None:
            await self._is_suspected.wait()
            await asyncio.sleep(_SEARCH_SECONDS)  # a leader that has only handed over responds meanwhile
            until = self._loop.time() + self._limits.silence_timeout
            while self._is_suspected.is_set() and self._loop.time() < until:
                for address in self._addresses.others(self.address)[:_MAX_SEARCHED_NODES]:
                    if address not in asked:
                        asked.add(address)
                        self._probes.stream_to(address).ask(self._user.group, partial(on_report, address))
                await asyncio.sleep(_SEARCH_SECONDS)
            self._is_suspected.clear()

    def _leave_if_replaced(self, reporter: str, report: LeaderReport) -> None:
        is_newer = report.term > self.term and report.leader not in ("", self.address)
        if is_newer and self._user.cluster_id in (0, report.cluster_id) and self._user.can_resend_all():
            # Behind a proxy, the leader's own address may be unreachable.
            is_known = report.leader in self._addresses.others(self.address)
            self._addresses.set_leader_hint(report.leader if is_known else reporter)
            # The node may only be slow, or a follower, so other groups that it leads must not avoid it.
            self.unresponsive.add(self.address)
            self.drop_link(f"the node was silent, and {report.leader} leads now")

    async def _send(self, link: Link) -> None:
        """Send the engine's frames until the link ends or has drained."""
        while self._end_reason is None:
            if not self._user.has_calls_in_flight:
                if self.draining:
                    await self._announce_return(link)
                    return
                if self._only_refuses():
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

    def _on_broken(self, error: LinkBroken) -> None:
        self._suspect = self.address, self._loop.time() + _SUSPECT_SECONDS
        self._end(str(error))

    async def _announce_return(self, link: Link) -> None:
        if self._may_return and (frame := self._user.farewell_frame()) is not None:
            with suppress(LinkBroken):
                received_at = self._received_at
                await link.send(frame)
                # Closing could discard the frame. The drain timeout limits this wait.
                while self._received_at == received_at and self._end_reason is None:
                    self._wakeup.clear()
                    await self._wakeup.wait()

    def _only_refuses(self) -> bool:
        """Return whether the node has rejected all calls for `refusal_timeout`, as a partitioned node would."""
        since = self._refused_since
        return since is not None and self._loop.time() - since > self._limits.refusal_timeout

    async def _receive(self, link: Link) -> None:
        try:
            while (frame := await link.receive()) is not None:
                self._received_at = self._loop.time()
                self._is_suspected.clear()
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
