"""The server side of pb.Admin, the API that operators and archivers use.

`OperatorService` implements the methods of `raftlog.admin.methods` on plain values, and `answer_operator` converts
from and to bytes. `grpc.port` registers the methods with gRPC.
"""

import inspect
import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Protocol, cast

import msgspec
from google.protobuf.message import DecodeError, Message

from raftlog.add_ons import offered
from raftlog.admin.codec import StatusReply
from raftlog.admin.methods import METHODS
from raftlog.admin.values import (
    AddedMachine,
    ComparisonProgress,
    Invitation,
    Joining,
    LeaderAt,
    MembershipResponse,
    NewLeader,
    SnapshotProgress,
)
from raftlog.core.ids import META_GROUP, ClusterId, GroupId, Index, Micros, NodeId
from raftlog.core.membership import Member, Membership, MembershipAt
from raftlog.core.membership_change import AddLearner, Change, Describe, Remove, Replace
from raftlog.core.raft import Raft
from raftlog.core.ready import Busy, ChangeProposal, ChangeRefusal, ChangeRefused, NotLeader, Proposal
from raftlog.core.topology import Group
from raftlog.machine.builtin.groups import MachineNotChanged
from raftlog.machine.call_errors import CallError
from raftlog.machine.code.fingerprint import fingerprint
from raftlog.machine.result import Refusal, Result
from raftlog.machine.routing.naming import default_name
from raftlog.machine.routing.sharding import why_not_shardable
from raftlog.node import Node
from raftlog.node.disk_health import HUNG_TIMEOUT
from raftlog.node.membership.leadership_transfer import AskLeader, TransferFailed
from raftlog.node.membership.leadership_transfer import NewLeader as Leads
from raftlog.node.state.standing import Standing
from raftlog.server.extension import AdminMethods, ServerExtension
from raftlog.server.machine_loader import BadMachine, check_servable, load_further_machine
from raftlog.server.monitoring.status import NodeStatus, status_reply, taken_snapshot
from raftlog.server.runtime.build_info import runtime_versions
from raftlog.server.services.unary import CallRefused, Code
from raftlog.transport.client.consistency import Level
from raftlog.transport.peer.bulk import SnapshotRequest
from raftlog.util.event_loop import future_of_callback

MAX_CHANGES = 64
"""Max membership changes in one request. All of them go into a single log entry."""
_MAX_NAME_LENGTH = 256
"""Max characters of a member's name or address, or of a `module:Class` spec."""


class AlreadyInitialised(Exception):
    """The node already belongs to a cluster, so the request changed nothing."""


class Administration(Protocol):
    """The interface of `Server` that `OperatorService` uses."""

    @property
    def node(self) -> Node | None:
        """The running node, or None while the server is starting or waiting to be initialised."""
        ...

    @property
    def why_waiting(self) -> str:
        """The error message for requests that need a running node while there is none."""
        ...

    @property
    def extensions(self) -> Sequence[ServerExtension]:
        """The add-ons' parts in the server."""
        ...

    def status(self) -> NodeStatus:
        """Return the node's current status. This is cheap enough to poll."""
        ...

    async def initialise(self, cluster_id: ClusterId, membership: Membership) -> NodeId:
        """Make the waiting node a voter of a new cluster, and return the node's id.

        This is idempotent, so that an interrupted `raftlog init` can be repeated.
        """
        ...

    def join(self, joining: Joining) -> NodeId:
        """Start joining a running cluster in the background, and return this node's id."""
        ...


class OperatorService:
    """Executes operators' requests on a node, with one method per call of pb.Admin that no add-on executes.

    Every method raises `CallRefused` if the request is invalid or cannot be executed.
    """

    def __init__(
        self, server: Administration, read_piece: Callable[[SnapshotRequest], Awaitable[bytes | None]]
    ) -> None:
        """Create the service. `read_piece` reads part of a snapshot, subject to the node's rate limit."""
        self._server = server
        access = AdminMethods(self._node, read_piece)
        self._executors = [self, *(extension.admin_methods(access) for extension in server.extensions)]

    def executor_of(self, call: str) -> Callable[..., Any]:
        """Return the method that executes the call of pb.Admin with this name, here or in an add-on."""
        name = re.sub(r"(?<=.)(?=[A-Z])", "_", call).lower()
        for executor in self._executors:
            if (method := getattr(executor, name, None)) is not None:
                return cast("Callable[..., Any]", method)
        raise CallRefused(
            Code.FAILED_PRECONDITION, f"this node has not loaded the add-on that executes {call}"
        )

    @contextmanager
    def unavailable_if_stopping(self) -> Iterator[None]:
        """Report a request that fails on a stopping node as unanswered, so that the caller asks another node.

        The port outlives the node, so a request may find the node's log or threads closed.
        """
        try:
            yield
        except Exception as error:
            node = self._server.node
            if isinstance(error, CallRefused) or node is None or not node.is_exiting:
                raise
            raise CallRefused(Code.UNAVAILABLE, "the node is stopping; ask another node") from error

    # -- available before the node is initialised

    def status(self) -> StatusReply:
        """Return the status of the node and its groups."""
        return status_reply(self._server.status())

    async def initialise(self, cluster: ClusterId, membership: Membership) -> NodeId:
        """Make the waiting node a voter of a new cluster. A rejected request changes nothing."""
        if not cluster:
            raise CallRefused(Code.INVALID_ARGUMENT, "a cluster id of 0 means none: generate a random id")
        if not membership.voters:
            raise CallRefused(Code.INVALID_ARGUMENT, "a cluster needs at least one voter")
        try:
            return await self._server.initialise(cluster, membership)
        except AlreadyInitialised as error:
            raise CallRefused(Code.FAILED_PRECONDITION, str(error)) from None
        except ValueError as error:
            raise CallRefused(Code.INVALID_ARGUMENT, str(error)) from None

    def join(self, joining: Joining) -> NodeId:
        """Make the waiting node start joining a running cluster. A rejected request changes nothing."""
        if not joining.via:
            raise CallRefused(Code.INVALID_ARGUMENT, "name at least one member of the cluster to join")
        try:
            return self._server.join(joining)
        except AlreadyInitialised as error:
            raise CallRefused(Code.FAILED_PRECONDITION, str(error)) from None

    # -- members and leaders

    async def invite(self) -> Invitation:
        """Return what a new node needs to join: the cluster id, class name and earliest known membership."""
        node = self._node()
        earliest = await node.request(META_GROUP, _earliest_membership)
        return Invitation(node.cluster_id, self._server.status().machine, earliest)

    async def change_membership(
        self, group: GroupId, changes: Sequence[Change], *, expected: Index | None, force: bool
    ) -> MembershipResponse:
        """Propose a membership change, or return the leader's address if this node does not lead.

        A rejected request changes nothing. `Raft.propose_membership` explains `expected` and `force`.
        """
        node = self._node(group)
        if not 1 <= len(changes) <= MAX_CHANGES:
            raise CallRefused(
                Code.INVALID_ARGUMENT, f"{len(changes)} changes at once: send 1 to {MAX_CHANGES}"
            )
        for change in changes:
            if isinstance(change, AddLearner | Replace | Describe):
                _check_member(change.member)
        if node.machines.listed.placement_of(group) is not None:
            raise CallRefused(Code.FAILED_PRECONDITION, f"group {group} is placed: see `raftlog placement`")
        if not force and (reason := _why_still_needed(node, changes)):
            return ChangeRefused(ChangeRefusal.UNSAFE, reason)

        def propose(raft: Raft, now: Micros) -> ChangeProposal:
            return raft.propose_membership(changes, now, expected=expected, force=force)

        proposal = await node.request(group, propose)
        return LeaderAt(node.leader(group)) if isinstance(proposal, NotLeader) else proposal

    async def compare_states(self, group: GroupId, *, begin: bool) -> ComparisonProgress | LeaderAt:
        """Return the progress of the comparison of all replicas' states, or the leader's address.

        A new comparison starts if `begin` is set or if there has been none.
        """
        node = self._node(group)

        def compare(raft: Raft, now: Micros) -> Proposal | None:
            compared = raft.role.states_compared
            return raft.compare_states(now) if begin or not (compared and compared.index) else None

        proposal = await node.request(group, compare)
        if isinstance(proposal, NotLeader):
            return LeaderAt(node.leader(group))
        if isinstance(proposal, Busy):
            raise CallRefused(Code.FAILED_PRECONDITION, "the leader is handing over: try again")
        comparison, members = await node.request(
            group, lambda raft, _: (raft.role.states_compared, raft.state.membership.ids)
        )
        if comparison is None:
            return LeaderAt(node.leader(group))
        return ComparisonProgress(
            comparison, tuple(member for member in members if member not in comparison.digested)
        )

    def accept_replay(self, machine: str) -> list[tuple[str, str]]:
        """Accept the differences in the replay of one state machine or of all. Return the name and text of each."""
        node = self._node()
        return [
            (group.name, text)
            for group in _groups_storing(node, machine)
            if node.serves(group.id)
            for text in node.replica(group.id).accept_replay()
        ]

    def dismiss_notices(self, machine: str) -> list[tuple[str, str]]:
        """End the notices of one state machine or of all. Return the name and text of each."""
        node = self._node()
        chosen = _groups_storing(node, machine)
        notices = [
            (group.name, text)
            for group in chosen
            if node.serves(group.id)
            for text in node.replica(group.id).dismiss_notices()
        ]
        return notices + [
            (group.name, f"the check {name} was skipped")
            for group in chosen
            for names in offered("STARTUP_CHECKS")
            for name in names
            if node.skipped_checks.clear(name, group.id)
        ]

    async def transfer(self, group: GroupId, target: NodeId | None) -> NewLeader | LeaderAt:
        """Transfer leadership to `target` (None: the best voter), and wait until the new leader is known.

        If this node does not lead, return the leader's address instead.
        """
        node = self._node(group)
        match await node.transfer(group, target):
            case Leads(leader=leader, term=term):
                return NewLeader(leader, term)
            case TransferFailed(explanation=reason):
                raise CallRefused(Code.FAILED_PRECONDITION, reason)
            case AskLeader(leader=leader):
                member = None if leader is None else node.status(group).membership.member(leader)
                if member is None:
                    raise CallRefused(
                        Code.FAILED_PRECONDITION, "this node knows no leader: try again, or ask another"
                    )
                return LeaderAt(member.client_address)

    # -- machines

    async def add_machine(
        self, name: str, spec: str, *, only_check: bool, shards: int = 0, replicas: int = 0, attached: int = 0
    ) -> AddedMachine:
        """Add a state machine to the cluster, or with `only_check` just verify that this node can load it.

        An empty `name` defaults to one derived from the class name. `shards` and `replicas` place its groups.
        With `attached`, the existing state machine `name` gets that many groups of the class.
        """
        node, group = self._node(), META_GROUP
        if len(spec) > _MAX_NAME_LENGTH:
            raise CallRefused(
                Code.INVALID_ARGUMENT, f"module:Class has {_MAX_NAME_LENGTH} characters at most"
            )
        with translate_machine_errors():
            machine = await node.offload.run(partial(load_further_machine, spec))
            await node.offload.run(partial(check_servable, machine))
            name = name or default_name(machine.name)
            if shards and (problem := why_not_shardable(machine)):
                raise MachineNotChanged(problem)
            code = await node.offload.run(partial(fingerprint, machine))
            if not only_check and attached:
                group = await node.machines.require_placer().attach(
                    name, spec, machine, attached, replicas=replicas
                )
            elif not only_check and (shards or replicas):
                group = await node.machines.require_placer().add(
                    name, spec, machine, shards=shards, replicas=replicas
                )
            elif not only_check:
                group = await node.machines.add(name, spec, machine)
        releases = {library: runtime_versions().get(library, "") for library in machine.same_releases}
        return AddedMachine(
            group=group, name=name, machine=machine.name, code=code, releases=releases, spec=spec
        )

    async def remove_machine(self, name: str) -> GroupId:
        """Remove a state machine with all its data, and return the id of its former group."""
        with translate_machine_errors():
            return await self._node().machines.remove(name)

    # -- snapshots

    async def snapshot(
        self, group: GroupId, *, covers: Index, linearizable: bool, stays: bool = False
    ) -> SnapshotProgress:
        """Request a snapshot that includes the entry at index `covers`, and return its progress.

        If `covers` is 0, the snapshot includes everything applied on this node or, if `linearizable`, everything
        that any node had acknowledged before the call.

        Callers that copy the snapshot pass either argument. They get an export from a replica that must keep its log,
        or whose snapshots have the files of tables. A caller that only waits for a snapshot says that it `stays`.
        """
        node = self._node(group)
        check_code(node, group)
        if linearizable and not covers:
            await _catch_up(node, group)
            check_code(node, group)  # a new standby ends the read without having applied the entries
        accepts_export = linearizable or bool(covers)
        covers = covers or max(node.applied(group), 1)
        if covers > max(node.status(group).last, 1):  # what is in the log is applied soon, as after a start
            reason = f"group {group} is applied up to {node.applied(group)} here, not yet to {covers}"
            raise CallRefused(Code.FAILED_PRECONDITION, reason)
        check_replay(node, group, accepts_export=accepts_export)
        progress = node.snapshot_soon(group, covers, is_copied=(is_copied := accepts_export and not stays))
        newest = node.snapshot_to_copy(group) if is_copied else node.newest_or_export(group)
        if (
            not is_copied
            and newest is not None
            and node.replica(group).snapshot_schedule.awaits_spares(newest)
        ):
            newest = None
        if is_copied and newest is not None and newest.meta.last.index >= covers:
            node.replica(group).snapshot_schedule.row_exports.offered_at = node.clock.monotonic()
        if progress.writing:
            check_disk(node, group)
        if not accepts_export and newest is not None and newest.meta.last.index >= covers:
            _check_keeps_up(node, group)
        return SnapshotProgress(
            covers=covers,
            newest=None if newest is None else taken_snapshot(newest),
            writing=progress.writing,
            written=progress.written,
            failures=progress.failures,
            trouble=progress.trouble,
        )

    def _node(self, group: GroupId = META_GROUP) -> Node:
        """Return the running node, or raise `CallRefused` if there is none or it does not serve `group`."""
        node = self._server.node
        if node is None:
            raise CallRefused(Code.FAILED_PRECONDITION, self._server.why_waiting)
        if not node.serves(group):
            raise CallRefused(Code.INVALID_ARGUMENT, f"this node has no group {group}")
        return node


@contextmanager
def translate_machine_errors() -> Iterator[None]:
    try:
        yield
    except (BadMachine, MachineNotChanged) as error:
        raise CallRefused(Code.FAILED_PRECONDITION, str(error)) from None
    except CallError as error:
        raise CallRefused(Code.UNAVAILABLE, error.refusal.reason) from None


def _why_still_needed(node: Node, changes: Sequence[Change]) -> str:
    """Return a message if the changes would leave a placed group without a majority among the members."""
    leaving = {change.node for change in changes if isinstance(change, Remove | Replace)}
    leaving |= {
        change.member.replaces
        for change in changes
        if isinstance(change, AddLearner) and change.member.replaces
    }
    staying = set(node.member_ids(META_GROUP)) - leaving
    listed = node.machines.listed
    for group in listed.without(listed.empty_parents).groups:
        nodes = () if group.placement is None else group.placement.nodes
        if leaving.intersection(nodes) and 2 * len(staying.intersection(nodes)) <= len(nodes):
            return (
                f"{group.name} would lose the majority of its replicas. If the leaving nodes still have their data, "
                "run them and empty them with `raftlog placement drain`; otherwise see "
                "`raftlog docs sharding#a-lost-shard`"
            )
    return ""


def _earliest_membership(raft: Raft, now: Micros) -> MembershipAt:
    return raft.state.membership_at(raft.state.log.first - 1)


def _check_member(member: Member) -> None:
    for field_name, text in (
        ("name", member.name),
        ("peer address", member.peer_address),
        ("client address", member.client_address),
    ):
        if not text.strip() or len(text) > _MAX_NAME_LENGTH:
            raise CallRefused(
                Code.INVALID_ARGUMENT,
                f"node {member.id:016x} needs a {field_name} of 1 to {_MAX_NAME_LENGTH} characters",
            )


def check_code(node: Node, group: GroupId) -> None:
    """Raise `CallRefused` if the replica is a standby, which has no state of its own to write."""
    if node.stands_by(group):
        reason = f"it takes no snapshot of group {group}, because its code is not in force: use another node"
        raise CallRefused(Code.FAILED_PRECONDITION, reason)


def _groups_storing(node: Node, machine: str) -> Sequence[Group]:
    """Return the groups of a state machine or shard, or all groups for an empty name."""
    topology = node.machines.directory.topology
    if not (chosen := topology.storing(machine) if machine else topology.groups):
        raise CallRefused(Code.NOT_FOUND, topology.why_unknown(machine))
    return chosen


def check_replay(node: Node, group: GroupId, *, accepts_export: bool = False) -> None:
    """Raise `CallRefused` if a difference in its replay keeps a replica from taking snapshots."""
    if not (state := node.replica(group).state).may.compact and not accepts_export:
        raise CallRefused(Code.FAILED_PRECONDITION, f"it takes no snapshot: {state.replay.warning}")
    if Standing.HALTED in state.standings:
        raise CallRefused(Code.FAILED_PRECONDITION, node.replica(group).apply_queue.problem or "")


def _check_keeps_up(node: Node, group: GroupId) -> None:
    """Raise `CallRefused` if a replica has nothing new to save only because it cannot store or apply entries."""
    replica = node.replica(group)
    problem = replica.apply_queue.problem if replica.applied < replica.status().committed else None
    if problem or replica.context.wal.full:
        reason = problem or "its disk is full; free some space"
        raise CallRefused(Code.FAILED_PRECONDITION, f"its last snapshot may lack later writes: {reason}")


def check_disk(node: Node, group: GroupId) -> None:
    """Raise `CallRefused` if the disk hangs."""
    # Callers wait up to an hour for a snapshot that is being written, although another node could make it.
    if node.disk.poll_hung(group):
        reason = f"its disk has not completed a write for {HUNG_TIMEOUT / 1e6:g} s: use another node"
        raise CallRefused(Code.UNAVAILABLE, reason)


async def _catch_up(node: Node, group: GroupId) -> None:
    """Wait until the node has applied everything that any node had acknowledged before the call."""
    rejection: Result | None = await future_of_callback(partial(node.read, group, Level.LINEARIZABLE))
    if rejection is not None:
        raise CallRefused(
            Code.FAILED_PRECONDITION, msgspec.msgpack.decode(rejection.body, type=Refusal).reason
        )


async def answer_operator(service: OperatorService, call: str, request: bytes) -> bytes:
    """Decode a request to the pb.Admin method named `call`, execute it, and return the encoded response.

    Raises:
        CallRefused: the request is invalid, or the node rejects it.
        DiskError: a disk operation failed.
    """
    method, execute = METHODS[call], service.executor_of(call)
    kind = method.request.kind
    try:
        value = method.request.read(kind.FromString(request))
    except DecodeError:
        raise CallRefused(
            Code.INVALID_ARGUMENT, f"these {len(request)} bytes are not a valid {kind.DESCRIPTOR.name}"
        ) from None
    except ValueError as error:
        raise CallRefused(Code.INVALID_ARGUMENT, str(error)) from None
    with service.unavailable_if_stopping():
        result = execute(**value._asdict()) if hasattr(value, "_asdict") else execute(value)
        if inspect.isawaitable(result):
            result = await result
    response: Message = method.response.message(result)
    return response.SerializeToString()
