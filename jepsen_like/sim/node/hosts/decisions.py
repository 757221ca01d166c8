"""Writes an operator's decisions to the directory of a simulated node, as `raftlog skip` and `raftlog readdress` do.

Each process of a node does so before it opens the log, and reads it back as a real node does.
"""

import asyncio
from typing import NamedTuple

from jepsen_like.sim.node.hosts.hardware import Hardware
from jepsen_like.sim.verdict import Violation
from raftlog.storage import DirectoryIdentity, Disk, DiskError, LogDamaged, StorageRefused
from raftlog.storage.directory.new_addresses import (
    NewAddresses,
    load_new_addresses,
    new_addresses,
    save_new_addresses,
)
from raftlog.storage.directory.skipped import Skipped, by_group, load_all_skipped, save_skipped
from raftlog.storage.recovery import memberships

_RETRY_SECONDS = 1.0
"""Seconds after which the operator tries again where the disk refused."""


class Decisions(NamedTuple):
    """What a node reads in its directory beside the log."""

    skipped: Skipped
    new_addresses: NewAddresses | None


async def apply_decisions(host: Hardware, disk: Disk, identity: DirectoryIdentity) -> Decisions:
    """Write what is new, and return all that holds for this node."""
    while True:
        try:
            return Decisions(await _skip(host, disk), await _readdress(host, disk, identity))
        except DiskError:
            await asyncio.sleep(_RETRY_SECONDS)


async def _skip(host: Hardware, disk: Disk) -> Skipped:
    """Runs with the key-value store tell the node directly, as they always did."""
    wanted = host.context.skipped
    if host.context.files is None or not wanted:
        return wanted
    if host.skipped != wanted:
        await save_skipped(disk, wanted)
        host.skipped = wanted
    if (found := await load_all_skipped(disk)) != by_group(wanted):
        host.context.fail_run(Violation("I11", f"{host.name} was to skip {wanted}, and has noted {found}"))
    return found


async def _readdress(host: Hardware, disk: Disk, identity: DirectoryIdentity) -> NewAddresses | None:
    context = host.context
    if not context.moves:
        return None
    if host.moves < context.moves:
        try:
            known = await memberships(disk, identity)
        except (LogDamaged, StorageRefused):
            return None  # the command refuses a damaged log; the other nodes will dial this one
        given = {member.id: context.describe(member.id).peer_address for member in known[-1].members}
        await save_new_addresses(disk, new_addresses(known, given))
        host.moves = context.moves
    return await load_new_addresses(disk)
