"""Parsers and formatters for the text notation of golden scripts and traces.

`n1` is a node, `3@2` is entry 3 of term 2, and `1.5s` is a duration. Functions that end in `_text` format a value;
the other functions parse text.
"""

import re
from collections.abc import Sequence
from datetime import timedelta

from jepsen_like.faults.text import span_text as span_text
from jepsen_like.sim.disk_image import Write
from raftlog.core.entry import Entry, EntryKind, create_entry
from raftlog.core.ids import EntryId, GroupId, Micros, NodeId
from raftlog.core.membership import Member, Membership, decode_membership, encode_membership
from raftlog.core.membership_change import AddLearner, Change, Demote, Describe, Promote, Remove, Replace
from raftlog.core.message import (
    AppendAccepted,
    AppendRejected,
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
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from raftlog.core.persistent_state import HardState
from raftlog.core.versions import Versions
from raftlog.util.units import to_seconds

KINDS: dict[str, type[Message]] = {
    "pre-vote": PreVoteRequest,
    "pre-vote-answer": PreVoteResponse,
    "vote": VoteRequest,
    "vote-answer": VoteResponse,
    "append": AppendRequest,
    "accepted": AppendAccepted,
    "rejected": AppendRejected,
    "heartbeat": Heartbeat,
    "heartbeat-ack": HeartbeatAck,
    "read-request": ReadIndexRequest,
    "read-answer": ReadIndexResponse,
    "offer": SnapshotOffer,
    "timeout-now": TimeoutNow,
    "not-a-member": NotAMember,
}
KIND_NAMES = {kind: name for name, kind in KINDS.items()}


# -- nodes, positions, spans of time


def node_text(node: NodeId | None) -> str:
    """Format a node id as `n1`, and None as `none`."""
    return "none" if node is None else f"n{node}"


def node(text: str) -> NodeId:
    """Parse a node name such as `n1`."""
    if not re.fullmatch(r"n[1-9]\d*", text):
        raise ValueError(f"{text!r} is not a node: write n1, n2, ...")
    return NodeId(int(text[1:]))


def nodes(text: str) -> tuple[NodeId, ...]:
    """Parse a list (`n1,n3`) or a range (`n1..n3`) of nodes into sorted ids."""
    if ".." in text:
        first, last = (node(end) for end in text.split(".."))
        return tuple(NodeId(id) for id in range(first, last + 1))
    return tuple(sorted(node(name) for name in text.split(",") if name))


def position(text: str) -> EntryId:
    """Parse an entry id such as `3@2`, which is entry 3 of term 2."""
    index, at, term = text.partition("@")
    if not (index.isdigit() and at and term.isdigit()):
        raise ValueError(f"{text!r} is not a position: write index@term")
    return EntryId(int(term), int(index))


def span(text: str | timedelta) -> Micros:
    """Return the microseconds of a `timedelta`, or of a duration such as `250ms`, `1.5s` or `10min`."""
    # A number is what people try first. As text, it gets an error that asks for its unit.
    return round(to_seconds(text if isinstance(text, timedelta) else str(text)) * 1_000_000)


# -- memberships and entries


def changes(words: Sequence[str]) -> list[Change]:
    """Parse membership changes, one per word.

    The forms are `add=n4`, `promote=n4`, `demote=n2`, `remove=n2`, `replace=n2:n4` and `describe=n2:host`.
    `add-voter=n4` and `replace-later=n2:n4` add n4 as a learner that is promoted once it has caught up.
    """
    return [_change(*word.partition("=")[::2]) for word in words]


def _change(verb: str, operand: str) -> Change:
    first, _, second = operand.partition(":")
    subject = node(first)
    match verb:
        case "add" | "add-voter":
            return AddLearner(Member(subject, first, "", "", verb == "add-voter"))
        case "promote":
            return Promote(subject)
        case "demote":
            return Demote(subject)
        case "remove":
            return Remove(subject)
        case "replace":
            return Replace(subject, Member(node(second), second, "", ""))
        case "replace-later":
            return AddLearner(Member(node(second), second, "", "", True, subject))
        case "describe":
            return Describe(Member(subject, first, second, second))
        case _:
            raise ValueError(f"{verb!r} is not a membership change: write add=n4, promote=n4, remove=n2, ...")


def membership(words: Sequence[str]) -> Membership:
    """Parse a membership from words such as `voters=n1,n2` and `learners=n3`.

    The other keys are `outgoing`, `demoted`, `level`, `vocabulary` and `preferred`. `preferred=n2,n1` gives n2 the
    highest leader priority.
    """
    groups = dict(word.split("=", 1) for word in words)
    versions = pop_versions(groups)
    if unknown := sorted(groups.keys() - {"voters", "outgoing", "learners", "demoted", "preferred"}):
        raise ValueError(f"unknown keys in a membership: {', '.join(unknown)}")
    voters, outgoing, learners = (nodes(groups.get(name, "")) for name in ("voters", "outgoing", "learners"))
    preferred = [node(name) for name in reversed(groups.get("preferred", "").split(",")) if name]
    members = tuple(
        Member(id, f"n{id}", "", "", priority=preferred.index(id) + 1 if id in preferred else 0)
        for id in sorted({*voters, *outgoing, *learners})
    )
    return Membership(voters, outgoing, learners, members, nodes(groups.get("demoted", "")), versions)


def pop_versions(words: dict[str, str]) -> Versions:
    """Pop `level` and `vocabulary` from `words` and return them as versions. Both default to 1."""
    return Versions(int(words.pop("level", "1")), int(words.pop("vocabulary", "1")))


def versions_text(value: Versions) -> list[str]:
    """Format the versions that are above 1, such as `level=2`."""
    named = (("level", value.level), ("vocabulary", value.command_version))
    return [f"{name}={number}" for name, number in named if number > 1]


def membership_text(value: Membership) -> str:
    """Format a membership, such as `voters=n1,n2;learners=n3`."""
    groups = (
        ("voters", value.voters),
        ("outgoing", value.outgoing),
        ("learners", value.learners),
        ("demoted", value.demoted),
        ("preferred", _preferred(value)),
    )
    named = [f"{name}={','.join(map(node_text, ids))}" for name, ids in groups if ids]
    return ";".join(named + versions_text(value.versions))


def _preferred(value: Membership) -> tuple[NodeId, ...]:
    wished = [member for member in value.members if member.priority]
    return tuple(member.id for member in sorted(wished, key=lambda member: -member.priority))


def entry(text: str, group: GroupId) -> Entry:
    """Parse a log entry: `3@2=x`, `3@2=no-op`, `3@2:voters=n1,n2;learners=n3`, or `3@2` with its id as the payload."""
    match = re.fullmatch(r"(\d+@\d+)(?:=(.*)|:(.*))?", text)
    if match is None:
        raise ValueError(f"{text!r} is not an entry: write 3@2, 3@2=x, 3@2=no-op or 3@2:voters=n1,n2")
    at, log_time = position(match[1]), position(match[1]).index
    kind, payload = EntryKind.COMMANDS, (match[2] or match[1]).encode()
    if match[2] == "no-op":
        kind, payload = EntryKind.NO_OP, b""
    elif match[3] is not None:
        kind, payload = EntryKind.MEMBERSHIP, encode_membership(membership(match[3].split(";")))
    return create_entry(group=group, at=at, kind=kind, log_time=log_time, payload=payload)


SWITCH = b"switch"
"""Stands for a switch of code on bare cores, which do not read it."""


def entry_text(value: Entry) -> str:
    """Format a log entry, such as `3@2=x`. A payload above 24 bytes is elided."""
    match value.kind:
        case EntryKind.NO_OP:
            return f"{value.id}=no-op" + "+switch" * (value.payload == SWITCH)
        case EntryKind.MEMBERSHIP:
            return f"{value.id}:{membership_text(decode_membership(value.payload))}"
        case EntryKind.COMMANDS | EntryKind.TRUNCATION_MARK:
            text = value.payload.decode(errors="replace") if len(value.payload) <= 24 else "..."
            return str(value.id) if text == str(value.id) else f"{value.id}={text}"


def hard_state_text(hard: HardState) -> str:
    """Format a hard state, such as `term 2 vote n1`."""
    vote = "" if hard.vote is None else f" vote {node_text(hard.vote)}"
    return f"term {hard.term}{vote}"


def write_text(write: Write) -> str:
    """Format a disk write, such as `base 3@1, term 2 vote n1, 4@2=x`."""
    parts = [] if write.base is None else [f"base {write.base.last}"]
    parts += [] if write.hard_state is None else [hard_state_text(write.hard_state)]
    return ", ".join(parts + [entry_text(entry) for entry in write.entries])


# -- messages


def message_text(message: Message) -> str:
    """Format a Raft message, such as `n1@2 -> n2 append after 3@1: 4@2=x, commit 3`."""
    head = (
        f"{node_text(message.sender)}@{message.term} -> {node_text(message.to)} {KIND_NAMES[type(message)]}"
    )
    return f"{head} {_body_text(message)}"


def _body_text(message: Message) -> str:
    match message:
        case PreVoteRequest():
            return f"last {message.last}"
        case VoteRequest():
            return f"last {message.last}{', handed over' * message.transfer}"
        case PreVoteResponse():
            return f"for term {message.proposed_term}: {_granted(message.granted)}"
        case VoteResponse():
            return _granted(message.granted)
        case AppendRequest():
            entries = _entries_text(message.entries)
            return f"after {message.prev}: {entries}, commit {message.commit}"
        case AppendAccepted():
            return f"up to {message.match}"
        case AppendRejected():
            return f"at {message.prev}, has {message.hint}"
        case Heartbeat(for_reads=True) | HeartbeatAck(for_reads=True):
            return f"round {message.round}, for reads"
        case Heartbeat():
            return f"round {message.round}, commit {message.commit}"
        case HeartbeatAck():
            health = ", full" if message.full else ", unfit" if message.unfit else ""
            supported = "".join(f", {version}" for version in versions_text(message.versions))
            return f"round {message.round}, applied {message.applied}{health}{supported}"
        case ReadIndexRequest():
            return f"{message.id.counter}{', by lease' * message.lease}"
        case ReadIndexResponse():
            return f"{message.id.counter}: {'refused' if message.index is None else message.index}"
        case SnapshotOffer():
            return f"state at {message.last}"
        case TimeoutNow():
            return f"round {message.round}"
        case NotAMember():
            return f"committed {message.committed}"


def _granted(granted: bool) -> str:
    return "yes" if granted else "no"


def _entries_text(entries: Sequence[Entry]) -> str:
    if len(entries) > 8:
        return f"{entries[0].id} to {entries[-1].id}"
    return " ".join(map(entry_text, entries)) or "nothing"
