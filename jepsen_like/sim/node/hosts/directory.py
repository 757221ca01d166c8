"""Writes to the data directory of a simulated host, as `raftlog init`, `skip`, `readdress` and a joining node do."""

import asyncio

from jepsen_like.sim.node.hosts.hardware import Hardware
from jepsen_like.sim.node.hosts.ports import HostPorts, options_of
from jepsen_like.sim.verdict import Violation
from raftlog.admin import Invitation
from raftlog.core.ids import Micros, NodeId
from raftlog.core.membership import Membership, MembershipAt
from raftlog.server.data_directory import DataDirectory
from raftlog.storage import DirectoryIdentity, DiskError, LogDamaged, StorageRefused, load_or_create
from raftlog.storage.directory.identity import has_log, load_identity
from raftlog.storage.directory.new_addresses import new_addresses, save_new_addresses
from raftlog.storage.directory.skipped_commands import by_group, load_all_skipped, save_skipped
from raftlog.storage.wal.recovery import memberships
from raftlog.testing.clock import SimClock
from raftlog.util.failpoints import FailpointCrash

_RETRY_SECONDS = 1.0
"""Seconds to wait before writing the operator's decisions again after a disk error."""


async def initialise(host: Hardware, membership: Membership) -> None:
    """Initialise a founding member's directory, retrying whenever a failpoint interrupts the attempt."""
    drive = host.drive
    while True:
        failpoints = host.failpoints.for_process(lambda name: drive.disk.power_off())
        try:
            await load_or_create(drive.disk, fixed_id_clock(host), failpoints=failpoints)
            directory = DataDirectory(options_of(host, failpoints), HostPorts(host), host.clock)
            await directory.read()
            if directory.waiting:
                await directory.begin_cluster(host.context.cluster, membership)
            break
        except FailpointCrash, DiskError:
            drive.disk = drive.disk.after_crash()
    host.integrity.initialised()


async def join(host: Hardware, directory: DataDirectory) -> None:
    """Initialise the directory of a node that a plan's `MemberChange` has added.

    The node does not enroll itself, because it would then undo the plan's later changes, such as its removal.
    """
    context = host.context
    first = MembershipAt(0, context.membership)
    await directory.join_cluster(Invitation(context.cluster, context.machines.first.name, first))
    context.trace.count("event/joined")


async def apply_decisions(host: Hardware) -> None:
    """Write new skipped commands and addresses to a stopped member's directory, retrying on disk errors."""
    while host.skipped != host.context.skipped or host.moves < host.context.moves:
        try:
            identity = await load_identity(host.drive.disk)
            if identity is None or not await has_log(host.drive.disk):
                return
            await _apply_skips(host)
            await _apply_new_addresses(host, identity)
            return
        except DiskError:
            await asyncio.sleep(_RETRY_SECONDS)


async def _apply_skips(host: Hardware) -> None:
    if host.skipped != (wanted := host.context.skipped):
        await save_skipped(host.drive.disk, wanted)
        if (saved := await load_all_skipped(host.drive.disk)) != by_group(wanted):
            host.context.fail_run(Violation("I11", f"{host.name} must skip {wanted}, but has saved {saved}"))
        host.skipped = wanted


async def _apply_new_addresses(host: Hardware, identity: DirectoryIdentity) -> None:
    context, disk = host.context, host.drive.disk
    if host.moves < context.moves:
        try:
            known = await memberships(disk, identity)
        except LogDamaged, StorageRefused:
            return  # the command refuses a damaged log; the other nodes will dial this one
        addresses = {member.id: context.describe(member.id).peer_address for member in known[-1].members}
        await save_new_addresses(disk, new_addresses(known, addresses))
        host.moves = context.moves


def fixed_id_clock(host: Hardware) -> FixedIdClock:
    """Return a clock that makes a newly created node adopt the host's id."""
    return FixedIdClock(host.clock, host.id)


class FixedIdClock:
    """A clock that returns a fixed node id as its entropy, because a new node derives its id from entropy."""

    def __init__(self, clock: SimClock, id: NodeId) -> None:
        self._clock = clock
        self._id = id

    def monotonic(self) -> Micros:
        return self._clock.monotonic()

    def wall(self) -> Micros:
        return self._clock.wall()

    def entropy(self) -> int:
        return self._id
