"""`OwnNode`, the API through which a front end calls the node in its own process."""

import asyncio
import copy
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, Never, ParamSpec, Self, TypeVar

import msgspec

from raftlog.admin.reports.record_groups import RECORD_GROUPS, RecordGroupStatus
from raftlog.client import Compacted
from raftlog.core.entry import Command
from raftlog.core.group_list import NO_GROUPS
from raftlog.core.ids import META_GROUP, ClusterId, GroupId, Index, Micros, NodeId, Term
from raftlog.core.membership import Member
from raftlog.core.split import replacing_split
from raftlog.machine.call_errors import CallFailed, CallForbidden
from raftlog.machine.calls import decode_result, encode_call, is_query, version_of
from raftlog.machine.event import Emitted, Position
from raftlog.machine.invalid_defaults import lenient_decoder
from raftlog.machine.method import Method
from raftlog.machine.result import Kind, Refusal, Result, refusal
from raftlog.machine.routing.split_routing import is_rejected_by_split
from raftlog.machine.state_machine import MACHINE, StateMachine
from raftlog.node import Node
from raftlog.node.remote_view import ReplicaView, read_events
from raftlog.server.access import AccessRole, Permit, Scope
from raftlog.server.address import Address
from raftlog.server.context import ServerContext
from raftlog.server.front_end.placed_group import PlacedGroup
from raftlog.server.leadership import leading
from raftlog.server.services.dispatcher import Request
from raftlog.server.services.failures import CALL_FAILURES
from raftlog.server.services.routing import (
    STILL_STARTING,
    RunningMachine,
    end_of_parent,
    is_forwarded,
    name_of,
)
from raftlog.transport.client.consistency import Level
from raftlog.util.event_loop import future_of_callback
from raftlog.util.units import Duration, to_seconds

P = ParamSpec("P")
R = TypeVar("R")
_FollowSplit = Callable[[], Awaitable[Result]]

CURRENT_PERMIT: ContextVar[Permit | None] = ContextVar("client of a front end", default=None)
"""The permit of the connection that the current task serves. None allows every call."""

_ABSENT_SECONDS = 0.25
"""How long `wait_for_change` waits for a group that does not run here."""
_RECHECK_SECONDS = 1.0
"""The longest wait for a leader change. A new replica can lead before calls may use it, and no event says when."""


class MemberInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A member of a group, as `OwnNode.status` reports it."""

    id: NodeId
    name: str
    peer_address: str
    """The `host:port` that other nodes connect to."""
    client_address: str
    """The `host:port` that raftlog's own clients connect to, which is not the front end's address."""
    is_voter: bool


class GroupInfo(msgspec.Struct, frozen=True, kw_only=True):
    """What one node knows about a group at one instant. A node that is cut off may report outdated values."""

    leader: NodeId | None
    term: Term
    committed: Index
    """The highest index that the node knows to be committed."""
    applied: Index
    members: tuple[MemberInfo, ...]
    """The voters and learners, ordered by id."""


class OwnNode:
    """A front end's view of its local node.

    The `group` argument of the methods is relative to the front end's state machine: 0 is its own group, whichever id
    that has in the cluster, and 1 to `attached_groups` are its attached groups.

    Queries are linearizable, unless you call them through `with_local_reads`.

    Commands are sent without a session. If a response is lost, the call raises `CallUnknown`, and only the front
    end's client can decide whether to retry. A call made while serving a connection needs the role of that
    connection's client.

    An exception in the front end's `serve` closes only its connection, and `run` is started again after an exception.
    Both count as internal errors, except that `serve` may raise `ConnectionError`, `TimeoutError` or `CallError` to
    end a connection.

    For a placed state machine, the front end runs on every node. Unless `is_local`, calls are forwarded, no query is
    local, and `leader`, `members` and the like are as of the last `catch_up`, `wait_for_change` or `events`.
    While the front end has connections, the node also updates them twice a second. The same holds for an attached
    group unless `has_replica`, except that the node does not update them by itself, and that a command which is still
    queued for forwarding is dropped if its caller is cancelled.

    Example:
        async def serve(self, reader, writer):
            while (line := await reader.readline()).endswith(b"\\n"):
                total = await self.node.call(0, Counter.add, int(line))
                writer.write(str(total).encode())
    """

    def __init__(
        self,
        context: ServerContext,
        node: Callable[[], Node | None],
        advertised: Address,
        group: GroupId = META_GROUP,
        *,
        has_own_port: bool = False,
        always_forwards: bool = False,
        is_attached: bool = False,
    ) -> None:
        """Create the view of one state machine.

        Args:
            context: the server's shared state.
            node: returns the running node, or None while there is none.
            advertised: the address at which clients reach the front end.
            group: the id of the state machine's group in the cluster.
            always_forwards: forward the calls of a placed group even if this node has a replica, so that queries
                never go back in time when replicas move.
            is_attached: the view serves the calls of a home's view for one attached group.
        """
        self._context = context
        self._node = node
        self._group = group
        self._placed = PlacedGroup(lambda: context.gateway, group, sheds_commands=is_attached)
        self._attached_views: dict[int, OwnNode] = {}
        self._attached_as_of = NO_GROUPS
        self._always_forwards = always_forwards
        self._reads_locally = False
        self.advertised = advertised
        self.has_own_port = has_own_port
        """Whether the front end listens at `--machine-front-end` instead of `--front-end`."""

    @property
    def machine_name(self) -> str:
        """The name of the front end's state machine; empty if it is not running."""
        node = self._node()
        return "" if node is None else name_of(node, self._group)

    @property
    def id(self) -> NodeId:
        """The node's id."""
        return self._context.directory.node

    @property
    def cluster(self) -> ClusterId:
        """The cluster's id; 0 while the node belongs to none."""
        node = self._node()
        return ClusterId(0) if node is None else node.cluster_id

    @property
    def is_local(self) -> bool:
        """Whether calls use this node's own replica. For a placed state machine, this changes as replicas move."""
        return self._running(0) is not None

    @property
    def attached_groups(self) -> int:
        """The number of the state machine's attached groups that this node knows."""
        return len(self._attached())

    def has_replica(self, group: int) -> bool:
        """Return whether the group's calls use this node's own replica, as `is_local` does for group 0."""
        if group and (attached := self._attached().get(group)):
            return attached.is_local
        return self._running(group) is not None

    def leader(self, group: int) -> NodeId | None:
        """Return the id of the group's leader, or None if this node knows no leader."""
        if group and (attached := self._attached().get(group)):
            return attached.leader(0)
        node = self._running(group)
        if node is not None:
            return node.leader_id(self._group)
        return None if (leader := self._view(group).leader) == self.id else leader

    def leading(self) -> AbstractAsyncContextManager[Term]:
        """Wait until this node leads and has caught up, and run a block for as long as it leads: see `Server.leading`.

        Raises:
            LeadershipLost: this node has stopped leading, so the block was cancelled.
        """
        return leading(lambda: None if (node := self._node()) is None else (node, self._group))

    def term(self, group: int) -> Term:
        """Return the group's current term, or 0 if the group does not run here."""
        if group and (attached := self._attached().get(group)):
            return attached.term(0)
        node = self._running(group)
        return self._view(group).term if node is None else node.term(self._group)

    def log_time(self, group: int) -> Micros | None:
        """Return the log time that a command would get now, or None unless this node leads the group."""
        if group and (attached := self._attached().get(group)):
            return attached.log_time(0)
        node = self._running(group)
        return None if node is None else node.log_time(self._group)

    def members(self, group: int) -> tuple[NodeId, ...]:
        """Return the ids of the group's members, including learners."""
        if group and (attached := self._attached().get(group)):
            return attached.members(0)
        node = self._running(group)
        return self._view(group).members if node is None else node.member_ids(self._group)

    def status(self, group: int) -> GroupInfo:
        """Return the group's leader, progress and members. This sends no request, so it works without a quorum.

        While the state machine is not running, the status has no leader and no members.

        Example:
            voters = [member.name for member in self.node.status(0).members if member.is_voter]
        """
        if group and (attached := self._attached().get(group)):
            return attached.status(0)
        committed = applied = self.applied(group)
        known: Sequence[Member] = ()
        if node := self._running(group):
            status = node.status(self._group)
            committed, known = status.committed, status.membership.members
        elif node := self._forwarding(group):
            known = node.status(META_GROUP).membership.members  # a remote replica reports only ids
        ids, voters = self.members(group), self.voters(group)
        members = tuple(
            MemberInfo(
                id=member.id,
                name=member.name,
                peer_address=member.peer_address,
                client_address=member.client_address or member.peer_address,
                is_voter=member.id in voters,
            )
            for member in known
            if member.id in ids
        )
        return GroupInfo(
            leader=self.leader(group),
            term=self.term(group),
            committed=committed,
            applied=applied,
            members=members,
        )

    def machines(self) -> dict[str, OwnNode]:
        """Return an `OwnNode` for each state machine or shard, by name, for work across state machines."""
        if (node := self._node()) is None:
            return {}
        return {
            group.name: self.machine_by_id(group.id)
            for group in node.machines.directory.topology.groups
            if group.is_public and not group.is_attached and node.machines.class_of(group.id) is not None
        }

    def machine_by_id(self, machine_id: int) -> OwnNode:
        """Return the `OwnNode` that has this `machine_id`. The state machine may have been split or removed."""
        other = OwnNode(self._context, self._node, self.advertised, GroupId(machine_id), always_forwards=True)
        return other.with_local_reads() if self._reads_locally else other

    def with_local_reads(self) -> Self:
        """Return a view whose queries read this node's replica, which is faster and needs no quorum, but may be stale.

        Such a query reflects every command whose result a front end of this node has received, and after `catch_up`
        all commands that were acknowledged before. The state machines that the view returns read locally too.

        Example:
            total = await node.with_local_reads().call(0, Counter.read)
        """
        if self._reads_locally:
            return self
        view = copy.copy(self)  # shares the queues that keep commands in order
        view._reads_locally = True
        return view

    def children(self) -> dict[int, Position]:
        """Return the `machine_id` of each shard into which this state machine or shard was split; usually none.

        The values are the position at which this group's events end, and those of the new shards begin.
        """
        if (node := self._node()) is None or (end := end_of_parent(node, self._group)) is None:
            return {}
        split = replacing_split(node.machines.listed.splits, self._group)
        return dict.fromkeys(split.children_of(self._group).values() if split else (), end)

    @property
    def machine_id(self) -> GroupId:
        """The id of the state machine's group. A later state machine with the same name gets a new id."""
        return self._group

    @property
    def machine_class(self) -> type[StateMachine] | None:
        """The state machine's class; None if it is not running."""
        node = self._node()
        return None if node is None else node.machines.class_of(self._group)

    def applied(self, group: int) -> Index:
        """Return the index of the last entry that local queries reflect."""
        if group and (attached := self._attached().get(group)):
            return attached.applied(0)
        node = self._running(group)
        return self._view(group).applied if node is None else node.applied(self._group)

    async def wait_for_change(self, group: int) -> None:
        """Wait until `applied` or `leader` changes. Wakeups may be spurious, so call this in a loop."""
        if group and (attached := self._attached().get(group)):
            await attached.wait_for_change(0)
            return
        if self._forwarding(group):
            await self._placed.wait_for_change()
        elif (node := self._running(group)) is None:
            await asyncio.sleep(_ABSENT_SECONDS)
        else:
            await node.wait_for_change(self._group)

    async def wait_for_any_leader_change(self) -> None:
        """Wait until this node may have begun or ceased to lead any group. Call this in a loop."""
        if (node := self._node()) is None:
            await asyncio.sleep(_ABSENT_SECONDS)
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(_RECHECK_SECONDS):
                await node.any_leader_changed.wait()

    def restored_at(self, group: int) -> Index:
        """Return the last index of the backup from which the cluster was restored, or 0 if it never was."""
        if group and (attached := self._attached().get(group)):
            return attached.restored_at(0)
        node = self._running(group)
        return self._view(group).restored_at if node is None else node.restored_at(self._group)

    @staticmethod
    def event_decoder(kind: type[Any]) -> Callable[[bytes], Any]:
        """Return the function that decodes the `body` of an event of this class, as subscribers do."""
        return lenient_decoder(kind)

    async def events(
        self, group: int, start: Position, *, wait: Duration = 0.0, kinds: tuple[str, ...] = ()
    ) -> tuple[Sequence[Emitted], Position]:
        """Return a batch of events from `start` on, and the position at which to continue.

        If nothing is new, wait up to `wait` for an event whose class is named in `kinds` (empty: any
        event). The batch is then empty, and its position skips only events of other classes.

        Raises:
            Compacted: this node no longer has the events at `start`.
            CallFailed: the state machine does not run here, emits no events, or its state cannot be trusted.
        """
        wait = to_seconds(wait)
        if group and (attached := self._attached().get(group)):
            return await attached.events(0, start, wait=wait, kinds=kinds)
        node = self._running(group)
        if (
            (own := self._node())
            and (end := end_of_parent(own, self._group))
            and own.machines.listed.was_removed(self._group)
        ):
            raise Compacted(start, end)
        if self._forwarding(group):
            batch = await self._placed.events(start, wait, kinds)
        elif (
            node is None
            or not node.serves_events(self._group)
            or (stream := node.events(self._group)) is None
        ):
            raise CallFailed("events", Refusal("this node has no events of the state machine"))
        else:
            batch = await read_events(stream, start, wait, kinds)
        if batch.is_gone:
            raise Compacted(start, batch.end)
        return batch.rows, batch.end

    def report_serving(self, group: int, *, can_serve: bool) -> None:
        """Report whether this front end could serve a group as its leader, if clients must connect to the leader.

        A leader that cannot serve, or has no front end, hands over to a voter that can, whatever the priorities are.
        Repeat the report periodically: it has no effect without a local replica.

        Example:
            self.node.report_serving(0, can_serve=True)
        """
        if group and (attached := self._attached().get(group)):
            attached.report_serving(0, can_serve=can_serve)
        elif group == 0 and (node := self._node()) is not None and node.serves(self._group):
            node.replica(self._group).raft.set_serving(can_serve)

    def report_record_groups(self, statuses: Sequence[RecordGroupStatus]) -> None:
        """Replace what `raftlog status`, the metrics and the console show about this state machine's record groups."""
        self._context.front_end_figures.setdefault(RECORD_GROUPS.key, {})[self.machine_id] = statuses

    def set_gauge(self, name: str, text: str, label: str, values: Mapping[str, float]) -> None:
        """Export a gauge, whose name gets the prefix `raftlog_`. `values` maps each value of `label` to a sample.

        `text` is the gauge's help text.
        """
        self._context.front_end_gauges[name] = text, label, values

    def voters(self, group: int) -> tuple[NodeId, ...]:
        """Return the ids of the group's voters. A majority of them has every acknowledged command."""
        if group and (attached := self._attached().get(group)):
            return attached.voters(0)
        node = self._running(group)
        return self._view(group).voters if node is None else node.status(self._group).membership.voters

    def silent_members(self, group: int) -> tuple[NodeId, ...]:
        """Return the members that have not responded for an election timeout; empty unless this node leads."""
        if group and (attached := self._attached().get(group)):
            return attached.silent_members(0)
        node = self._running(group)
        return (
            () if node is None else tuple(peer.id for peer in node.status(self._group).peers if peer.silent)
        )

    def log_in(self, token: str) -> str | None:
        """Add a token's roles to the current connection's client. Return the reason for a rejection, or None.

        Call this in the task that serves the connection. Without an access list, any token is accepted.
        """
        if (permit := CURRENT_PERMIT.get()) is None:
            return None
        if (permit := permit.with_token(token)) is None:
            return "the access list of this node (raftlog serve --access) does not have this token"
        CURRENT_PERMIT.set(permit)
        return self.client_refusal()

    def client_refusal(self) -> str | None:
        """Return why the current connection's client is denied, or None if it has a role in the state machine."""
        permit = CURRENT_PERMIT.get()
        return None if permit is None else permit.why_denied_within(AccessRole.READ, self.machine_name)

    def may_read(self, part: str) -> bool:
        """Return whether the current connection's client may read a part of the state machine, such as a topic."""
        return self._has_role(AccessRole.READ, part)

    def may_write(self, part: str) -> bool:
        """Return whether the current connection's client may change a part of the state machine, such as a topic."""
        return self._has_role(AccessRole.WRITE, part)

    @contextmanager
    def unchecked(self) -> Iterator[None]:
        """Disable role checks in a `with` block. The front end must itself filter what its client may not read."""
        token = CURRENT_PERMIT.set(None)
        try:
            yield
        finally:
            CURRENT_PERMIT.reset(token)

    def log(self, text: str, **fields: object) -> None:
        """Write an event to the node's log output."""
        self._context.log(text, **fields)

    def remark(self, about: str, sentence: str) -> None:
        """Show a warning in `raftlog status` and the console, replacing the last one with the subject `about`.

        An empty `sentence` clears the warning.
        """
        self._context.front_end_warnings[about] = sentence

    def report_skipped_check(self, name: str, cause: str) -> None:
        """Show in `raftlog status`, the console and the metrics that a check could not run. An alert follows.

        `name` is a label in the metrics, so use a constant. The report stays until `clear_skipped_check` is called.

        Example:
            try:
                await self.verify_totals()
            except CallError as error:
                self.node.report_skipped_check("totals", str(error))
            else:
                self.node.clear_skipped_check("totals")
        """
        self._context.skipped_checks.report(name, cause, self._group)

    def clear_skipped_check(self, name: str) -> None:
        """Withdraw the report of a skipped check, because the check has run or is no longer this node's job."""
        self._context.skipped_checks.clear(name, self._group)

    def call(
        self, group: int, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[object, object, R]:
        """Submit a command, or run a query, and return an awaitable of the result.

        A command is submitted before this method returns, so consecutive calls enter the log in order. A query
        is linearizable, and so needs a leader with a quorum, unless this view comes from `with_local_reads`.

        Raises:
            MachineError: the method raised one of its declared errors.
            CallFailed: the call had no effect, for example because it exceeds 11 MiB. The subclass `CallForbidden`
                means that the client lacks the role.
            CallUnknown: the command may or may not have been applied.
        """
        body = encode_call(method, *args, **kwargs)
        if group and (attached := self._attached().get(group)):
            return attached._call(0, method, body, reads_locally=self._reads_locally)
        return self._call(group, method, body, reads_locally=self._reads_locally)

    def _call(
        self, group: int, method: Method[..., P, R], body: bytes, *, reads_locally: bool
    ) -> Coroutine[object, object, R]:
        local = self._running(group)
        if (node := local or self._forwarding(group)) is None:
            return _decode_answer(method, refusal(Kind.FAILED, self._why_not_running(group)))
        dispatcher, role = self._context.dispatcher, AccessRole.READ if is_query(method) else AccessRole.WRITE
        error = dispatcher.rejection(
            self._group, role, body, CURRENT_PERMIT.get(), limit=node.limits.command, method=method.call.where
        )
        if error is not None:
            return _raise(
                error if isinstance(error, CallForbidden) else CallFailed(error.method, error.refusal)
            )
        # A node may learn of a split only from a call's result, so every path must be able to follow the split.
        follow_split, splits = partial(self._follow_split, node, method, body), node.machines.listed.splits
        if node.is_sealed(self._group) or (splits and any(self._group in split.parents for split in splits)):
            return _decode_answer(method, self._placed.run_in_order(follow_split))
        if is_query(method):
            written = dispatcher.front_end_writes.get(self._group, 0)
            if local and reads_locally and node.applied(self._group) >= written:
                return _decode_answer(method, node.query(self._group, MACHINE, body), follow_split)
            level = Level.at_least(written) if reads_locally else Level.LINEARIZABLE
            return self._query_later(method, body, level, follow_split, is_local=local is not None)
        command = Command(0, 0, 0, MACHINE, version_of(method), body)
        if local and not self._placed.pending_commands:
            submit = partial(dispatcher.submit, self._group, command)
            return self._finish_write(method, node, self._placed.submit_locally(submit, follow_split))
        return _decode_answer(
            method, self._placed.submit(command, method.call, self._record_write, follow_split)
        )

    async def _follow_split(self, node: Node, method: Method[..., ..., Any], body: bytes) -> Result:
        """Run an authorized call through the dispatcher, which waits for a sealed group and finds its children."""
        if (kind := self.machine_class) is None:
            return node.no_group_reply(self._group)
        machine = RunningMachine(self._group, self.machine_name, kind)
        level = Level.LINEARIZABLE if is_query(method) else None
        request = Request(
            machine=machine,
            body=body,
            level=level,
            permit=None,
            version=version_of(method),
            method=method.call,
        )
        try:
            return (await self._context.dispatcher.run(request)).result
        except CALL_FAILURES as error:
            return refusal(Kind.FAILED, str(error))

    async def _finish_write(self, method: Method[..., P, R], node: Node, pending: Awaitable[Result]) -> R:
        result = await pending
        # Not in a done callback: a caller that awaits a finished future continues before the callbacks run.
        self._record_write(node.forwarded_index(self._group))
        return decode_result(method, result)

    def _record_write(self, index: Index) -> None:
        """Make local queries wait for `index`. A follower has a command's result before it has applied the command."""
        writes = self._context.dispatcher.front_end_writes
        writes[self._group] = max(index, writes.get(self._group, 0))

    async def _query_later(
        self,
        method: Method[..., P, R],
        body: bytes,
        level: Level,
        follow_split: _FollowSplit,
        *,
        is_local: bool,
    ) -> R:
        if not is_local:
            return await _decode_answer(method, self._placed.query(MACHINE, body, method.call), follow_split)
        dispatcher = self._context.dispatcher
        return await _decode_answer(method, dispatcher.query(self._group, level, body), follow_split)

    async def catch_up(self, group: int) -> None:
        """Wait until local queries reflect every command that any node has acknowledged so far.

        Raises:
            CallFailed: no leader with a quorum is reachable, or the state machine does not run here.
        """
        if group and (attached := self._attached().get(group)):
            await attached.catch_up(0)
            return
        if self._forwarding(group):
            await self._placed.refresh()
            return
        node = self._running(group)
        if node is None:
            raise CallFailed("read", Refusal(self._why_not_running(group)))
        rejection: Result | None = await future_of_callback(
            partial(node.read, self._group, Level.LINEARIZABLE)
        )
        if rejection is not None:
            raise CallFailed("read", msgspec.msgpack.decode(rejection.body, type=Refusal))

    def _has_role(self, role: AccessRole, part: str) -> bool:
        permit = CURRENT_PERMIT.get()
        return permit is None or permit.why_denied(role, Scope(self.machine_name, part)) is None

    def _attached(self) -> Mapping[int, OwnNode]:
        """Return a view of each attached group, by number. A view outlives list changes, since it orders commands."""
        if (node := self._node()) is not None and (
            listed := node.machines.refresh_list()
        ) is not self._attached_as_of:
            create = partial(
                OwnNode,
                self._context,
                self._node,
                self.advertised,
                always_forwards=self._always_forwards,
                is_attached=True,
            )
            self._attached_as_of = listed
            views = {
                number: self._attached_views.get(number) or create(group)
                for number, group in listed.topology.attached_to(self._group).items()
            }
            self._attached_views.clear()  # in place, because `with_local_reads` shares the dict
            self._attached_views.update(views)
        return self._attached_views

    def _running(self, group: int) -> Node | None:
        """Return the node if `group` is 0 and the state machine runs here; otherwise None."""
        node = self._node()
        if node is None or group != 0 or not node.serves(self._group):
            return None
        if is_forwarded(node, self._group) and (
            self._always_forwards or node.stands_by(self._group) or node.redirect(self._group)
        ):
            return None
        return node

    def _forwarding(self, group: int) -> Node | None:
        """Return the node if it must forward the state machine's calls; otherwise None."""
        node = self._node()
        return node if node and group == 0 and is_forwarded(node, self._group) and not self.is_local else None

    def _view(self, group: int) -> ReplicaView:
        return self._placed.view if self._forwarding(group) else ReplicaView()

    def _why_not_running(self, group: int) -> str:
        if self._node() is None:
            return STILL_STARTING
        return (
            f"the state machine has no group {group}"
            if group
            else "the state machine was removed from the cluster"
        )


async def _raise(error: Exception) -> Never:
    try:
        raise error
    finally:
        del error  # else the error and this frame form a cycle, which keeps the caller's request


async def _decode_answer[**P, R](
    method: Method[..., P, R], answer: Result | Awaitable[Result], follow_split: _FollowSplit | None = None
) -> R:
    result = answer if isinstance(answer, Result) else await answer
    if follow_split is not None and is_rejected_by_split(result):
        result = await follow_split()
    return decode_result(method, result)
