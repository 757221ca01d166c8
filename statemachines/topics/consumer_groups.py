"""The replicated state of Kafka consumer groups: members, generations, assignments and committed offsets.

A rebalance follows Kafka's classic protocol:

1. `Phase.JOINING`: every member sends JoinGroup. When all have joined, a new generation begins.
2. `Phase.SYNCING`: one member, the group leader, computes the assignment and sends it with SyncGroup.
3. `Phase.STABLE`: the members consume, until a member joins, leaves or times out.

Every step is a command in the log. Timeouts are measured by the coordinator in `kafka.group_requests`.

`Group` implements the protocol. `Joining` holds a JoinGroup request, `Standing` the data for the responses to
JoinGroup and SyncGroup, and `Reader` the consumer's identity in a TxnOffsetCommit request.
"""

import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import IntEnum
from itertools import islice, repeat

import msgspec

from statemachines.topics.errors import Code


class Phase(IntEnum):
    """The state of a consumer group in the rebalance protocol."""

    EMPTY = 0
    JOINING = 1
    """The group waits for all members to rejoin (Kafka's `PreparingRebalance`)."""
    SYNCING = 2
    """The group waits for its leader's assignment (Kafka's `CompletingRebalance`)."""
    STABLE = 3


class Joining(msgspec.Struct, frozen=True, array_like=True):
    """A consumer's description of itself, from its JoinGroup request."""

    id: str
    instance: str | None
    """The `group.instance.id` that a static member keeps across restarts, or None for a dynamic member."""
    client: str
    host: str
    session_ms: int
    rebalance_ms: int
    protocol_type: str
    protocols: list[tuple[str, bytes]]
    """The assignors that the member supports, in order of preference, each with its subscription metadata."""


class Member(msgspec.Struct, array_like=True):
    """A member of a consumer group, with its partition assignment."""

    described: Joining
    """The member's JoinGroup request."""
    joined: bool = True
    """False while a rebalance waits for this member to rejoin."""
    assignment: bytes = b""


class Committed(msgspec.Struct, frozen=True, array_like=True):
    """A consumer group's committed offset in one partition."""

    offset: int
    epoch: int
    metadata: str


class Reader(msgspec.Struct, frozen=True, array_like=True):
    """The consumer whose offsets a transaction commits. Older Kafka clients send only the group name."""

    group: str
    member: str = ""
    generation: int = -1
    instance: str | None = None


class Standing(msgspec.Struct, frozen=True, array_like=True):
    """One member's view of its consumer group, from which JoinGroup and SyncGroup responses are built."""

    phase: Phase
    generation: int
    joined: bool
    protocol: str
    leader: str
    assignment: bytes
    members: list[tuple[str, str | None, bytes]]
    """The id, instance id and subscription of each member. Empty except for the group leader."""


class Group(msgspec.Struct, array_like=True):
    """A consumer group: its members, its rebalance state and its committed offsets.

    Invariants:
    - A generation contains all members that joined it.
    - `leader` is a member, unless the group is empty.
    - All members have at least one assignor in common.
    """

    protocol_type: str = ""
    phase: Phase = Phase.EMPTY
    generation: int = 0
    protocol: str = ""
    leader: str = ""
    members: dict[str, Member] = {}
    offsets: dict[str, dict[int, Committed]] = {}
    """The committed offsets, by topic and partition."""
    used: int = 0
    """The log time of the group's last activity, in microseconds. Unused groups expire."""

    def join(
        self,
        new: Joining,
        *,
        first: bool,
        legacy: bool = False,
        partition_count: Callable[[str], int] = lambda topic: 0,
    ) -> Code:
        """Add a member, or let it join again.

        `first` marks a newly assigned member id. `legacy` selects the behavior below `RELEASE_0_3`, where a
        restarted static member starts a rebalance unless its metadata has the same bytes as before.
        `partition_count` returns the number of partitions of a topic, or 0 if the topic does not exist.
        """
        if not new.protocols or (
            self.members and (new.protocol_type != self.protocol_type or not self._shares_protocol(new))
        ):
            return Code.INCONSISTENT_GROUP_PROTOCOL
        # A static member gets a new member id on restart, and takes the place of its old id.
        same_instance = next(self._static_member_ids(new.instance), None)
        if first and same_instance is not None:
            return self._replace_static_member(same_instance, new, partition_count, legacy=legacy)
        if same_instance not in (None, new.id):
            return Code.FENCED_INSTANCE_ID
        existing = self.members.get(new.id)
        if existing is None and not first:
            return Code.UNKNOWN_MEMBER_ID
        if existing is not None and existing.described.protocols == new.protocols:
            if self.phase is Phase.SYNCING or (self.phase is Phase.STABLE and new.id != self.leader):
                return Code.NONE  # a retry, or an unchanged follower: no rebalance is needed
        self.protocol_type = new.protocol_type
        self.members[new.id] = Member(new, joined=False)
        self._begin_joining()
        self.members[new.id].joined = True
        self._end_joining()
        return Code.NONE

    def sync(self, member: str, generation: int, assignments: Sequence[tuple[str, bytes]]) -> Code:
        """Handle SyncGroup. A call from the group leader stores the assignments and ends the rebalance."""
        code = self.check_member(member, generation)
        if code is Code.NONE and self.phase is Phase.SYNCING and member == self.leader:
            by_member = dict(assignments)
            for id, member_state in self.members.items():
                member_state.assignment = by_member.get(id, b"")
            self.phase = Phase.STABLE
        return code

    def remove(self, member: str) -> Code:
        """Remove a member that has left or timed out, and start a rebalance."""
        if self.members.pop(member, None) is None:
            return Code.UNKNOWN_MEMBER_ID
        self._begin_joining()
        self._end_joining()
        return Code.NONE

    def remove_all(self) -> None:
        """Remove every member. The consumers join again, and resume at the committed offsets."""
        self.members = {}
        self._end_joining()

    def force_next_generation(self, generation: int, *, keep_static: bool = False) -> None:
        """End the join phase that follows `generation`, and drop the members that have not rejoined.

        With `keep_static`, late static members stay until their sessions expire, and are assigned partitions.
        """
        if self.phase is not Phase.JOINING or self.generation != generation:
            return
        self.members = {
            id: member
            for id, member in self.members.items()
            if member.joined or (keep_static and member.described.instance is not None)
        }
        # Only a member that has joined can compute the assignment. Without such a member, the group waits on.
        if joined := [id for id, member in self.members.items() if member.joined]:
            if self.leader not in joined:
                self.leader = joined[0]
            for member in self.members.values():
                member.joined = True
        self._end_joining()

    def check_member(self, member: str, generation: int, instance: str | None = None) -> Code:
        """Return `Code.NONE` if the member belongs to the current generation and need not rejoin, else the error."""
        if next(self._static_member_ids(instance), member) != member:
            return Code.FENCED_INSTANCE_ID
        if member not in self.members:
            return Code.UNKNOWN_MEMBER_ID
        if generation != self.generation:
            return Code.ILLEGAL_GENERATION
        return Code.REBALANCE_IN_PROGRESS if self.phase is Phase.JOINING else Code.NONE

    def may_commit(self, member: str, generation: int, instance: str | None) -> Code:
        """Return `Code.NONE` if the caller may commit offsets, else the error.

        Current members may commit. An empty group also accepts commits without a generation, as from standalone
        consumers.
        """
        if generation < 0 and self.phase is Phase.EMPTY:
            return Code.NONE
        code = self.check_member(member, generation, instance)
        if code is Code.REBALANCE_IN_PROGRESS:
            return Code.NONE  # members commit their progress before they rejoin
        return Code.REBALANCE_IN_PROGRESS if code is Code.NONE and self.phase is Phase.SYNCING else code

    def may_commit_in_transaction(self, reader: Reader) -> Code:
        """Return `Code.NONE` if a transaction may commit the consumer's offsets, else the error.

        A consumer of an old generation is rejected, because its partitions may have been reassigned.
        """
        if not reader.member and reader.generation < 0:
            return Code.NONE
        code = self.check_member(reader.member, reader.generation, reader.instance)
        return Code.NONE if code is Code.REBALANCE_IN_PROGRESS else code

    def store_offsets(self, offsets: Iterable[tuple[tuple[str, int], Committed]]) -> None:
        """Store committed offsets."""
        for (topic, partition), committed in offsets:
            self.offsets.setdefault(topic, {})[partition] = committed

    def delete_offset(self, topic: str, partition: int) -> Code:
        """Delete the committed offset of a partition, if there is one."""
        self.offsets.get(topic, {}).pop(partition, None)
        if not self.offsets.get(topic):
            self.offsets.pop(topic, None)
        return Code.NONE

    def subscriptions(self) -> set[str] | None:
        """Return the topics that the members subscribe to, or None if they do not use the consumer protocol."""
        if self.members and self.protocol_type != "consumer":
            return None
        metadata = [data for member in self.members.values() for _, data in member.described.protocols]
        try:
            return {topic for data in metadata for topic in _subscribed_topics(data)}
        except struct.error, UnicodeDecodeError:
            return None

    def member_view(self, member: str) -> Standing | None:
        """Return a member's view of the group, or None if the member is unknown."""
        member_state = self.members.get(member)
        if member_state is None:
            return None
        members = [
            (id, peer.described.instance, dict(peer.described.protocols).get(self.protocol, b""))
            for id, peer in (self.members.items() if member == self.leader else ())
        ]
        return Standing(
            self.phase,
            self.generation,
            member_state.joined,
            self.protocol,
            self.leader,
            member_state.assignment,
            members,
        )

    def _static_member_ids(self, instance: str | None) -> Iterator[str]:
        """Yield the member id of the static member with this instance id, if there is one."""
        if instance is not None:
            yield from (id for id, member in self.members.items() if member.described.instance == instance)

    def _replace_static_member(
        self, old: str, new: Joining, partition_count: Callable[[str], int], *, legacy: bool
    ) -> Code:
        """Give a restarted static member its new id. Rebalance only if its old assignment is out of date."""
        old_member = self.members[old]
        restarted = new.id, Member(new, old_member.joined, old_member.assignment)
        self.members = dict(restarted if id == old else (id, member) for id, member in self.members.items())
        if self.leader == old:
            self.leader = new.id
        has_changed = old_member.described.protocols != new.protocols
        if (
            self.phase is not Phase.STABLE
            or (has_changed and (legacy or not self._assignment_fits(old_member.described, new)))
            # The leader watches the topics for new partitions, but cannot notice those added while it was down.
            or (not legacy and self.leader == new.id and self._has_new_partitions(partition_count))
        ):
            self._begin_joining()
            self.members[new.id].joined = True
            self._end_joining()
        return Code.NONE

    def _assignment_fits(self, previous: Joining, new: Joining) -> bool:
        """Return whether the assignment is still valid after a static member has restarted with other metadata.

        A consumer's metadata also holds its last generation and its partitions, which every restart resets. So only
        the subscribed topics are compared.
        """
        if self._choose_protocol() != self.protocol:
            return False
        if self.protocol_type != "consumer":
            return True
        old, present = (dict(joining.protocols).get(self.protocol, b"") for joining in (previous, new))
        try:
            return set(_subscribed_topics(old)) == set(_subscribed_topics(present))
        except struct.error, UnicodeDecodeError:
            return old == present

    def _has_new_partitions(self, partition_count: Callable[[str], int]) -> bool:
        """Return whether an assigned topic has partitions after the last assigned partition.

        A topic without any assigned partition does not count: the assignor may have left it out on purpose.
        """
        try:
            assigned = [
                place for member in self.members.values() for place in _assigned_partitions(member.assignment)
            ]
        except struct.error, UnicodeDecodeError:
            return False
        last = dict(sorted(assigned)) if self.protocol_type == "consumer" else {}
        return any(partition + 1 < partition_count(topic) for topic, partition in last.items())

    def _begin_joining(self) -> None:
        if self.phase is not Phase.JOINING:
            self.phase = Phase.JOINING
            for member in self.members.values():
                member.joined = False

    def _end_joining(self) -> None:
        """Begin the next generation if all members have joined."""
        if not all(member.joined for member in self.members.values()):
            return
        self.generation += 1
        if not self.members:
            self.phase, self.protocol, self.leader = Phase.EMPTY, "", ""
            return
        self.phase = Phase.SYNCING
        if self.leader not in self.members:
            self.leader = next(iter(self.members))
        self.protocol = self._choose_protocol()
        for member in self.members.values():
            member.assignment = b""

    def _shares_protocol(self, new: Joining) -> bool:
        """Return whether a joining member has an assignor in common with all other members."""
        names = {name for name, _ in new.protocols}
        for id, member in islice(self.members.items(), 2):  # at least one of two is not the joining member
            if id != new.id and member.described.instance != (new.instance or ""):
                if all(name in names for name, _ in member.described.protocols):
                    return True  # this member's assignors include the common one
        return bool(self._shared_protocols(new))

    def _shared_protocols(self, new: Joining) -> set[str]:
        """Return the assignors that a member has in common with all other members."""
        names = {name for name, _ in new.protocols}
        for id, member in self.members.items():
            if id != new.id and member.described.instance != (new.instance or ""):
                names &= {name for name, _ in member.described.protocols}
        return names

    def _choose_protocol(self) -> str:
        """Return the assignor that most members prefer, among those that all members support."""
        common = self._shared_protocols(next(iter(self.members.values())).described)
        votes = [
            next(name for name, _ in member.described.protocols if name in common)
            for member in self.members.values()
        ]
        return max(sorted(common), key=votes.count)


def _subscribed_topics(subscription: bytes) -> Iterator[str]:
    """Yield the topics of a consumer's subscription. In every version they follow the version number."""
    (count,), at = struct.unpack_from(">i", subscription, 2), 6
    for _ in range(count):
        (size,) = struct.unpack_from(">H", subscription, at)
        yield struct.unpack_from(f"{size}s", subscription, at + 2)[0].decode()
        at += 2 + size


def _assigned_partitions(assignment: bytes) -> Iterator[tuple[str, int]]:
    """Yield the topics and partitions of a consumer's assignment, which follow its version number."""
    (topics,), at = struct.unpack_from(">i", assignment, 2), 6
    for _ in range(topics):
        (size,) = struct.unpack_from(">H", assignment, at)
        name, count = struct.unpack_from(f">{size}sI", assignment, at + 2)
        at += 2 + size + 4
        yield from zip(repeat(name.decode()), struct.unpack_from(f">{count}i", assignment, at))
        at += 4 * count
