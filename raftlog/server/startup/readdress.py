"""Gets the member addresses that `raftlog readdress` stored on disk committed to the membership.

Every node whose data directory has such addresses runs `agree_on_new_addresses` from its start.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count

import msgspec

from raftlog.admin import Operator, Refused, StatusReply, Unreachable
from raftlog.core.ids import META_GROUP, Micros
from raftlog.core.membership import Membership
from raftlog.core.membership_change import Describe
from raftlog.core.raft import Raft
from raftlog.core.ready import ChangeProposal, ChangeRefused
from raftlog.core.status import Status
from raftlog.node import Node
from raftlog.storage import Disk, DiskError
from raftlog.storage.directory.new_addresses import AddressChange, NewAddresses, save_new_addresses
from raftlog.util.log_events import LogEvent

_CHECK_SECONDS = 0.5
_FOLLOWER_EVERY = 6
"""A follower asks the leader only on every nth check, since the leader usually finishes the job alone."""


async def agree_on_new_addresses(
    node: Node, disk: Disk, operator: Operator, log: Callable[..., None]
) -> None:
    """Propose each member's new address until all are committed, then clear the stored addresses.

    An address is proposed only once the right member responds there, so a wrong address is never committed.
    Followers send their proposals to the leader, which lacks the new address of any member that was not yet in its
    log when the nodes were stopped.
    """
    last_refusal = ""
    for check in count(1):
        status = node.status(META_GROUP)
        pending = node.new_addresses.pending(status.membership)
        if not pending and status.committed_membership_index == status.membership_index:
            break
        leads = status.role == "leader"
        is_due = leads or (status.leader is not None and check % _FOLLOWER_EVERY == 0)
        if pending and is_due and (changes := await _verified_changes(operator, status.membership, pending)):
            refusal = await (
                _propose(node, changes) if leads else _ask_leader(node, operator, status, changes)
            )
            if refusal and refusal != last_refusal:
                last_refusal = refusal
                log(f"the members' new addresses are not agreed yet: {refusal}")
        await asyncio.sleep(_CHECK_SECONDS)
    node.new_addresses = NewAddresses()
    with suppress(DiskError):  # the next start tries again
        await save_new_addresses(disk, NewAddresses())
    log("the members have agreed on their new addresses", kind=LogEvent.ADDRESSES_AGREED)


async def _verified_changes(
    operator: Operator, membership: Membership, pending: Sequence[AddressChange]
) -> list[Describe]:
    """Return a membership change for each member that responds at its new address."""
    statuses = await operator.statuses(move.new for move in pending)
    changes: list[Describe] = []
    for move in pending:
        member, status = membership.member(move.node), statuses[move.new]
        if member is not None and isinstance(status, StatusReply) and status.node_id == move.node:
            moved_member = msgspec.structs.replace(member, peer_address=move.new, client_address=move.new)
            changes.append(Describe(moved_member))
    return changes


async def _propose(node: Node, changes: Sequence[Describe]) -> str:
    """Propose address changes as the leader, and return the reason for a rejection, or "".

    All changes go into one entry, because members may have swapped addresses. They are forced, because each member
    is known to respond at its new address.
    """

    def propose(raft: Raft, now: Micros) -> ChangeProposal:
        return raft.propose_membership(changes, now, force=True)

    proposal = await node.request(META_GROUP, propose)
    return proposal.explanation if isinstance(proposal, ChangeRefused) else ""


async def _ask_leader(node: Node, operator: Operator, status: Status, changes: Sequence[Describe]) -> str:
    """Ask the leader to propose address changes, and return the reason for a rejection, or "".

    The leader rejects the changes if its membership is newer than the one in `status`.
    """
    leader = None if status.leader is None else status.membership.member(status.leader)
    if leader is None:
        return ""
    is_moved = leader.peer_address != (new := node.new_addresses.address_of(leader))
    address = new if is_moved else leader.client_address
    try:
        response = await operator.change_membership(
            address, META_GROUP, changes, expected=status.membership_index, force=True
        )
    except Unreachable:
        return ""
    except Refused as refused:  # this node's certificate may lack the role
        first = changes[0].member
        return f"{refused}; run `raftlog member update {first.name} --address {first.client_address}`"
    return response.explanation if isinstance(response, ChangeRefused) else ""
