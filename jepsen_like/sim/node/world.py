"""The simulated cluster of a node-tier run: its hosts, and the observers of the network between them.

`World` owns the hosts and sees every frame. It passes client frames to `ClientTraffic`, which counts reads, retries
and redirects, and checks that retried commands get the same result.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import msgspec

from jepsen_like.faults import LEADER, Skipped
from jepsen_like.sim.node.context import NodeTierContext
from jepsen_like.sim.node.disks.snapshot_states import SnapshotStates
from jepsen_like.sim.node.fault_effects import FaultLeak
from jepsen_like.sim.node.hosts.directory import initialise
from jepsen_like.sim.node.hosts.host import Host, describe_hosts
from jepsen_like.sim.node.hosts.ports import CLUSTER_NAME
from jepsen_like.sim.node.operator import SimOperator
from jepsen_like.sim.node.placement.replicas import OldFrame
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.trace import Watch
from jepsen_like.sim.verdict import Violation
from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP, GroupId, NodeId
from raftlog.core.status import Status
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import StateMachine
from raftlog.testing.loop import SimLoop
from raftlog.transport.client.consistency import LevelKind
from raftlog.transport.client.frames import (
    decode_client_frame,
    decode_node_frame,
    decode_queries,
    decode_runs,
)
from raftlog.transport.peer.codec import encode_frame, lane_of

_commands = msgspec.msgpack.Decoder(list[Command])
_call = msgspec.msgpack.Decoder(list[Any])
_SESSION_EVENTS = {"open": "opened", "renew": "renewed", "close": "closed"}
_FORMATION_TIMEOUT = 30_000_000
_NOT_SET_UP = "it is not set up yet"
_SESSIONS = 0
"""The id of the built-in state machine that holds the session table."""
_EXECUTED_KINDS = (Kind.OK, Kind.ERROR, Kind.FAULT, Kind.BAD_COMMAND, Kind.SKIPPED)
"""The result kinds of commands that reached the state machine."""


class World(NodeTierContext):
    """A simulated cluster: the run's context plus its hosts. Also serves as the network's `Observer`.

    Example:
        def check_run(self, world: World) -> None:
            assert world.outcomes["acknowledged"] > 0
            assert world.committed_log()
    """

    def __init__(
        self,
        plan: Plan,
        classes: Sequence[Callable[[], StateMachine]],
        loop: SimLoop,
        watch: Watch | None = None,
    ) -> None:
        super().__init__(plan, classes, loop, watch)
        self.states = SnapshotStates(self)
        self.hosts: list[Host] = []
        self.operator = SimOperator(self, self.hosts)
        for at, name in enumerate(plan.names, 1):
            new = at > self.founders or bool(plan.cluster)
            self.hosts.append(
                Host(self, self.states, self.operator.on_poison, name, NodeId(at), non_member=new)
            )
        self._by_name = {host.name: host for host in self.hosts}
        self._choices = self.random_for("groups of faults")
        self._traffic = ClientTraffic(self)
        self.network.observer = self
        self.deliver = self._deliver

    async def start(self) -> None:
        """Initialise the disks of the founding members, and start all nodes."""
        self._main = asyncio.current_task()
        self.loop.early = self.plan.early
        if self.plan.cluster:
            await self._form_cluster()
            return
        for host in self.hosts[: self.founders]:
            await initialise(host, self.membership)
        for host in self.hosts:
            host.start()

    async def _form_cluster(self) -> None:
        """Start the founders with empty disks at different times, crash some, and wait until they form a cluster."""
        random, founders = self.random_for("formation"), self.hosts[: self.founders]
        self.network.dns[CLUSTER_NAME] = [host.name for host in founders]
        for host in self.hosts[self.founders :]:
            host.lost_reason = _NOT_SET_UP
        for host in founders:
            self.call_later(random.randrange(300_000), host.start)
        if (
            random.random() < 0.3
        ):  # strike when some nodes have written the bootstrap record and others have not
            await self.wait_until(
                _FORMATION_TIMEOUT, lambda: any(host.node for host in founders), every=2_000
            )
            host = random.choice(founders)
            host.lose_power()
            self.call_later(random.choice((1_000, 500_000)), host.start)
            self.effects.count("crash-during-formation")
        if not await self.wait_until(_FORMATION_TIMEOUT, lambda: all(host.node for host in founders)):
            raise Violation("O4", f"the nodes form no cluster: {describe_hosts(founders, META_GROUP)}")
        self.trace.count(f"event/formed-by-{self.plan.cluster}")

    def set_up(self, host: Host) -> None:
        """Start a further host of a run with `--cluster`, unless it was set up before."""
        if host.lost_reason == _NOT_SET_UP:
            host.lost_reason = ""
            self.network.dns[CLUSTER_NAME].append(host.name)
            host.start()

    async def end(self) -> None:
        """Close the trace, then kill all processes and wait for them to unwind."""
        self.trace.close()
        self._main = None
        for host in self.hosts:
            host.kill()
        for host in self.hosts:
            await host.wait_unwound()

    # -- hosts

    def host(self, name: str) -> Host:
        """Return the host with this name."""
        return self._by_name[name]

    def leader(self, group: GroupId = META_GROUP) -> Host | None:
        """Return the host of a group's running leader with the highest term, or None if there is no leader."""
        leading = [
            (core.state.term, host)
            for host in self.hosts
            if (core := host.core_of(group)) is not None and core.leads
        ]
        return max(leading, key=lambda pair: pair[0])[1] if leading else None

    def any_group(self) -> GroupId:
        """Return a random live group as the target of a fault."""
        return self._choices.choice(self.live_groups).id

    def resolve_names(self, names: Sequence[str]) -> list[str]:
        """Resolve the name `leader` to the current leader's name, or drop it if there is no leader."""
        leader = self.leader()
        resolved = [leader.name if name == LEADER and leader is not None else name for name in names]
        return [name for name in dict.fromkeys(resolved) if name != LEADER]

    def targets(self, names: Sequence[str]) -> list[Host]:
        """Return the hosts that a fault names, resolving `leader` and ignoring client names."""
        return [self.host(name) for name in self.resolve_names(names) if not name.startswith("c")]

    def target(self, name: str) -> Host:
        """Return the single host that a fault names.

        Raises:
            Skipped: the name is `leader` and no node is leader.
        """
        for host in self.targets([name]):
            return host
        raise Skipped("no node leads")

    def members(self, hosts: Iterable[Host], group: GroupId = META_GROUP) -> list[Host]:
        """Return the unwiped `hosts` that are in the newest committed membership of both the cluster and the group."""
        ids = {*self.first.membership.ids} & {*self.groups[group].membership.ids}
        return [host for host in hosts if host.id in ids and not host.wiped]

    def statuses(self, hosts: Sequence[Host], group: GroupId = META_GROUP) -> list[Status]:
        """Return the Raft status of each given host that runs the group."""
        return [core.status() for host in hosts if (core := host.core_of(group)) is not None]

    def _deliver(self, old: OldFrame) -> None:
        sender, receiver, frame = old
        host = self.host(self.name_of(receiver))
        if host.node is not None and host.id == receiver and not (host.hang_faults or host.abandoned):
            self.effects.count("old-frame")
            self.trace.note(host.name, "note", f"receives an old {type(frame).__name__} of n{sender}")
            host.new_context().run(host.node.peers.receive, sender, lane_of(frame), encode_frame(frame))

    # -- the network's observer

    def sent(self, origin: str, target: str, lane: str, frame: bytes) -> int:
        flight = self.trace.sent(origin, target, lane, frame)
        try:
            self.effects.sent(flight, origin, self.loop.micros)
        except FaultLeak as leak:
            self.fail_run(leak)
        return flight

    def arrived(self, frame_id: int, origin: str, target: str, lane: str, frame: bytes) -> None:
        self.trace.arrived(frame_id, origin, target, lane, frame)
        try:
            self.effects.arrived(frame_id, origin, target, self.loop.micros)
        except FaultLeak as leak:
            self.fail_run(leak)
            return
        if lane.startswith("client"):
            self._client_frame_arrived(origin, target, lane, frame)
        elif lane != "events":
            self._node_frame_arrived(frame_id, target)

    def _client_frame_arrived(self, origin: str, target: str, lane: str, frame: bytes) -> None:
        if origin in self._by_name and target in self._by_name:
            return  # a node's gateway, whose requests cannot be told from its responses
        if frame and target in self._by_name:
            self._traffic.client_frame(f"{origin} {lane}", target, frame)
        elif frame:
            try:
                self._traffic.node_frame(origin, f"{target} {lane}", frame)
            except Violation as violation:
                self.fail_run(violation)

    def _node_frame_arrived(self, flight: int, target: str) -> None:
        self.trace.frames += 1
        host = self._by_name.get(target)
        kind, group = self.trace.kind(flight)
        if host is not None and (core := host.core_of(group)) is not None:
            self.trace.count(f"role/{core.role.name}/{kind}")

    def lost(self, frame_id: int, origin: str, target: str) -> None:
        self.trace.lost(frame_id, origin, target)
        self.effects.lost(frame_id, origin, target)


class ClientTraffic:
    """Checks the frames between clients and nodes on arrival, without trusting either side.

    Invariant: a retried command gets the same result as the first attempt (C1).
    """

    def __init__(self, context: NodeTierContext) -> None:
        self._context = context
        self._count = context.trace.count
        self._calls: dict[tuple[str, GroupId, int], tuple[int, int]] = {}
        """The session and sequence number of each call, by client and lane, group and call."""
        self._results: dict[tuple[GroupId, int, int], Result] = {}
        self._seen_commands: set[tuple[int, int]] = set()
        """The (session, sequence) pairs of all commands that have reached any node."""
        self._first_groups: dict[tuple[int, int, bytes], GroupId] = {}
        """The group to which each command was first sent, by session, sequence number and body."""
        self._last_nodes: dict[int, str] = {}
        """The node that each session last sent a command to."""

    def client_frame(self, origin: str, target: str, frame: bytes) -> None:
        """Record the queries and commands in a client's frame that has reached a node."""
        request = decode_client_frame(frame)
        if request.queries:
            self._count("event/read")
            if any(query.level == LevelKind.LEASE for query in decode_queries(request.queries)):
                self._count("event/lease-read")
        if request.commands:
            for number, command in enumerate(_commands.decode(request.commands), request.first_call):
                self._command(target, command)
                if command.client_id:
                    self._calls[origin, request.group, number] = command.client_id, command.sequence
                    self._count_retry_in_child(request.group, command)

    def _count_retry_in_child(self, id: GroupId, command: Command) -> None:
        first = self._first_groups.setdefault((command.client_id, command.sequence, command.body), id)
        if (group := self._context.groups.get(id)) and group.parent and group.parent.id == first:
            self._count("event/retry-in-child")

    def node_frame(self, origin: str, client: str, frame: bytes) -> None:
        """Check the results in a node's frame that has reached a client.

        Raises:
            Violation: a command's result differs from an earlier result of the same command.
        """
        answered = decode_node_frame(frame)
        if answered.leader:
            self._count("event/redirect")
        for first, results in decode_runs(answered.replies):
            for number, result in enumerate(results, first):
                name = self._calls.get((client, answered.group, number))
                if name is not None and result.kind in _EXECUTED_KINDS:
                    self._compare(origin, answered.group, name, result)

    def _compare(self, node: str, group: GroupId, name: tuple[int, int], result: Result) -> None:
        known = self._results.setdefault((group, *name), result)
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
        if name in self._seen_commands:
            self._count("event/retry")
        self._seen_commands.add(name)
        if self._last_nodes.setdefault(command.client_id, target) != target:
            self._count("event/session-resumed")
            self._last_nodes[command.client_id] = target
