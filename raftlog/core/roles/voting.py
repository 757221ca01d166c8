"""The responses that are the same in every role: to vote and pre-vote requests, and to messages from old terms."""

from raftlog.core.ids import EntryId, NodeId
from raftlog.core.message import (
    AppendRequest,
    Heartbeat,
    HeartbeatAck,
    Message,
    NotAMember,
    PreVoteRequest,
    PreVoteResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    SnapshotOffer,
    VoteRequest,
    VoteResponse,
)
from raftlog.core.state import State


def answer_pre_vote(state: State, message: PreVoteRequest, *, leading: bool) -> bool:
    """Respond to a pre-vote request without changing term or vote, and return whether the pre-vote was granted.

    The response carries this node's term, so that a group catches up with a node that reached a higher term in a
    partition.
    """
    proposed = message.term + 1
    granted = proposed > state.term and not leading and _would_vote(state, message)
    state.send(PreVoteResponse(**state.envelope(message.sender), proposed_term=proposed, granted=granted))
    notify_non_member(state, message.sender)
    return granted


def notify_non_member(state: State, node: NodeId) -> None:
    """Send `NotAMember` to a node that is in neither the newest committed membership nor any later one."""
    term = state.log.term_at(state.committed)
    if term is not None and not _is_possible_member(state, node):
        state.send(NotAMember(**state.envelope(node), committed=EntryId(term, state.committed)))


def _is_possible_member(state: State, node: NodeId) -> bool:
    """Return whether the newest committed membership, or any later one, includes the node."""
    return any(at.membership.member(node) is not None for at in state.possible_memberships)


def answer_vote(state: State, message: VoteRequest, *, leading: bool) -> bool:
    """Respond to a vote request of the current term, and return whether the vote was granted.

    A node votes for at most one candidate per term, and grants that candidate's repeated requests.
    """
    granted = state.vote in (None, message.sender) and not leading and _would_vote(state, message)
    if granted:
        state.vote_for(message.sender)
    state.send_after_sync(
        VoteResponse(**state.envelope(message.sender), granted=granted, wall=state.reported_wall)
    )
    return granted


def _would_vote(state: State, message: PreVoteRequest | VoteRequest) -> bool:
    """Return whether this node may vote for the sender: no promise binds it, and both logs qualify.

    The local log must be intact, and the sender's log at least as up to date (paper 5.4.1). A leadership transfer
    releases voters from their promise. This node's own membership is not checked, because it may be a voter without
    knowing that yet (thesis 4.1).
    """
    # The sender may take this node for a replica that was deleted, with entries that the sender lacks.
    if message.last < state.floor:
        return False
    released = isinstance(message, VoteRequest) and message.transfer
    promised = state.refuses_votes and not released
    return not promised and state.log_intact and state.log.up_to_date(message.last)


def reject_stale(state: State, message: Message) -> None:
    """Reject a request from an old term, so that its sender learns the current term. Ignore stale responses."""
    envelope = state.envelope(message.sender)
    match message:
        case AppendRequest() | Heartbeat() | SnapshotOffer():
            state.send(HeartbeatAck(**envelope, round=0, applied=state.applied, digest=state.digest))
        case VoteRequest():
            state.send_after_sync(VoteResponse(**envelope, granted=False))
        case ReadIndexRequest():
            state.send(ReadIndexResponse(**envelope, id=message.id, index=None))
        case _:
            pass
