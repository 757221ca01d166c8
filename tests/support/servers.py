"""Real servers on loopback that run inside the test's event loop."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta
from pathlib import Path

from raftlog.admin import Operator, StatusReply
from raftlog.core.ids import ClusterId
from raftlog.core.membership import Member, Membership
from raftlog.core.settings import Settings
from raftlog.machine.state_machine import StateMachine
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.restore import restore
from raftlog.server import Address, ServeOptions, Server
from raftlog.storage import LocalDisk
from raftlog.util.clock import SystemClock
from statemachines.counter import Counter
from statemachines.kv import KeyValue
from tests.support.polling import until

CLUSTER = ClusterId(7)
HERE = Address("127.0.0.1", 0)
STEADY = Settings(election_timeout=timedelta(seconds=3), heartbeat=timedelta(milliseconds=30))
"""Settings with which a stall of the test's process deposes no leader. A new cluster elects a leader at once."""


def options(directory: Path, machine: type[StateMachine] = Counter, **more: object) -> ServeOptions:
    return ServeOptions(
        **{"data_dir": directory, "listen": HERE, "machine": machine, "settings": STEADY, **more}
    )


@asynccontextmanager
async def member(
    directory: Path, machine: type[StateMachine] = Counter, cluster: ClusterId = CLUSTER, **more: object
) -> AsyncIterator[Server]:
    """Run a single-node cluster, and yield its server once the node serves."""
    async with Server(options(directory, machine, **more)) as server:
        if server.waiting:
            me = Member(server.node_id, server.options.display_name, server.advertised, server.advertised)
            await server.initialise(cluster, Membership(voters=(me.id,), members=(me,)))
        await until(lambda: server.node.serving, timeout=None)
        yield server


@asynccontextmanager
async def member_of_all(
    directory: Path, first: type[StateMachine], further: dict[str, type[StateMachine]], **more: object
) -> AsyncIterator[Server]:
    """Run a single-node cluster with several state machines, and yield its server once every group has a leader."""
    async with member(directory, first, further_machines=further, **more) as server:
        await _until_all_are_led(server)
        yield server


async def add_machine(server: Server, name: str, machine: type[StateMachine]) -> None:
    """Add a state machine to a single-node cluster, and wait until its group has a leader."""
    await server.node.machines.add(name, f"{machine.__module__}:{machine.__name__}", machine)
    await _until_all_are_led(server)


async def _until_all_are_led(server: Server) -> None:
    async def are_led() -> bool:
        node = server.node
        first = node.status()
        has_level = first.membership.versions.level >= server.options.level
        is_settled = has_level and first.committed_membership_index == first.membership_index
        runs_all = node.knows_all_machines and not node.machines.awaited
        return is_settled and runs_all and all(map(node.is_group_serving, node.groups()))

    await until(are_led, what="all machines are led")


async def create_log(directory: Path) -> None:
    """Create the data directory of a single-node key-value cluster."""
    async with member(directory, KeyValue):
        pass


@asynccontextmanager
async def restored_member(
    backup: Path, directory: Path, machine: type[StateMachine]
) -> AsyncIterator[Server]:
    """Restore a backup into a new single-node cluster, and yield its server."""
    disk = LocalDisk(directory)
    try:
        await restore(backup, check_backup(backup), [disk], clock=SystemClock())
    finally:
        await disk.close()
    async with member(directory, machine, cluster=ClusterId(8)) as server:
        yield server


async def serving(address: str) -> StatusReply:
    """Wait until the node at `address` serves, and return its status."""
    async with Operator() as operator:

        async def status_if_serving() -> StatusReply | None:
            status = await operator.status(address)
            return status if status.serving else None

        return await until(status_if_serving, what=f"{address} to serve")
