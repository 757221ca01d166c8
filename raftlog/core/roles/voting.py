"""Answers that are the same in every role: to vote and pre-vote requests, and to messages of earlier terms."""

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
    """Say whether this node would vote in the proposed term. Nothing changes here.

    A refusal carries this node's term. So a group in a lower term than a node that was cut off catches up and can
    elect.
    """
    proposed = message.term + 1
    granted = proposed > state.term and not leading and _would_vote(state, message)
    state.send(PreVoteResponse(**state.envelope(message.sender), proposed_term=proposed, granted=granted))
    tell_non_member(state, message.sender)
    return granted


def tell_non_member(state: State, node: NodeId) -> None:
    """Tell a node that it is not a member, if neither the newest committed membership nor a later one names it."""
    term = state.log.term_at(state.committed)
    if term is not None and not _names_member(state, node):
        state.send(NotAMember(**state.envelope(node), committed=EntryId(term, state.committed)))


def _names_member(state: State, node: NodeId) -> bool:
    """Whether a membership that is committed, or may yet be, names the node."""
    return any(at.membership.member(node) is not None for at in state.possible_memberships)


def answer_vote(state: State, message: VoteRequest, *, leading: bool) -> bool:
    """Vote in the current term, at most once; True when the vote is given, or repeated."""
    granted = state.vote in (None, message.sender) and not leading and _would_vote(state, message)
    if granted:
        state.give_vote(message.sender)
    state.send_after_sync(
        VoteResponse(**state.envelope(message.sender), granted=granted, wall=state.reported_wall)
    )
    return granted


def _would_vote(state: State, message: PreVoteRequest | VoteRequest) -> bool:
    """Whether this node has a vote to give: not while it keeps a promise to a leader, or has lost part of its log.

    A leader that transfers leadership releases voters from that promise. This node's own membership is not checked: it
    may be a voter without knowing it yet.
    """
    released = isinstance(message, VoteRequest) and message.transfer
    promised = state.refuses_votes and not released
    return not promised and state.log_intact and state.log.up_to_date(message.last)


def answer_stale(state: State, message: Message) -> None:
    """Answer a request of an old term with the current one; drop old answers."""
    head = state.envelope(message.sender)
    match message:
        case AppendRequest() | Heartbeat() | SnapshotOffer():
            state.send(HeartbeatAck(**head, round=0, applied=state.applied, digest=state.digest))
        case VoteRequest():
            state.send_after_sync(VoteResponse(**head, granted=False))
        case ReadIndexRequest():
            state.send(ReadIndexResponse(**head, id=message.id, index=None))
        case _:
            pass
