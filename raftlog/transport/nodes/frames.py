"""Frames between nodes besides Raft messages: commands forwarded to the leader, their answers, pulses, group lists."""

from typing import TypeAlias

import msgspec

from raftlog.core.group_list import GroupList
from raftlog.core.ids import GroupId, Index, Micros, RequestId
from raftlog.core.message import Message


class Forward(msgspec.Struct, frozen=True):
    """Commands that a follower took from its clients, forwarded to the leader at most once.

    A lost one is not repeated: the outcome of its commands is unknown to the follower.
    """

    group: GroupId
    id: RequestId
    commands: bytes
    """As `encode_commands` makes them: the bytes the clients sent."""
    knows_groups: bool = False
    """The sender has heard of further groups. One that has not lets calls for any machine into group 0."""


class ForwardReply(msgspec.Struct, frozen=True):
    """The answers to a `Forward`, one per command, in order."""

    group: GroupId
    id: RequestId
    replies: bytes
    """MessagePack: array of replies; opaque here."""
    applied: Index = 0
    """The sender's applied index: all that the answers reflect lies at or below it."""


class Pulses(msgspec.Struct, frozen=True):
    """The heartbeats of all idle groups that the sender leads, and its answers to the receiver's (`Raft.pulse`)."""

    vote_span: Micros
    beats: tuple[int, ...]
    """Group, term and round of each, one after the other."""
    answers: tuple[int, ...]
    """The same. Round 0 asks for a whole `Heartbeat`."""


Frame: TypeAlias = Message | Forward | ForwardReply | Pulses | GroupList
