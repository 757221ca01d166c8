"""The simulator's checks of single replies between nodes report wrong replies, and accept right ones."""

import pytest

from jepsen_like.sim.invariants import Violation
from jepsen_like.sim.notation import entry
from raftlog.core.ids import EntryId, NodeId
from raftlog.core.leadership.progress import Mode
from raftlog.core.message import (
    AppendAccepted,
    AppendRejected,
    AppendRequest,
    PreVoteRequest,
    PreVoteResponse,
    SnapshotOffer,
    VoteRequest,
    VoteResponse,
)
from tests.jepsen_like.sim.invariants.rules.support import message, progress, rules_and_view
from tests.raftlog.core.core_factory import GROUP, N1


def test_a_vote_is_refused_for_a_reason() -> None:
    answers, view = rules_and_view()
    behind, ahead = EntryId(1, 9), EntryId(2, 3)
    no, not_yet = (
        message(VoteResponse, granted=False),
        message(PreVoteResponse, proposed_term=3, granted=False),
    )
    answers.before_message(message(VoteRequest, to=N1, last=behind))
    answers.message_made(no)
    answers.before_message(message(VoteRequest, to=N1, last=ahead))
    with pytest.raises(Violation, match="E7: n1 refuses n2 its vote"):
        answers.message_made(no)
    view.state.vote = NodeId(3)
    answers.message_made(no)
    answers.before_message(message(PreVoteRequest, to=N1, last=ahead))
    with pytest.raises(Violation, match="E7"):
        answers.message_made(not_yet)
    view.state.votes_refused_until = view.state.now + 1
    answers.message_made(not_yet)


def test_a_node_votes_for_no_log_that_ends_before_its_own() -> None:
    answers, _ = rules_and_view()
    yes = message(VoteResponse, granted=True)
    answers.before_message(message(VoteRequest, to=N1, last=EntryId(2, 3)))
    answers.message_made(yes)
    for behind in (EntryId(1, 9), EntryId(2, 2)):
        answers.before_message(message(VoteRequest, to=N1, last=behind))
        with pytest.raises(Violation, match="E6: n1 votes for n2"):
            answers.message_made(yes)


def test_a_node_that_has_promised_not_to_vote_enters_no_later_term() -> None:
    answers, view = rules_and_view()
    for until, transfer, holds in ((0, False, True), (1, True, True), (1, False, False)):
        view.state.term, view.state.votes_refused_until = 2, view.state.now + until
        request = message(VoteRequest, to=N1, term=3, last=EntryId(2, 3), transfer=transfer)
        answers.before_message(request)
        answers.after_message(request)  # it has not followed
        answers.before_message(request)
        view.state.term = 3
        if holds:
            answers.after_message(request)
            continue
        with pytest.raises(Violation, match="E14: n1 leaves term 2 for n2's 3"):
            answers.after_message(request)


def test_an_append_that_continues_the_committed_log_is_not_rejected() -> None:
    answers, _ = rules_and_view()
    for prev in (EntryId(1, 3), EntryId(5, 2)):  # uncommitted; another term than the log has
        answers.before_message(message(AppendRequest, to=N1, prev=prev, entries=(), commit=0))
        answers.message_made(message(AppendRejected, prev=prev, hint=EntryId(1, 2)))
    prev = EntryId(1, 2)
    answers.before_message(message(AppendRequest, to=N1, prev=prev, entries=(), commit=0))
    with pytest.raises(Violation, match="R14: n1 rejects what follows"):
        answers.message_made(message(AppendRejected, prev=prev, hint=EntryId(1, 1)))


def test_nothing_is_sent_again_without_an_answer() -> None:
    answers, _ = rules_and_view(leads=True)
    append = message(AppendRequest, prev=EntryId(1, 2), entries=(entry("3@2", GROUP),), commit=2)
    answers.message_made(append)
    with pytest.raises(Violation, match="R22: n1 sends n2 entry 3 again"):
        answers.message_made(append)
    answers.before_message(message(AppendAccepted, to=N1, match=2))
    answers.message_made(append)


def test_an_old_rejection_moves_nothing_back() -> None:
    answers, view = rules_and_view(leads=True)
    follower = progress(view)
    follower.match_index, follower.next_index, follower.mode = 2, 4, Mode.REPLICATE
    late = message(AppendRejected, to=N1, prev=EntryId(1, 2), hint=EntryId(1, 1))
    answers.before_message(late)
    answers.after_message(late)
    answers.before_message(late)
    follower.next_index = 3
    with pytest.raises(Violation, match="R10: n1 goes back from 4 to 3 for n2"):
        answers.after_message(late)


def test_after_a_rejection_a_leader_goes_back_to_its_hint() -> None:
    answers, view = rules_and_view(leads=True)
    follower = progress(view)
    follower.match_index, follower.next_index, follower.mode = 0, 4, Mode.PROBE
    rejection = message(AppendRejected, to=N1, prev=EntryId(2, 3), hint=EntryId(1, 1))
    answers.before_message(rejection)
    follower.next_index = 2
    answers.after_message(rejection)
    follower.next_index = 4
    answers.before_message(rejection)
    follower.next_index = 3
    with pytest.raises(Violation, match="R22: n1 tries 2@1 at n2"):
        answers.after_message(rejection)


def test_the_offer_of_a_snapshot_ends_and_repeats_for_a_reason() -> None:
    answers, view = rules_and_view(leads=True)
    follower = progress(view)
    follower.match_index, follower.next_index, follower.mode = 1, 4, Mode.SNAPSHOT
    offer = message(SnapshotOffer, last=EntryId(1, 2))
    answers.before_message(message(AppendAccepted, to=N1, match=2))
    answers.message_made(offer)
    answers.before_message(message(AppendAccepted, to=N1, match=1))
    with pytest.raises(Violation, match="S20: n1 offers n2 a snapshot for acknowledging 1 again"):
        answers.message_made(offer)
    late = message(AppendRejected, to=N1, prev=EntryId(2, 3), hint=EntryId(1, 1))
    answers.before_message(late)
    follower.mode = Mode.PROBE
    with pytest.raises(Violation, match="S20: n1 no longer offers n2 a snapshot"):
        answers.after_message(late)
