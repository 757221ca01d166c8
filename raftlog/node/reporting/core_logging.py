"""Turns the events of the Raft core into log lines. Each replica calls `log_event` for the events of a `Ready`."""

from collections.abc import Mapping, Sequence

from raftlog.core.digests import Difference
from raftlog.core.ids import GroupId, NodeId
from raftlog.core.membership import Membership
from raftlog.core.ready import (
    Event,
    Fenced,
    Forgot,
    Healed,
    LeftGroup,
    MembershipChanged,
    MessageRefused,
    NoStateRight,
    PeerFull,
    PeerImpaired,
    ReleaseOutdated,
    RoleChanged,
    SnapshotContradicts,
    StatesDiffer,
    TransferEnded,
    Unfenced,
)
from raftlog.transport.peer.connection_log import OnEvent
from raftlog.util.first_run import observer
from raftlog.util.log_events import LogEvent


def log_event(event: Event, group: GroupId, on_event: OnEvent) -> None:
    """Write the log line for one event of a group's core."""
    fields: Mapping[str, object]
    match event:
        case RoleChanged():
            leader = None if event.leader is None else f"{event.leader:016x}"
            fields = {"term": event.term, "leader": leader, "reason": event.reason}
            on_event(
                f"role: {event.role}",
                {"group": group, "kind": LogEvent.ROLE_CHANGED, "role": event.role, **fields},
            )
        case PeerImpaired():
            on_event(event.reason, {"group": group, "peer": f"{event.peer:016x}"})
        case PeerFull():
            text = "the disk of a follower is full" if event.full else "a follower's disk has space again"
            on_event(text, {"group": group, "peer": f"{event.peer:016x}"})
        case MessageRefused():
            fields = {"group": group, "peer": f"{event.sender:016x}"}
            on_event(f"rejected a message: {event.reason}", fields)
        case Forgot():
            text = (
                f"{event.cause}: its log ended with {event.last}, and it had acknowledged {event.acknowledged}; "
                "it does not vote until it has all entries again"
            )
            on_event(text, {"group": group})
        case Healed():
            text = "has again all it ever acknowledged: votes and may lead"
            on_event(text, {"group": group, "index": event.at})
        case SnapshotContradicts():
            text = f"rejected a fetched snapshot: {event.reason}"
            on_event(text, {"group": group, "at": str(event.at)})
        case MembershipChanged():
            members = event.membership
            fields = {"index": event.at, "voters": _names(members, members.voters)}
            fields |= {"outgoing": _names(members, members.outgoing)} if members.joint else {}
            fields |= {"learners": _names(members, members.learners)} if members.learners else {}
            on_event(
                "membership committed" if event.committed else "membership in force",
                {"group": group, **fields},
            )
        case LeftGroup():
            text = (
                "has left a group"
                if group
                else "is no longer a member: does not campaign, and may be stopped"
            )
            on_event(text, {"group": group, "index": event.at})
        case TransferEnded():
            text = f"hands over no more: {event.reason}"
            on_event(text, {"group": group, "peer": f"{event.target:016x}"})
        case StatesDiffer(difference=difference):
            on_event(difference_text(difference), {"group": group, "kind": LogEvent.STATES_DIFFER})
        case NoStateRight():
            text = (
                "no two nodes have the same state, so the state machine is not deterministic: the other "
                "nodes copy the leader's state; test the class with raftlog.check_machine"
            )
            on_event(text, {"group": group, "index": event.at})
            _warn_developer(text)
        case Fenced():
            text = (
                f"fenced: {event.reason}; this replica serves no queries, and fetches its state from a peer"
            )
            on_event(text, {"group": group, "kind": LogEvent.FENCED})
            _warn_developer(f"a node is fenced: {event.reason}; test the class with raftlog.check_machine")
        case ReleaseOutdated():
            on_event(f"takes no further entries: {event.reason}", {"group": group, "index": event.at})
        case Unfenced():
            on_event("has the state of a quorum again: no longer fenced", {"group": group, "index": event.at})


def _warn_developer(text: str) -> None:
    """Show a warning in the terminal of a local cluster, where the nodes' logs do not appear."""
    if observer.show is not None:
        observer.show(f"warning: {text}\n")


def _names(membership: Membership, nodes: Sequence[NodeId]) -> str:
    members = [(node, membership.member(node)) for node in nodes]
    return ", ".join(f"{node:016x}" if member is None else member.name for node, member in members)


def difference_text(difference: Difference) -> str:
    """Return a message that names the node whose state differs, and the entries that may have caused this."""
    return f"its state and that of node {difference.node:016x} differ {difference.where}"
