"""A node's process on a simulated host: opens the log, starts a real node, and serves clients.

`Host` creates a `Process` for each start.

- `Process.run` joins the cluster if necessary, recovers the log, and serves until the process is stopped.
- `apply_decisions` writes the files of `raftlog skip` and `raftlog readdress` before the log is opened.
- `EventLog` copies the node's event log to the trace, and fails the run on a false report of divergence.
- `run_links` runs the connectors of `statemachines.topics.links`.
"""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple, cast

from jepsen_like.faults import LAST_RELEASE_LEVEL, NEXT_RELEASE
from jepsen_like.sim.machines.kv_v1 import LOCAL_ERROR_TEXT
from jepsen_like.sim.node.context import NodeTierContext, client_address
from jepsen_like.sim.node.disks.images import content_of
from jepsen_like.sim.node.hosts.directory import fixed_id_clock, join
from jepsen_like.sim.node.hosts.hardware import Hardware
from jepsen_like.sim.node.hosts.observed_node import ObservedNode
from jepsen_like.sim.node.hosts.slow_work import ObservedBulk, SlowOffload
from jepsen_like.sim.plan import Snapshotting
from jepsen_like.sim.verdict import Violation
from raftlog.admin import Operator
from raftlog.core.group_list import ListedGroup
from raftlog.core.ids import META_GROUP, Boot, GroupId, Micros, NodeId
from raftlog.core.versions import LEVEL
from raftlog.machine.state_machine import StateMachine
from raftlog.node import Node
from raftlog.node.results.replay_check import OLD_FAULT, REPLAY_DIFFERS
from raftlog.node.snapshots.retention import Retention
from raftlog.server.address import Address
from raftlog.server.archive_registry import ArchiveRegistry
from raftlog.server.context import ServerContext
from raftlog.server.front_end.own_node import OwnNode
from raftlog.server.readdress import agree_on_new_addresses
from raftlog.server.services import EventService, Service
from raftlog.server.services.dispatcher import Dispatcher
from raftlog.server.services.gateway import Gateway
from raftlog.storage import (
    DirectoryIdentity,
    Disk,
    DiskError,
    LogDamaged,
    StorageRefused,
    Wal,
    load_or_create,
)
from raftlog.storage.directory.identity import record_joined
from raftlog.storage.directory.new_addresses import (
    NewAddresses,
    load_new_addresses,
    new_addresses,
    save_new_addresses,
)
from raftlog.storage.directory.skipped_commands import Skipped, by_group, load_all_skipped, save_skipped
from raftlog.storage.failpoints import with_failpoints
from raftlog.storage.wal.recovery import memberships
from raftlog.testing.client_link import SimDialer, SimLinkServer
from raftlog.testing.disk_contents import DiskContents
from raftlog.testing.transport import SimTransport
from raftlog.transport.limits import Limits
from raftlog.transport.peer.handshake import PROTOCOL_VERSION, ProtocolRange, WireIdentity
from raftlog.util.failpoints import INERT, FailpointCrash
from statemachines.topics.links.runner import LinkRunner

_RETRY_SECONDS = 1.0
"""Seconds to wait before writing the operator's decisions again after a disk error."""
ACCEPT_DELAY: Micros = 300_000
"""The time that the operator takes to accept a difference in a replay."""
DRAIN_TIMEOUT = 1.0
"""Seconds that a stopping node waits for in-flight calls."""
MEMBERSHIP_POLL = 0.2
"""Seconds between a non-member's checks of whether the cluster has added it."""
_PROTOCOLS = {-1: ProtocolRange(), 0: ProtocolRange(), 1: ProtocolRange(latest=PROTOCOL_VERSION + 1)}
"""The protocol versions of the previous (-1), current (0) and next (1) release."""
_LEVELS = {-1: LAST_RELEASE_LEVEL, 0: LEVEL, 1: NEXT_RELEASE.level}
"""The feature levels of the previous (-1), current (0) and next (1) release."""
PIECE_TIMEOUT = 3.0
"""Seconds after which a piece of a snapshot that has not arrived is requested again."""


class Decisions(NamedTuple):
    """The operator's decisions in a data directory: skipped commands and new addresses."""

    skipped: Skipped
    new_addresses: NewAddresses | None


class Process:
    """One lifetime of a node, from start to exit. `node` is None until the node's services are up."""

    def __init__(self, host: Hardware, operator: Callable[[GroupId, str], None]) -> None:
        """Prepare a process on `host`. `operator` receives the lines of the node's event log."""
        self._host = host
        self._context = host.context
        self._events = EventLog(host.context, host.name, operator)
        self.failpoints = INERT
        self.task: asyncio.Task[None] | None = None
        self.node: ObservedNode | None = None
        self.archives: ArchiveRegistry | None = None
        self.class_indexes: dict[GroupId, int] = {}
        """The index of the class that this process has loaded for each group."""
        self.stop = asyncio.Event()
        """Set to request a graceful shutdown."""
        self.dead = False
        """Whether the process was killed or lost power, so that its tasks are only unwinding."""
        self.expected_outage: Micros | None = None
        """The downtime if the process exits, set by a fault that may cause the exit."""

    async def run(self, previous: asyncio.Task[None] | None) -> None:
        """Wait for the `previous` process to unwind, then start the node and serve until `stop` is set."""
        if previous is not None:
            await asyncio.wait((previous,))
        host, disk = self._host, self._host.drive.disk
        boot = Boot(host.clock.entropy())
        clock = fixed_id_clock(host) if host.non_member and not host.wiped else host.clock
        identity = await load_or_create(disk, clock, failpoints=self.failpoints)
        # An uninitialised directory belongs to a non-member, which waits to be added and then joins.
        if identity.cluster is None:
            self._check_non_member(identity)
            if not await self._wait_until_added(identity):
                return
            identity = await join(host, identity, self.failpoints)
        decisions = await apply_decisions(host, disk, identity)
        set_aside = _parts_set_aside(disk.platter)
        wal = await Wal.open(
            disk,
            identity=identity,
            segment_size=self._context.plan.segment,
            entropy=host.clock.entropy,
            failpoints=self.failpoints,
            part_size=self._context.plan.snapshot.part,
            repair=True,
        )
        # Recovery must not report damage on a healthy disk. Parts that the node itself set aside do not count: a
        # crash can interrupt setting aside a discarded snapshot, and the next start completes it.
        damage = [report for report in wal.damage if report.file not in set_aside]
        if damage and not host.integrity.damaged:
            self._context.fail_run(
                Violation("D10", f"{host.name} reports damage on an intact disk: {damage[0]}")
            )
        host.integrity.recovered(content_of(disk.platter))
        if self._context.plan.archive is not None:
            archives = ArchiveRegistry(disk, host.clock)
            await archives.load()
            self.archives = archives
        await self._serve(self._create_node(wal, identity, boot, decisions))

    async def _serve(self, node: ObservedNode) -> None:
        service, events, host = Service(node), EventService(node), self._host
        async with node, AsyncExitStack() as stack:
            # After a readdressing, clients keep using the original address, as they would use a DNS name.
            servers = [
                await stack.enter_async_context(
                    SimLinkServer(
                        self._context.network,
                        address,
                        lambda link, peer: service.serve_link(link),
                        lambda link, peer: events.serve_link(link),
                    )
                )
                for address in dict.fromkeys((client_address(host.name), host.client_address))
            ]
            self.node = node
            if any(node.replica(group).replay.has_fault for group in node.groups()):
                self._context.call_later(ACCEPT_DELAY, self._accept_replay)
            if node.new_addresses.moves:
                agreeing = agree_on_new_addresses(
                    node,
                    host.drive.disk,
                    cast(Operator, self._context.operator_calls),
                    lambda text: self._events(text, {}),
                )
                node.start_background(agreeing)
            if self._context.plan.links is not None:
                node.start_background(
                    run_links(self._context, node, host.id, lambda text: self._events(text, {}))
                )
            await self.stop.wait()
            await node.drain(DRAIN_TIMEOUT)
            for links in servers:
                await links.close(DRAIN_TIMEOUT)

    # -- nodes that are no members

    def _check_non_member(self, identity: DirectoryIdentity) -> None:
        """Fail the run unless the empty directory belongs to a new host, or to a wiped host with a new id."""
        host, context = self._host, self._context
        if host.non_member and not host.wiped:
            return
        if not host.wiped:
            context.fail_run(Violation("D11", f"{host.name} waits to be initialised and was not wiped"))
        context.effects.count("stranger")
        if identity.node == host.id:
            context.fail_run(Violation("D11", f"{host.name} came back from an empty disk under its old id"))

    async def _wait_until_added(self, identity: DirectoryIdentity) -> bool:
        """Wait until the cluster adds this node. Return False if the process is stopped first."""
        while not self._context.is_member(identity.node):
            try:
                async with asyncio.timeout(MEMBERSHIP_POLL):
                    await self.stop.wait()
                return False
            except TimeoutError:
                continue
        return True

    def _on_joined(self, identity: DirectoryIdentity) -> None:
        """Start recording in the data directory that the node has finished joining."""
        if self.node is not None and not self.dead:
            self.node.start(self._write_joined(identity))

    async def _write_joined(self, identity: DirectoryIdentity) -> None:
        await record_joined(with_failpoints(self._host.drive.disk, self.failpoints), identity)

    # -- the node

    def _create_node(
        self,
        wal: Wal,
        identity: DirectoryIdentity,
        boot: Boot,
        decisions: Decisions,
    ) -> ObservedNode:
        host, context = self._host, self._context
        assert identity.cluster is not None, "the data directory must be initialised before the node starts"
        transport = SimTransport(
            context.network,
            WireIdentity(identity.node, identity.cluster, boot, _PROTOCOLS[host.release]),
            host.peer_address,
            on_failure=self._on_transport_failure,
        )
        host.class_index = context.machines.allowed(host.class_index)
        self.class_indexes[META_GROUP] = host.class_index
        snapshots = context.plan.snapshot
        bulk = ObservedBulk(
            context.network,
            transport.admission,
            host.peer_address,
            limits=Limits(stall_timeout=PIECE_TIMEOUT, bulk_rate=snapshots.rate),
            count=context.trace.count,
        )
        return ObservedNode(
            context,
            host.name,
            host.integrity,
            lambda group: context.groups[group].machines.used.add(self.class_indexes[group]),
            identity=identity,
            boot=boot,
            wal=wal,
            transport=transport,
            bulk=bulk,
            offload=SlowOffload(host.random, snapshots.takes, host.commands),
            retention=retention(snapshots),
            archived=(lambda group: None) if self.archives is None else self.archives.needed_after,
            scratch=self._scratch_folder(boot),
            clock=host.clock,
            machines={META_GROUP: context.machines.classes[host.class_index]},
            load_machine=self._load_machine,
            skipped=decisions.skipped,
            new_addresses=decisions.new_addresses,
            settings=context.plan.settings,
            on_event=self._on_event,
            on_joined=lambda: self._on_joined(identity),
            failpoints=self.failpoints,
            level=_LEVELS[host.release],
            zone=context.plan.zone_of(host.id),
            free_bytes=host.free_bytes,
        )

    def _on_event(self, text: str, fields: Mapping[str, object]) -> None:
        """Log an event. An alarm about the replay fails the run if nothing explains it, and is accepted otherwise."""
        self._events(text, fields)
        if (kind := fields.get("kind")) in (REPLAY_DIFFERS, OLD_FAULT):
            context = self._context
            if not (context.diverged if kind == REPLAY_DIFFERS else context.plan.last_release):
                context.fail_run(Violation("I5", f"{self._host.name} raises a false alarm: {text}"))
            context.trace.count(f"event/{kind}")
            context.call_later(ACCEPT_DELAY, self._accept_replay)

    def _accept_replay(self) -> None:
        if self.node is not None and not self.dead:
            for group in self.node.groups():
                self.node.replica(group).accept_replay()

    def _load_machine(self, listed: ListedGroup) -> Callable[[], StateMachine]:
        """Return the host's class for a group, or a newer class if the host's class has proved too old."""
        machines, code = self._context.groups[listed.id].machines, self._host.class_index
        if listed.id in self.class_indexes:
            self._context.effects.count("machine-loaded-again")
        is_new = self.node is not None and listed.id not in self.class_indexes
        self.class_indexes[listed.id] = machines.clamp(code) if is_new else machines.allowed(code)
        return machines.classes[self.class_indexes[listed.id]]

    def _scratch_folder(self, boot: Boot) -> Path | None:
        """Create an empty folder for this process's state machine files. Return None if the run has no folder."""
        if self._context.files is None:
            return None
        folder = self._context.files / f"{self._host.name}-{boot:x}"
        folder.mkdir()
        return folder

    def _on_transport_failure(self, error: BaseException) -> None:
        """Fail the run if handling an incoming message raised an error that no fault explains."""
        if not isinstance(error, FailpointCrash) and not self.dead:
            self._context.fail_run(error)


class EventLog:
    """A node's event log handler, which traces each line, counts fault effects and notifies the operator."""

    def __init__(self, context: NodeTierContext, name: str, operator: Callable[[GroupId, str], None]) -> None:
        """Create the handler. `operator` receives every line except role changes."""
        self._context = context
        self._name = name
        self._operator = operator

    def __call__(self, text: str, fields: Mapping[str, object]) -> None:
        group = cast(GroupId, fields.get("group", META_GROUP))
        if text.startswith("role: "):
            self._role_changed(group, text.removeprefix("role: "), fields)
        else:
            self._handle_line(group, text)
            of = f"group {group}: " if group else ""
            self._context.trace.note(self._name, "event", of + text, detail=str(dict(fields)))

    def _handle_line(self, group: GroupId, text: str) -> None:
        context = self._context
        if text.startswith("its disk is full"):
            context.effects.count("no-space")
        if LOCAL_ERROR_TEXT in text and not text.startswith("applying stopped"):
            context.diverged.add(self._name)
        if text.startswith("the members have agreed on their new addresses"):
            context.trace.count("event/addresses-agreed")
        if text.startswith("fenced"):
            context.effects.count("fenced")
        if text.startswith(("fenced", "its state and that of")) and not context.diverged:
            context.fail_run(
                Violation("I5", f"{self._name} reports diverging states, but all are equal: {text}")
            )
        self._operator(group, text)
        if text.startswith("a snapshot could not be written"):
            context.effects.count("snapshot-not-written")

    def _role_changed(self, group: GroupId, role: str, fields: Mapping[str, object]) -> None:
        term, leader = fields["term"], fields["leader"]
        following = f", following n{int(str(leader), 16)}" if leader and role == "follower" else ""
        text = f"{role}{f' of group {group}' if group else ''} in term {term}{following}: {fields['reason']}"
        self._context.trace.note(self._name, "role", text)
        if role == "leader":
            self._context.leader_elected(self._name, group)


async def apply_decisions(host: Hardware, disk: Disk, identity: DirectoryIdentity) -> Decisions:
    """Write new operator decisions to the directory, retrying on disk errors, and return all that apply."""
    while True:
        try:
            return Decisions(await _apply_skips(host, disk), await _apply_new_addresses(host, disk, identity))
        except DiskError:
            await asyncio.sleep(_RETRY_SECONDS)


async def _apply_skips(host: Hardware, disk: Disk) -> Skipped:
    """Return the commands to skip. Runs with a temporary folder also save them to disk and read them back."""
    wanted = host.context.skipped
    if host.context.files is None or not wanted:
        return wanted
    if host.skipped != wanted:
        await save_skipped(disk, wanted)
        host.skipped = wanted
    if (saved := await load_all_skipped(disk)) != by_group(wanted):
        host.context.fail_run(Violation("I11", f"{host.name} must skip {wanted}, but has saved {saved}"))
    return saved


async def _apply_new_addresses(
    host: Hardware, disk: Disk, identity: DirectoryIdentity
) -> NewAddresses | None:
    context = host.context
    if not context.moves:
        return None
    if host.moves < context.moves:
        try:
            known = await memberships(disk, identity)
        except (LogDamaged, StorageRefused):
            return None  # the command refuses a damaged log; the other nodes will dial this one
        addresses = {member.id: context.describe(member.id).peer_address for member in known[-1].members}
        await save_new_addresses(disk, new_addresses(known, addresses))
        host.moves = context.moves
    return await load_new_addresses(disk)


async def run_links(context: NodeTierContext, node: Node, id: NodeId, log: Callable[[str], None]) -> None:
    """Run the real link workers for the topics in group 0 until cancelled, as the topics front end does."""
    dialer = SimDialer(context.network, context.plan.names[id - 1])
    server = SimpleNamespace(
        gateway=Gateway(node, dialer),
        dispatcher=Dispatcher(node),
        directory=SimpleNamespace(node=id),
        front_end_warnings={},
        front_end_gauges={},
        log=lambda text, **fields: log(f"{text}: {fields}"),
    )

    class CountingNode(OwnNode):
        """An `OwnNode` that counts the links' calls, so that a check can detect polling."""

        def __init__(self, group: GroupId) -> None:
            super().__init__(cast(ServerContext, server), lambda: node, Address("links", 0), group)

        def machines(self) -> dict[str, OwnNode]:
            by_name: Mapping[str, OwnNode] = super().machines()
            return {name: CountingNode(machine.machine_id) for name, machine in by_name.items()}

        def call(self, *args: Any, **kwargs: Any) -> Coroutine[object, object, Any]:
            if self.leader(0) is not None:  # a node that is cut off may retry as often as it likes
                context.trace.count("event/link-call")
            return super().call(*args, **kwargs)

    await LinkRunner(CountingNode(META_GROUP)).run()


def retention(policy: Snapshotting) -> Retention:
    """Convert a plan's snapshot policy to a node's `Retention`, counting each entry as one kilobyte."""
    if not policy.entries:
        return Retention(event_bytes=policy.events)
    return Retention(
        entries=policy.entries,
        keep_entries=policy.keep,
        age=policy.age,
        most_bytes=policy.most << 10,
        event_bytes=policy.events,
    )


def _parts_set_aside(platter: DiskContents) -> set[str]:
    """Return the original names of the snapshot files that the node has quarantined as `.bad`."""
    return {name.removesuffix(".bad") for name in platter.names if name.endswith(".part.bad")}
