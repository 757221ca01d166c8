"""Restores a simulated cluster's state into a new cluster with the real backup, salvage and restore code.

A run ends with this check if its plan contains the fault `NewCluster`, or takes a backup at a step of a split or of
spread topics.
"""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, cast

from jepsen_like.faults import NewCluster
from jepsen_like.sim.node.archiving.checks import open_final_archive
from jepsen_like.sim.node.archiving.record import ArchiveRecord
from jepsen_like.sim.node.clients.callers import Caller, ClientWorkload, run_client_process, run_on_hosts
from jepsen_like.sim.node.clients.combined import CombinedWorkload
from jepsen_like.sim.node.clients.journals.journal_writers import JournalWriters
from jepsen_like.sim.node.context import client_address
from jepsen_like.sim.node.hosts.codes import DeclaredCodes
from jepsen_like.sim.node.hosts.host import Host
from jepsen_like.sim.node.hosts.ports import new_scratch_folder
from jepsen_like.sim.node.kafka_brokers import home_on, run_broker
from jepsen_like.sim.node.spread.committed_state import check_agreement
from jepsen_like.sim.node.spread.kafka_client import KafkaClient
from jepsen_like.sim.node.spread.workload import KafkaWorkload
from jepsen_like.sim.node.world import World
from jepsen_like.sim.verdict import Violation
from raftlog.admin import Operator
from raftlog.admin.bootstrap import initialise
from raftlog.core.group_list import ListedGroup
from raftlog.core.ids import ClusterId, GroupId, Micros
from raftlog.machine.call_errors import CallError
from raftlog.machine.state_machine import StateMachine
from raftlog.recovery.archive.moments import Moment
from raftlog.recovery.backup.format import BackupRefused
from raftlog.recovery.backup.offline_node import read_offline_node
from raftlog.recovery.backup.online import BackupOptions, CannotBackUp, back_up
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.restore import restore
from raftlog.recovery.backup.salvage import salvage
from raftlog.server.address import Address
from raftlog.storage import LocalDisk
from raftlog.storage.directory.restored import Share
from raftlog.testing.admin_port import SimAdminPort
from raftlog.testing.clock import EPOCH
from raftlog.testing.determinism_guard import outside
from raftlog.testing.disk import SimDisk
from raftlog.testing.network import SimNetwork
from raftlog.testing.server import SimOptions, SimPorts, SimServer
from raftlog.util.event_loop import ungrouped
from statemachines.topics import Topics
from statemachines.topics.record_group import RecordGroup

CLUSTER = ClusterId(78)
NAMES = ("new1", "new2", "new3")
_TIMEOUT = 20.0
"""Seconds within which the new cluster must pass the audit."""


async def check_new_cluster(world: World, workload: ClientWorkload, fault: NewCluster) -> None:
    """Restore the recovered cluster's state into a new cluster, and audit the new cluster.

    Raises:
        Violation: no backup can be made, or an acknowledged write is missing.
    """
    assert world.files is not None, "a run with `NewCluster` needs a temporary folder"
    hosts = [host for host in world.members(world.hosts) if host.node is not None and not host.abandoned]
    file = world.files / "backup"
    make = _back_up if fault.source == "backup" else _salvage
    await make(world, hosts, file)
    world.effects.count(f"new-cluster-from-{fault.source}")
    world.trace.note("net", "heal", f"a new cluster begins with a {fault.source}")
    try:
        check_backup(file)
    except BackupRefused:
        if not world.uses_next_release:
            raise
        world.effects.count("next-release-needed")
        return
    if world.listed.groups:
        world.effects.count("new-cluster-of-groups")
    if isinstance(workload, CombinedWorkload):
        await check_restored_split(world, workload, file, world.loop.micros)
        return
    async with _restored_cluster(world, file, hosts[0]) as (network, _):
        await _audit(world, workload, network)


async def check_restored_split(
    world: World, workload: JournalWriters | CombinedWorkload, file: Path, moment: Micros
) -> None:
    """Check that a cluster restored from a step of a split ends that split, and serves each key once (G19).

    The backup must have what clients had seen by the virtual time `moment`. The original cluster is shut down.
    """
    for host in world.hosts:
        host.kill()
    if check_backup(file).listed.is_splitting:
        world.effects.count("running-split-restored")
    async with _restored_cluster(world, file, world.hosts[0]) as (network, servers):

        def is_settled() -> bool:
            return all(server.node and not server.node.machines.listed.is_splitting for server in servers)

        async def use(caller: Caller) -> None:
            try:
                with ungrouped(CallError):
                    await workload.audit_restored(caller, moment)
            except CallError as error:
                raise Violation("G19", f"a restored cluster does not serve: {error}") from None

        if not await world.wait_until(round(_TIMEOUT * 1e6), is_settled):
            raise Violation("G19", f"a restored cluster does not end its split within {_TIMEOUT} s")
        addresses = [client_address(name) for name in NAMES]
        await run_on_hosts(
            world,
            {"audit": run_client_process(world, "audit", addresses, use, deadline=_TIMEOUT, network=network)},
        )


async def check_restored_topics(world: World, workload: KafkaWorkload, file: Path, moment: Micros) -> None:
    """Check that a restored home agrees with its record groups, and that no transaction is torn (K6).

    The backup must have what was acknowledged by the virtual time `moment`. The original cluster is shut down.
    """
    for host in world.hosts:
        host.kill()
    async with _restored_cluster(world, file, world.hosts[0]) as (network, servers):

        def is_serving() -> bool:
            return all(server.node and home_on(server.node) is not None for server in servers)

        def newest_state(group: GroupId) -> StateMachine:
            appliers = (node.replica(group).applier for node in nodes if node.serves(group))
            return max(appliers, key=lambda applier: applier.applied).machine

        def home() -> Topics:
            return cast(Topics, newest_state(cast(GroupId, home_on(nodes[0]))))

        if not await world.wait_until(round(_TIMEOUT * 1e6), is_serving):
            raise Violation("K6", f"a restored cluster does not start within {_TIMEOUT} s")
        nodes = [server.node for server in servers if server.node]
        for name, server, node in zip(NAMES, servers, nodes, strict=True):
            node.start_background(run_broker(network, name, server, world.call_faults))
        attached = [listed for listed in check_backup(file).listed.groups if listed.is_attached]
        if not await world.wait_until(
            round(_TIMEOUT * 1e6), lambda: len(home().record_groups()) == len(attached)
        ):
            raise Violation(
                "K6", f"a backup has {len(attached)} record groups, and its home {home().record_groups()}"
            )
        client = KafkaClient(world, "audit", network, NAMES)
        await workload.audit_restored(client, home, moment)
        workload.state.check_cut({part.group: part.last.index for part in check_backup(file).groups})
        for listed in attached:
            check_agreement("K6", home(), listed.shard, cast(RecordGroup, newest_state(listed.id)))


def backup_from_archive(world: World, record: ArchiveRecord, moment: Micros) -> Path | None:
    """Write a backup of a virtual time. Return None if the archive was not complete by then."""
    assert world.files is not None, "a run with an archive needs a temporary folder"
    if record.complete_at is None or EPOCH + moment < record.complete_at:
        return None
    file = world.files / f"moment-{moment}"

    async def write() -> None:
        await asyncio.to_thread(
            open_final_archive(world, record).write_backup,
            file,
            Moment(EPOCH + moment),
            replace=True,
            accept_torn=True,  # the restored cluster is checked
        )

    _run_in_real_time(write(), "K6" if world.plan.has_spread_topics else "G19")
    return file


@asynccontextmanager
async def _restored_cluster(
    world: World, file: Path, host: Host
) -> AsyncIterator[tuple[SimNetwork, list[SimServer]]]:
    """Restore a backup with the clock of `host`, and run the new cluster on its own network."""
    async with AsyncExitStack() as stack:
        network = SimNetwork(world.random_for("new network"), world.loop)
        disks = [SimDisk(world.random_for(f"disk of {name}")) for name in NAMES]
        is_divided = world.random_for("shares").random() < 0.5
        shares = [Share(number + 1, len(disks)) for number in range(len(disks)) if is_divided]
        await restore(file, check_backup(file), disks, clock=host.clock, shares=shares)
        servers = [
            await stack.enter_async_context(_create_server(world, network, name, disk))
            for name, disk in zip(NAMES, disks, strict=True)
        ]
        operator = Operator(port=SimAdminPort(network, "operator"))
        await initialise(operator, [client_address(name) for name in NAMES], CLUSTER)
        yield network, servers


async def _back_up(world: World, hosts: Sequence[Host], file: Path) -> None:
    addresses = [host.client_address for host in hosts]
    try:
        await back_up(world.admin_client(), addresses, file, clock=hosts[0].clock, options=BackupOptions())
    except CannotBackUp as error:
        raise Violation("backup", f"the backup of a healthy cluster fails: {error}") from error


async def _salvage(world: World, hosts: Sequence[Host], file: Path) -> None:
    """Kill all nodes, and salvage a backup from one replica of each group. After recovery all are equal."""
    unplaced = [group for group in world.live_groups if group.replicas is None]
    whole = [host for host in hosts if all(host.id in group.membership.ids for group in unplaced)]
    random = world.random_for("survivor")
    survivors = [random.choice(whole)]
    survivors += [random.choice(world.members(hosts, group)) for group in world.listed.placements]
    for host in world.hosts:
        host.kill()
    folders = {file.with_name(f"survivor-{host.name}"): host for host in survivors}
    for folder, host in folders.items():
        folder.mkdir()
        for name, content in host.drive.disk.platter.names.items():
            (folder / name).write_bytes(content.cache)

    async def work() -> None:
        disks = {folder: LocalDisk(folder, read_only=True) for folder in folders}
        try:
            (folder, offline), *others = [
                (path, await read_offline_node(disk)) for path, disk in disks.items()
            ]
            first, load = world.first.class_in_force, partial(_class_in_force, world)
            await salvage(
                folder,
                offline,
                file,
                machine=first,
                load_machine=load,
                clock=survivors[0].clock,
                others=dict(others),
                accept_torn=True,
                checked=False,  # the simulator compares the whole state
            )
        finally:
            for disk in disks.values():
                await disk.close()

    _run_in_real_time(work(), "salvage")


def _class_in_force(world: World, listed: ListedGroup) -> Callable[[], StateMachine]:
    return world.groups[listed.id].class_in_force


def _run_in_real_time(work: Coroutine[Any, Any, None], oracle: str) -> None:
    """Run a coroutine that needs real files and threads, while virtual time stands still."""
    problems: list[BaseException] = []

    def run() -> None:
        try:
            asyncio.run(work)
        except BaseException as problem:  # noqa: BLE001 - raised again below
            problems.append(problem)

    with outside():
        thread = threading.Thread(target=run)
        thread.start()
        thread.join()
    if problems:
        raise Violation(oracle, f"{type(problems[0]).__name__}: {problems[0]}") from problems[0]


def _create_server(world: World, network: SimNetwork, name: str, disk: SimDisk) -> SimServer:
    ports = SimPorts(network, name, disk)
    ports.segment_size, ports.scratch_folder = world.plan.segment, new_scratch_folder(world, name)
    ports.declared_codes = DeclaredCodes(world)
    options = SimOptions(
        name=name,
        listen=Address.parse(client_address(name)),
        machine=world.machines.class_at(world.machines.classes.index(world.first.class_in_force)),
        load_class=partial(_class_in_force, world),
        settings=world.plan.settings,
    )
    return SimServer(options, ports, clock=world.hosts[0].clock)


async def _audit(world: World, workload: ClientWorkload, network: SimNetwork) -> None:
    """Check that each node of the new cluster returns every write that the old cluster acknowledged."""

    async def use(caller: Caller) -> None:
        await workload.audit(caller)

    works = {
        f"audit-{name}": run_client_process(
            world,
            f"audit-{name}",
            [client_address(name)],
            use,
            deadline=_TIMEOUT,
            follow=bool(world.listed.placements),
            network=network,
        )
        for name in NAMES
    }
    try:
        async with asyncio.timeout(_TIMEOUT):
            await run_on_hosts(world, works)
    except TimeoutError:
        raise Violation("liveness", f"a new cluster does not answer within {_TIMEOUT} s") from None
