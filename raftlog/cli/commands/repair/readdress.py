"""`raftlog readdress`: stores new member addresses on a stopped node, for when a majority has moved at once."""

import asyncio
from collections.abc import Mapping, Sequence
from pathlib import Path

import click

from raftlog.admin.members.view import NoSuchMember, find_member
from raftlog.cli.invocation import Invocation, json_option
from raftlog.cli.parameters import EXISTING_DIRECTORY
from raftlog.cli.stopped_node import stopped_member
from raftlog.core.ids import NodeId
from raftlog.core.membership import Member, Membership
from raftlog.server import Address, BadAddress
from raftlog.storage import DirectoryIdentity
from raftlog.storage.directory.new_addresses import load_new_addresses, new_addresses, save_new_addresses
from raftlog.storage.wal.recovery import memberships
from raftlog.util.text import natural_key


@click.command("readdress")
@click.argument("directory", metavar="DIR", type=EXISTING_DIRECTORY)
@click.argument("new", metavar="MEMBER=ADDR...", nargs=-1)
@json_option
@click.pass_obj
def command(invocation: Invocation, directory: Path, new: tuple[str, ...]) -> None:
    """Set new member addresses on the stopped node in DIR. Without MEMBER=ADDR, show the addresses.

    Use this when the nodes cannot find each other because most of them moved at once. Run the command with the same
    addresses on every node's directory, then start each node at its new address. The nodes reconnect, and the
    cluster commits the new addresses by itself. Members that you do not name keep their addresses. The log is not
    changed. Each run replaces the previous one, so repeating the command is safe.

    One run covers all state machines, and members may swap addresses. An address is committed only once its member
    responds there, so a wrong address never enters the log. A leader needs a majority with the new addresses. A
    member that missed the command gets them from the log, unless its access list rejects the leader's new host:
    then run the command on that member too.

    If only some directories know a recently added member, name that member on those directories. These nodes tell
    the leader, or log the `raftlog member update` to run if an access list prevents that.

    If the cluster still has a leader, use `raftlog member update` instead.
    """
    identity, membership, moves = asyncio.run(_readdress(directory, new))
    by_name = sorted(membership.members, key=lambda member: natural_key(member.name))
    members = [
        {
            "node": member.name,
            "id": f"{member.id:016x}",
            "address": member.client_address,
            "new_address": moves.get(member.id),
        }
        for member in by_name
    ]
    shown = [
        f"{member.name}  {member.id:016x}  {member.client_address}"
        + (f" -> {moves[member.id]}" if member.id in moves else "")
        for member in by_name
    ]
    if moves:
        own = moves.get(identity.node)
        next_step = f"start this node at {own}" if own else "start this node where it was"
        shown.append(f"{next_step}, after the same command on the directories of the others")
    value = {"directory": str(directory), "node": f"{identity.node:016x}", "members": members}
    invocation.report(value, *shown)


async def _readdress(
    directory: Path, new: Sequence[str]
) -> tuple[DirectoryIdentity, Membership, Mapping[NodeId, str]]:
    """Store the `new` addresses, if any. Return the node's identity, its membership and the pending addresses."""
    async with stopped_member(directory, read_only=not new) as (disk, identity):
        known = await memberships(disk, identity)
        current = known[-1]
        named = [_parse_new_address(current, text) for text in new]
        moves = dict(named)
        if len(moves) < len(named):
            raise click.UsageError("a member is named twice: give each one new address")
        _reject_duplicate_addresses(current, moves)
        if new:
            await save_new_addresses(disk, new_addresses(known, moves))
        else:
            moves = {move.node: move.new for move in (await load_new_addresses(disk)).pending(current)}
        return identity, current, moves


def _parse_new_address(membership: Membership, text: str) -> tuple[NodeId, str]:
    key, equals, address = text.partition("=")
    if not equals:
        raise click.UsageError(f"{text!r} names no new address: write MEMBER=ADDR, such as n1=10.0.1.1:7001")
    try:
        parsed = Address.parse(address)
        member = find_member(membership, key)
    except (BadAddress, NoSuchMember) as error:
        raise click.UsageError(str(error)) from error
    if parsed.wildcard or not parsed.port:
        raise click.UsageError(
            f"{parsed} cannot be dialed: give the address at which other nodes reach {key}"
        )
    return member.id, str(parsed)


def _reject_duplicate_addresses(membership: Membership, moves: Mapping[NodeId, str]) -> None:
    by_address: dict[str, Member] = {}
    for member in membership.members:
        address = moves.get(member.id, member.client_address)
        if (other := by_address.setdefault(address, member)) is not member:
            raise click.UsageError(
                f"{other.name} and {member.name} would both be at {address}; nothing was changed"
            )
