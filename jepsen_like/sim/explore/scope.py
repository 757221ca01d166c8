"""The bounds of an exploration, and the named scopes of the `explore` command.

An exploration is a run of the model checker, which tries every order of events within a scope. A scope defines a
small cluster and limits how often each kind of action, such as a crash, may happen.

`Scope` holds these bounds, `InitialState` gives a node its initial log, term, vote and commit index, and `SCOPES`
has the predefined scopes by name.
"""

from typing import Literal, TypeAlias

import msgspec

from raftlog.core.ids import Index, NodeId, Term
from raftlog.core.membership import Member, Membership
from raftlog.core.message import (
    AppendRequest,
    Heartbeat,
    HeartbeatAck,
    Message,
)

Disk: TypeAlias = Literal["prompt", "entries", "held"]
"""When the disk writes of an explored node complete.

- prompt: before anything else happens.
- held: completing a node's oldest write is a separate action.
- entries: like `held`, but a write of only term and vote completes at once if no other write is ahead of it.
"""

PreVote: TypeAlias = Literal["messages", "at once"]
"""How the explorer runs a pre-vote.

- messages: pre-votes travel like all other messages.
- at once: the requests and responses are one action, in which every voter responds and grants arrive first. A
  pre-vote changes only the requester, so this omits just one case: winning with pre-votes from different moments.
"""


class InitialState(msgspec.Struct, frozen=True):
    """The state of a node when exploration begins: the term of each log entry, and its term, vote and commit index."""

    log: tuple[Term, ...] = ()
    term: Term = 0
    vote: NodeId | None = None
    commit: Index = 0


class Scope(msgspec.Struct, frozen=True, kw_only=True):
    """The bounds of an exploration: the cluster, and how often each kind of action may happen.

    Invariants: node ids are 1..n; `pasts` is empty or has one item per node, with logs that elected leaders could
    have written.
    """

    name: str
    about: str
    """A one-sentence description of the scope."""
    membership: Membership
    disk: Disk = "prompt"
    pre_vote: PreVote = "at once"
    max_term: Term
    max_log: Index
    flights: int
    """The max number of messages in flight. Above the limit, messages that would have no effect are dropped."""
    lose: tuple[type[Message], ...] = ()
    """Kinds of messages that never arrive."""
    pasts: tuple[InitialState, ...] = ()
    max_append: int = 256 * 1024
    """The max bytes of entries in one message; 65 gives each entry its own message."""
    crashes: int = 0
    drops: int = 0
    """The max number of explicit drops. An undelivered message is lost anyway, so a drop only frees a slot."""
    duplicates: int = 0
    proposals: int = 0
    reads: int = 0
    witnessed_reads: bool = False
    """Whether to check all witnessed reads that a path allows. These reads need no actions."""
    heartbeats: int = 0
    changes: tuple[tuple[str, ...], ...] = ()
    """The membership changes that a leader may be forced to make, such as `remove=n4`."""
    asked: int = 0
    """The max number of requests for a membership change."""
    snapshots: int = 0
    opening: tuple[str, ...] = ()
    """The texts of fixed actions that run before the exploration begins."""
    timeouts: int = 15
    """The max number of election timeouts across all nodes, including leaders."""

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """All nodes, sorted."""
        return self.membership.ids


def voters(*incoming: int, outgoing: tuple[int, ...] = (), learners: tuple[int, ...] = ()) -> Membership:
    """Build a membership of these voters and learners. With `outgoing`, the membership is joint."""
    ids = sorted({*incoming, *outgoing, *learners})
    members = tuple(Member(NodeId(id), f"n{id}", "", "") for id in ids)
    in_force, before, others = (tuple(map(NodeId, group)) for group in (incoming, outgoing, learners))
    return Membership(in_force, before, others, members)


def _first_term(*, voting: tuple[int, ...], following: tuple[int, ...]) -> tuple[str, ...]:
    """Return an opening in which `voting` elect n1, and `following` get its first heartbeat and its first entry."""
    exchanges = (
        ("n1@1 -> n{} vote last 0@0", voting),
        ("n{}@1 -> n1 vote-answer yes", voting),
        ("n1@1 -> n{} heartbeat round 1, commit 0", following),
        ("n1@1 -> n{} append after 0@0: 1@1=no-op, commit 0", following),
        ("n{}@1 -> n1 accepted up to 1", following),
    )
    return ("timeout n1", *(f"deliver {text.format(node)}" for text, nodes in exchanges for node in nodes))


_CONTACT = (Heartbeat, HeartbeatAck)
"""The message types that only maintain leadership, which does not expire by itself in the explorer."""

SCOPES: dict[str, Scope] = {
    scope.name: scope
    for scope in (
        Scope(
            name="two-nodes",
            about="Two nodes with everything a message: pre-votes, heartbeats, and disks that take their time.",
            membership=voters(1, 2),
            disk="held",
            pre_vote="messages",
            max_term=2,
            max_log=2,
            flights=4,
            heartbeats=1,
            timeouts=3,
        ),
        Scope(
            name="two-nodes-crashes",
            about="Two nodes that crash with writes under way and keep some of them.",
            membership=voters(1, 2),
            disk="held",
            max_term=2,
            max_log=3,
            flights=4,
            crashes=2,
            proposals=1,
            lose=_CONTACT,
        ),
        Scope(
            name="three-nodes-elections",
            about="Three nodes elect and elect again, with answers that come late or twice.",
            membership=voters(1, 2, 3),
            max_term=2,
            max_log=2,
            flights=5,
            timeouts=4,
            duplicates=1,
            lose=(*_CONTACT, AppendRequest),
        ),
        Scope(
            name="three-nodes-replication",
            about="Three nodes replicate entries of two terms, pipelined and out of order.",
            membership=voters(1, 2, 3),
            max_term=2,
            max_log=3,
            flights=5,
            timeouts=3,
            proposals=1,
            lose=_CONTACT,
        ),
        Scope(
            name="two-nodes-reads",
            about="Two nodes that answer reads of both, across an election and a restart.",
            membership=voters(1, 2),
            max_term=2,
            max_log=2,
            flights=5,
            timeouts=3,
            crashes=1,
            reads=2,
        ),
        Scope(
            name="three-nodes-reads",
            about="n1 led term 1 and committed 1@1, which n2 has; the next leader must know that before a read.",
            membership=voters(1, 2, 3),
            max_term=2,
            max_log=2,
            flights=5,
            pasts=(
                InitialState((1,), 1, NodeId(1), 1),
                InitialState((1,), 1, NodeId(1)),
                InitialState((), 1, NodeId(1)),
            ),
            timeouts=1,
            reads=1,
        ),
        Scope(
            name="three-nodes-stale-reads",
            about="Two leaders at once, and the older one is asked: no majority confirms it, so it must not answer.",
            membership=voters(1, 2, 3),
            max_term=3,
            max_log=3,
            flights=4,
            pasts=(
                InitialState((1,), 1, NodeId(1), 1),
                InitialState((1,), 1, NodeId(1), 1),
                InitialState((1,), 1, NodeId(1), 1),
            ),
            timeouts=2,
            reads=1,
            lose=_CONTACT,
        ),
        Scope(
            name="three-nodes-crashes",
            about="Three nodes that lose the entries they were writing, and whose answers from before arrive.",
            membership=voters(1, 2, 3),
            disk="entries",
            max_term=2,
            max_log=2,
            flights=5,
            timeouts=2,
            crashes=1,
            lose=_CONTACT,
        ),
        Scope(
            name="three-nodes-tails",
            about="Logs that end in different terms come to one; the node that lacks everything is ahead in terms.",
            membership=voters(1, 2, 3),
            max_term=4,
            max_log=4,
            flights=5,
            max_append=65,
            pasts=(
                InitialState((1, 1, 1), 2, None, 1),
                InitialState((1, 2), 2, NodeId(2), 1),
                InitialState((), 3),
            ),
            timeouts=2,
            duplicates=1,
            lose=_CONTACT,
        ),
        Scope(
            name="three-nodes-stale-tail",
            about="n1 led term 1 and wrote more than it replicated; n2 and n3 went on in term 2 and committed 2@2.",
            membership=voters(1, 2, 3),
            max_term=3,
            max_log=3,
            flights=6,
            pasts=(
                InitialState((1, 1, 1), 1, NodeId(1), 1),
                InitialState((1, 2), 2, NodeId(2), 2),
                InitialState((1, 2), 2, NodeId(2), 1),
            ),
            timeouts=2,
            heartbeats=1,
        ),
        Scope(
            name="four-nodes",
            about="Four nodes elect, where half of them is not enough.",
            membership=voters(1, 2, 3, 4),
            max_term=1,
            max_log=1,
            flights=6,
            duplicates=2,
            lose=(*_CONTACT, AppendRequest),
        ),
        Scope(
            name="figure-8",
            about="Figure 8 of the paper with three nodes: n1 led term 1, n2 led term 2, and n3 has nothing yet.",
            membership=voters(1, 2, 3),
            max_term=4,
            max_log=3,
            flights=4,
            max_append=65,
            pasts=(
                InitialState((1,), 1, NodeId(1)),
                InitialState((2,), 2, NodeId(2)),
                InitialState((), 2, NodeId(2)),
            ),
            timeouts=4,
            lose=_CONTACT,
        ),
        Scope(
            name="four-nodes-changes",
            about="n1 and n2 both lead four nodes, of which n2 is the newer; each is asked to remove another one.",
            membership=voters(1, 2, 3, 4),
            max_term=3,
            max_log=4,
            flights=6,
            opening=(
                "timeout n1",
                "deliver n1@1 -> n2 vote last 0@0",
                "deliver n1@1 -> n3 vote last 0@0",
                "deliver n2@1 -> n1 vote-answer yes",
                "deliver n3@1 -> n1 vote-answer yes",
                "timeout n2",
                "deliver n2@2 -> n3 vote last 0@0",
                "deliver n2@2 -> n4 vote last 0@0",
                "deliver n3@2 -> n2 vote-answer yes",
                "deliver n4@2 -> n2 vote-answer yes",
            ),
            timeouts=4,
            changes=(("remove=n4",), ("remove=n1",)),
            asked=2,
            lose=_CONTACT,
        ),
        Scope(
            name="joint-3",
            about="A membership that is joint from the start, of n1 alone and of all three, and left at once.",
            membership=voters(1, outgoing=(1, 2, 3)),
            max_term=2,
            max_log=3,
            flights=5,
            timeouts=3,
            crashes=1,
            lose=_CONTACT,
        ),
        Scope(
            name="learner-snapshots",
            about="A lone voter compacts its log while entries for its learner, and answers, are under way.",
            membership=voters(1, learners=(2,)),
            disk="held",
            max_term=2,
            max_log=4,
            flights=4,
            timeouts=2,
            crashes=1,
            proposals=1,
            heartbeats=2,
            snapshots=2,
        ),
        Scope(
            name="learner-installs",
            about="A learner needs the snapshot of a lone voter, and its disk takes its time; old entries come late.",
            membership=voters(1, learners=(2,)),
            disk="entries",
            max_term=2,
            max_log=5,
            flights=4,
            pasts=(InitialState((1, 1), 1, NodeId(1), 2), InitialState((1,), 1)),
            opening=("timeout n1", "sync n1", "snapshot n1"),
            timeouts=2,
            crashes=1,
            proposals=1,
            heartbeats=2,
            duplicates=1,
            snapshots=2,
        ),
        Scope(
            name="three-nodes-snapshots",
            about="n1 has compacted what it committed with n2; n3 led an earlier term and has a tail of its own.",
            membership=voters(1, 2, 3),
            disk="entries",
            max_term=5,
            max_log=4,
            flights=4,
            pasts=(
                InitialState((1, 3), 3, NodeId(1), 2),
                InitialState((1, 3), 3, NodeId(1), 1),
                InitialState((1, 2, 2), 2, NodeId(3), 1),
            ),
            opening=("snapshot n1",),
            timeouts=3,
            snapshots=2,
            crashes=1,
            lose=_CONTACT,
        ),
        Scope(
            name="witnesses-elections",
            about="Witnessed reads at n1 and at its successor, across a restart.",
            membership=voters(1, 2, 3),
            max_term=2,
            max_log=3,
            flights=5,
            opening=_first_term(voting=(2,), following=(2, 3)),
            timeouts=2,
            proposals=1,
            heartbeats=1,
            crashes=1,
            witnessed_reads=True,
            lose=(HeartbeatAck,),
        ),
        Scope(
            name="witnesses-learner",
            about="Witnessed reads while a learner, which may be promoted, still follows a deposed leader.",
            membership=voters(1, 2, 3, learners=(4,)),
            max_term=2,
            max_log=4,
            flights=8,
            opening=_first_term(voting=(2,), following=(2, 3, 4)),
            timeouts=2,
            changes=(("promote=n4",),),
            asked=1,
            crashes=1,
            witnessed_reads=True,
            lose=(HeartbeatAck,),
        ),
        Scope(
            name="witnesses-changes",
            about="Witnessed reads while an old or a new leader removes or demotes voters, itself included.",
            membership=voters(1, 2, 3),
            max_term=2,
            max_log=4,
            flights=6,
            opening=_first_term(voting=(2,), following=(2, 3)),
            timeouts=2,
            changes=(("demote=n2", "demote=n3"), ("remove=n3",), ("remove=n1",)),
            asked=1,
            crashes=1,
            witnessed_reads=True,
            lose=(HeartbeatAck,),
        ),
        Scope(
            name="witnesses-five-nodes",
            about="Witnessed reads that need two witnesses, while n3 campaigns against the leader n1.",
            membership=voters(1, 2, 3, 4, 5),
            max_term=2,
            max_log=2,
            flights=10,
            opening=(*_first_term(voting=(2, 3), following=(2, 3, 4, 5)), "timeout n3"),
            timeouts=2,
            witnessed_reads=True,
            lose=(HeartbeatAck,),
        ),
    )
}
