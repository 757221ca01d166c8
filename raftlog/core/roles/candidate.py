"""The two phases of an election: `PreCandidate` checks whether it could win, then `Candidate` asks for votes."""

from raftlog.core.ids import Micros, NodeId
from raftlog.core.message import (
    Message,
    NotAMember,
    PreVoteRequest,
    PreVoteResponse,
    VoteRequest,
    VoteResponse,
)
from raftlog.core.quorum import VoteResult
from raftlog.core.roles.role import Campaign, Follow, Lead, PreCampaign, Role, Transition
from raftlog.core.roles.voting import answer_vote
from raftlog.core.state import State


class PreCandidate(Role):
    """A node that asks whether it would win the next term's election, without entering that term (thesis 9.6).

    The pre-vote keeps a partitioned node from returning with a higher term and deposing a healthy leader.
    """

    name = "pre-candidate"

    def __init__(self, state: State) -> None:
        super().__init__(state)
        self._election_deadline = state.election_deadline()
        if state.hurries:  # the other voters may not have noticed the loss yet
            self._election_deadline = state.now + state.settings.heartbeat // 2
        self._ballots: dict[NodeId, bool] = {state.node: True}

    @property
    def deadline(self) -> Micros:
        return self._election_deadline

    def enter(self) -> Transition | None:
        """Send a pre-vote request to all other voters."""
        state = self.state
        for voter in _other_voters(state):
            state.send(PreVoteRequest(**state.envelope(voter), last=state.log.last))
        return self._count_votes()

    def tick(self) -> Transition | None:
        """Restart the pre-vote after an election timeout."""
        return PreCampaign("pre-vote timed out") if self.state.now >= self._election_deadline else None

    def hasten_campaign(self) -> None:
        """Retry within a heartbeat interval, since the promise that made a voter refuse may have expired."""
        soon = self.state.now + self.state.random.randrange(self.state.settings.heartbeat)
        self._election_deadline = min(self._election_deadline, self.state.now if self.state.hurries else soon)

    def delay_campaign(self) -> None:
        """Postpone a hurried retry until the rival has asked for votes."""
        if self.state.hurries:
            self._election_deadline = self.state.now + self.state.settings.heartbeat

    def yields_to(self, rival: PreVoteRequest) -> bool:
        """Break a tie. Voters notice a lost leader at the same moment, so two of them could win their pre-votes."""
        state = self.state
        is_preferred = state.succession_key(rival.sender) < state.succession_key(state.node)
        return state.hurries and (rival.last > state.log.last or is_preferred)

    def step(self, message: Message) -> Transition | None:
        """Count the responses to this pre-vote. Become a follower after granting a vote or learning of a removal."""
        match message:
            case PreVoteResponse() if message.proposed_term == self.state.term + 1:
                self._ballots.setdefault(message.sender, message.granted)
                return self._count_votes()
            case VoteRequest() if answer_vote(self.state, message, leading=False):
                return Follow(None, f"voted for {message.sender:016x}")
            case NotAMember() if self.state.learn_removal(message.committed):
                return Follow(None, f"is no member any more, says {message.sender:016x}")
            case _:
                return None

    def _count_votes(self) -> Transition | None:
        match self.state.membership.quorum.vote(self._ballots.get):
            case VoteResult.WON if self.state.refuses_votes:
                return None  # told to campaign while its own vote is still promised: retry later
            case VoteResult.WON:
                return Campaign("a quorum would vote for it")
            case VoteResult.LOST:
                return Follow(None, "a quorum would not vote for it")
            case VoteResult.PENDING:
                return None


class Candidate(Role):
    """A node that asks for votes in a new term.

    `transfer` means that the previous term's leader asked for this election.

    Invariants: every counted ballot is from this term, with one ballot per voter; the candidate's own vote counts
    only once it is durable.
    """

    name = "candidate"

    def __init__(self, state: State, *, transfer: bool) -> None:
        super().__init__(state)
        self._transfer = transfer
        self._began = state.now
        self._election_deadline = state.election_deadline()
        self._asks_time = state.wall_at < state.now
        """Whether an immediate tick is needed to read the wall clock, with which a leader stamps its entries."""
        self._ballots: dict[NodeId, bool] = {}

    @property
    def deadline(self) -> Micros:
        """The end of the election, or the current time if the candidate still needs a wall clock reading."""
        return self.state.now if self._asks_time else self._election_deadline

    def enter(self) -> Transition | None:
        """Enter the next term, vote for this node, and request votes once term and vote are durable."""
        state = self.state
        state.adopt_term(state.term + 1)
        state.vote_for(state.node)
        for voter in _other_voters(state):
            state.send_after_sync(
                VoteRequest(**state.envelope(voter), last=state.log.last, transfer=self._transfer)
            )
        return None

    def tick(self) -> Transition | None:
        """Go back to the pre-vote when the election times out."""
        self._asks_time = False
        if self.state.now < self._election_deadline:
            return None
        # Keep waiting while the vote is being written, or terms would advance faster than a slow disk stores them.
        if not self.state.vote_is_durable:
            self._election_deadline = self.state.election_deadline()
            return None
        return PreCampaign("election timed out")

    def step(self, message: Message) -> Transition | None:
        """Count vote responses, and reject the requests of rival candidates."""
        match message:
            case VoteResponse():
                self.state.record_clock(message.sender, message.wall, asked=self._began)
                self._ballots.setdefault(message.sender, message.granted)
                return self._count_votes()
            case VoteRequest():
                answer_vote(self.state, message, leading=False)
                if self.state.hurries:  # the vote may have split
                    pause = self.state.settings.heartbeat
                    self._election_deadline = self.state.now + pause + self.state.random.randrange(pause)
                return None
            case _:
                return None

    def on_write_done(self) -> Transition | None:
        """Count the candidate's own vote once that vote is durable."""
        if not self.state.vote_is_durable:
            return None
        self._ballots[self.state.node] = True
        return self._count_votes()

    def _count_votes(self) -> Transition | None:
        match self.state.membership.quorum.vote(self._ballots.get):
            case VoteResult.WON:
                return Lead("won the election")
            case VoteResult.LOST:
                return Follow(None, "lost the election")
            case VoteResult.PENDING:
                return None


def _other_voters(state: State) -> tuple[NodeId, ...]:
    return tuple(voter for voter in state.membership.quorum.voters if voter != state.node)
