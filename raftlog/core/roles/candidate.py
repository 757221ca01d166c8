"""The two steps to an election: pre-candidates ask whether they could win, candidates ask for votes."""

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
    """Asks whether it would be elected in the next term, without entering it (thesis 9.6).

    So a node that was cut off does not return with a higher term and depose a healthy leader.
    """

    name = "pre-candidate"

    def __init__(self, state: State) -> None:
        super().__init__(state)
        self._election_deadline = state.election_deadline()
        self._ballots: dict[NodeId, bool] = {state.node: True}

    @property
    def deadline(self) -> Micros:
        """When it stops waiting for ballots."""
        return self._election_deadline

    def enter(self) -> Transition | None:
        """Ask all other voters."""
        state = self.state
        for voter in _others(state):
            state.send(PreVoteRequest(**state.envelope(voter), last=state.log.last))
        return self._count()

    def tick(self) -> Transition | None:
        """Ask again after an election timeout."""
        return PreCampaign("pre-vote timed out") if self.state.now >= self._election_deadline else None

    def hasten_campaign(self) -> None:
        """Ask again within a heartbeat: the other voter may have refused for a promise, which has ended now."""
        soon = self.state.now + self.state.random.randrange(self.state.settings.heartbeat)
        self._election_deadline = min(self._election_deadline, soon)

    def step(self, message: Message) -> Transition | None:
        """Count the answers to the present pre-vote."""
        match message:
            case PreVoteResponse() if message.proposed_term == self.state.term + 1:
                self._ballots.setdefault(message.sender, message.granted)
                return self._count()
            case VoteRequest() if answer_vote(self.state, message, leading=False):
                return Follow(None, f"voted for {message.sender:016x}")
            case NotAMember() if self.state.learn_removal(message.committed):
                return Follow(None, f"is no member any more, says {message.sender:016x}")
            case _:
                return None

    def _count(self) -> Transition | None:
        match self.state.membership.quorum.vote(self._ballots.get):
            case VoteResult.WON if self.state.refuses_votes:
                return None  # it was told to campaign, and its own vote is promised too: it asks again after that
            case VoteResult.WON:
                return Campaign("a quorum would vote for it")
            case VoteResult.LOST:
                return Follow(None, "a quorum would not vote for it")
            case VoteResult.PENDING:
                return None


class Candidate(Role):
    """Asks for votes in a term of its own.

    With `transfer` the leader of the term before asked for the election, and the vote requests say so.

    Invariants: every ballot counted is of this term and one per voter; its own counts once it is durable.
    """

    name = "candidate"

    def __init__(self, state: State, *, transfer: bool) -> None:
        super().__init__(state)
        self._transfer = transfer
        self._began = state.now
        self._election_deadline = state.election_deadline()
        self._asks_time = state.wall_at < state.now
        """Whether it needs the wall clock first: a leader stamps entries by it, and it may never have been set here."""
        self._ballots: dict[NodeId, bool] = {}

    @property
    def deadline(self) -> Micros:
        """When it stops waiting for votes; at once if it needs the wall clock."""
        return self.state.now if self._asks_time else self._election_deadline

    def enter(self) -> Transition | None:
        """Enter the next term, vote for itself, and ask for votes once both are durable."""
        state = self.state
        state.adopt(state.term + 1)
        state.give_vote(state.node)
        for voter in _others(state):
            state.send_after_sync(
                VoteRequest(**state.envelope(voter), last=state.log.last, transfer=self._transfer)
            )
        return None

    def tick(self) -> Transition | None:
        """Start again with a pre-vote, but never while the vote is being written: terms must not overtake the disk."""
        self._asks_time = False
        if self.state.now < self._election_deadline:
            return None
        if not self.state.vote_is_durable:
            self._election_deadline = self.state.election_deadline()
            return None
        return PreCampaign("election timed out")

    def step(self, message: Message) -> Transition | None:
        """Count votes."""
        match message:
            case VoteResponse():
                self.state.record_clock(message.sender, message.wall, asked=self._began)
                self._ballots.setdefault(message.sender, message.granted)
                return self._count()
            case VoteRequest():
                answer_vote(self.state, message, leading=False)
                return None
            case _:
                return None

    def on_write_done(self) -> Transition | None:
        """Count its own vote once it is durable."""
        if not self.state.vote_is_durable:
            return None
        self._ballots[self.state.node] = True
        return self._count()

    def _count(self) -> Transition | None:
        match self.state.membership.quorum.vote(self._ballots.get):
            case VoteResult.WON:
                return Lead("won the election")
            case VoteResult.LOST:
                return Follow(None, "lost the election")
            case VoteResult.PENDING:
                return None


def _others(state: State) -> tuple[NodeId, ...]:
    return tuple(voter for voter in state.membership.quorum.voters if voter != state.node)
