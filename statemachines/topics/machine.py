"""`Topics`: a state machine that holds topics, their records, and consumer groups with their offsets."""

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from operator import itemgetter
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from raftlog import AnswerBeside, Context, Kind, Machine, Result, SharedFile, command, query
from statemachines.topics import snapshot
from statemachines.topics.batch import check_batch
from statemachines.topics.compaction_process import CompactionProcess
from statemachines.topics.content import Folder
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.groups import Group, Joining, Phase, Standing
from statemachines.topics.partition import Partition
from statemachines.topics.segments import Segment
from statemachines.topics.settings import refuse_later, refuse_setting
from statemachines.topics.topic import Topic
from statemachines.topics.views import Broker, Commit, GroupView, Part, Read, TopicView, Waits

MOST_PARTITIONS = 10_000
"""Of all topics together."""
MOST_ANSWERED = 8 << 20
"""Bytes of records in one answer; a single batch may be more."""
_LONGEST_METADATA = 4096
_NAME = re.compile(r"[a-zA-Z0-9._-]{1,249}")
_GROUP_KEPT = 7 * 24 * 3600 * 1_000_000
"""How long (microseconds) the offsets of a group without members are kept."""


class Topics(Machine):
    """Topics, which clients of Apache Kafka read and write (docs/topics.md).

    Records are in files that the node gives to each instance, or in memory where it gives none.
    """

    version = 3
    tcp_front_end = "statemachines.topics.kafka:FrontEnd"
    part_roles = "statemachines.topics.roles:part_roles"

    def __init__(self) -> None:
        self._folder: Folder | None = None
        self._brokers: dict[int, Broker] = {}
        self._topics: dict[str, Topic] = {}
        self._groups: dict[str, Group] = {}
        self._compacting: CompactionProcess | None = None
        self._active_version = self.version
        """The version of this class that all nodes know, at this place in the log."""

    # -- brokers and topics

    @command
    def announce(self, node: int, host: str, port: int) -> int:
        """A node says where clients reach it; returns its number as a broker."""
        known = self._brokers.get(node)
        id = known.id if known is not None else len(self._brokers) + 1
        self._brokers[node] = Broker(id, node, host, port)
        return id

    @query
    def brokers(self) -> list[Broker]:
        """Every node that ever announced itself."""
        return list(self._brokers.values())

    @command(errors=[TopicsError])
    def create(self, context: Context, name: str, partitions: int, settings: dict[str, str]) -> None:
        """Make a topic."""
        refuse_later(settings, self._active_version)
        self.may_create(name, partitions, settings)
        topic = self._topics[name] = Topic(settings)
        self._add_partitions(topic, partitions, context)

    @command(errors=[TopicsError])
    def extend(self, context: Context, name: str, partitions: int) -> None:
        """Give a topic more partitions: so many in all."""
        self.may_extend(name, partitions)
        topic = self._topics[name]
        self._add_partitions(topic, partitions - len(topic.partitions), context)

    @command(errors=[TopicsError])
    def configure(self, name: str, settings: dict[str, str | None]) -> None:
        """Change settings of a topic; None: back to the default."""
        refuse_later(settings, self._active_version)
        self.may_configure(name, settings)
        topic = self._topics[name]
        changed = {**topic.settings, **settings}
        topic.settings = {key: value for key, value in changed.items() if value is not None}
        topic.prepare()

    @command(errors=[TopicsError])
    def delete(self, name: str) -> None:
        """Remove a topic with its records, and what groups have read of it."""
        self._topic(name)
        del self._topics[name]
        for group in self._groups.values():
            group.offsets.pop(name, None)

    @query(errors=[TopicsError])
    def may_create(self, name: str, partitions: int, settings: dict[str, str]) -> None:
        """Raise what `create` would."""
        if not _NAME.fullmatch(name) or name in (".", ".."):
            raise TopicsError(
                Code.INVALID_TOPIC_EXCEPTION,
                "a topic's name has 1 to 249 letters, digits, dots, underscores and dashes",
            )
        if name in self._topics:
            raise TopicsError(Code.TOPIC_ALREADY_EXISTS, f"there is a topic {name!r} already")
        for key, value in settings.items():
            refuse_setting(key, value)
        self._may_add(partitions)

    @query(errors=[TopicsError])
    def may_extend(self, name: str, partitions: int) -> None:
        """Raise what `extend` would."""
        present = len(self._topic(name).partitions)
        if partitions <= present:
            reason = f"{name!r} has {present} partitions, and they can only become more"
            raise TopicsError(Code.INVALID_PARTITIONS, reason)
        self._may_add(partitions - present)

    @query(errors=[TopicsError])
    def may_configure(self, name: str, settings: dict[str, str | None]) -> None:
        """Raise what `configure` would."""
        self._topic(name)
        for key, value in settings.items():
            refuse_setting(key, value)

    @query
    def topics(self, names: list[str] | None = None) -> list[TopicView]:
        """The topics of these names that there are; None: all."""
        names = list(self._topics) if names is None else names
        topics = [(name, self._topics[name]) for name in names if name in self._topics]
        return [TopicView(name, len(topic.partitions), topic.settings) for name, topic in topics]

    # -- records

    @command
    def new_producer(self, context: Context) -> int:
        """An id for an idempotent producer, higher than all before."""
        return context.identity

    @command(errors=[TopicsError])
    def append(self, context: Context, topic: str, partition: int, batch: bytes) -> int:
        """Add a record batch as Kafka's clients encode it; returns the offset of its first record."""
        into, found = self._partition(topic, partition), self._topics[topic]
        if len(batch) > (limit := found.setting("max.message.bytes")):
            reason = f"the batch has {len(batch):,} bytes, and the limit of {topic!r} is {limit:,}"
            raise TopicsError(Code.MESSAGE_TOO_LARGE, reason)
        segment_ms = found.setting("segment.ms") if self._active_version >= 2 else None
        segment_bytes = found.setting("segment.bytes")
        return into.append(batch, check_batch(batch), context.log_time, segment_bytes, segment_ms)

    @command(errors=[TopicsError])
    def delete_records(self, topic: str, partition: int, before: int) -> int:
        """Remove the records of a partition before this offset; -1: all. Returns the first offset that is kept."""
        found = self._partition(topic, partition)
        if not -1 <= before <= found.end:
            reason = f"{topic!r} has records up to offset {found.end} in partition {partition}, not {before}"
            raise TopicsError(Code.OFFSET_OUT_OF_RANGE, reason)
        found.trim(found.end if before == -1 else before)
        return found.start

    @query
    def read(self, parts: list[Part], most: int) -> list[Read]:
        """Read from several partitions, about `most` bytes in all; the first batch is given whatever its size."""
        found = [self._find_records(part) for part in parts]
        try:
            return _read_records(found, most, at_once=True)
        except BlockingIOError:
            encode = msgspec.msgpack.encode
            raise AnswerBeside(lambda: Result(Kind.OK, encode(_read_records(found, most)))) from None

    @query(errors=[TopicsError])
    def offset_since(self, topic: str, partition: int, time: int) -> tuple[int, int] | None:
        """Offset and time of the first record that is not earlier than `time`, in milliseconds."""
        return self._partition(topic, partition).since(time)

    @query(errors=[TopicsError])
    def latest(self, topic: str, partition: int) -> tuple[int, int] | None:
        """Offset and time of the record with the latest time."""
        return self._partition(topic, partition).latest()

    @query
    def sizes(self) -> dict[str, list[int]]:
        """How many bytes of records this node keeps of each partition."""
        return {name: [part.size for part in topic.partitions] for name, topic in self._topics.items()}

    @query
    def has_expired(self, now: int) -> bool:
        """Whether `expire` would remove anything at that log time."""
        return any(self._expired_segments(now)) or any(self._unused_groups(now))

    @query
    def surplus(self, now: int) -> list[tuple[str, int, int]]:
        """What `expire` leaves: partitions that are compacted, and before which offset their records are surplus.

        How large these partitions are differs between nodes. So the leader decides, with `delete_records`.
        """
        return [(name, *surplus) for name, topic in self._topics.items() for surplus in topic.surplus(now)]

    @query
    def compact(self, now: int) -> str:
        """Have this node compact partitions that need it; returns why it could not, or nothing. `now`: milliseconds.

        That goes on beside everything else; a later call takes the result over. No answer of a command depends on it.
        """
        if self._compacting is not None:
            if self._compacting.is_running:
                return ""
            ended, self._compacting = self._compacting, None
            if failed := ended.finish():
                return failed
        if due := [(*each, topic) for topic in self._topics.values() if (each := topic.dirtiest(now))]:
            _, part, topic = max(due, key=itemgetter(0))
            self._compacting = topic.compact(part, now)
        return ""

    @command
    def expire(self, context: Context) -> None:
        """Remove records that are older than their topic keeps them or over its size, and groups long unused."""
        for part, count in list(self._expired_segments(context.log_time)):
            part.drop(count)
        for name in list(self._unused_groups(context.log_time)):
            del self._groups[name]

    # -- consumer groups

    @command
    def join(self, context: Context, group: str, member: Joining, *, first: bool) -> int:
        """A consumer joins a group, for the `first` time under this id or again; returns one of `Code`."""
        return self._use_group(group, context).join(member, first=first)

    @command
    def sync(self, group: str, member: str, generation: int, assignments: list[tuple[str, bytes]]) -> int:
        """The leader of a group says which member reads what."""
        found = self._groups.get(group)
        return Code.UNKNOWN_MEMBER_ID if found is None else found.sync(member, generation, assignments)

    @command
    def leave(self, context: Context, group: str, member: str) -> int:
        """A consumer leaves a group, or was silent for too long."""
        if group not in self._groups:
            return Code.UNKNOWN_MEMBER_ID
        return self._use_group(group, context).remove(member)

    @command
    def go_on(self, group: str, generation: int) -> None:
        """Do not wait any longer for members that have not joined again since this generation."""
        if (found := self._groups.get(group)) is not None:
            found.go_on(generation)

    @command
    def commit(
        self,
        context: Context,
        group: str,
        member: str,
        generation: int,
        instance: str | None,
        offsets: list[Commit],
    ) -> list[int]:
        """Store how far a group has read; returns one of `Code` for each partition."""
        found = self._groups.get(group) or Group()
        code = found.may_commit(member, generation, instance)
        if code is not Code.NONE:
            return [code] * len(offsets)
        found = self._use_group(group, context)
        return [self._commit(found, each) for each in offsets]

    @command
    def delete_group(self, group: str) -> int:
        """Forget a group without members, and its offsets."""
        if group not in self._groups:
            return Code.GROUP_ID_NOT_FOUND
        if self._groups[group].members:
            return Code.NON_EMPTY_GROUP
        del self._groups[group]
        return Code.NONE

    @query
    def committed(self, group: str) -> list[Commit]:
        """How far a group has read."""
        offsets = self._groups[group].offsets if group in self._groups else {}
        return [Commit(topic, at, each) for topic, parts in offsets.items() for at, each in parts.items()]

    @query
    def standing(self, group: str, member: str) -> Standing | None:
        """What the group looks like to this member; None: it is none."""
        return self._groups[group].standing(member) if group in self._groups else None

    @query
    def check_member(self, group: str, member: str, generation: int, instance: str | None) -> int:
        """See `Group.check`."""
        found = self._groups.get(group)
        return Code.UNKNOWN_MEMBER_ID if found is None else found.check(member, generation, instance)

    @query
    def groups(self, names: list[str] | None = None) -> list[GroupView]:
        """The groups of these names that there are; None: all."""
        wanted = self._groups if names is None else [name for name in names if name in self._groups]
        return [_view(name, self._groups[name]) for name in wanted]

    @query
    def waits(self) -> list[Waits]:
        """What a coordinator must watch, of each group that has members."""
        return [
            Waits(
                name,
                group.phase is Phase.JOINING,
                group.generation,
                max(member.described.rebalance_ms for member in group.members.values()),
                [(id, member.described.session_ms) for id, member in group.members.items()],
            )
            for name, group in self._groups.items()
            if group.members
        ]

    # -- snapshots

    def capture(self) -> snapshot.View:
        """See `StateMachine.capture`."""
        return snapshot.capture(self._brokers.values(), self._topics, self._groups)

    def state_parts(self, view: snapshot.View, detail: str) -> Iterable[tuple[str, Iterable[bytes]]]:
        """See `ComparedInParts`."""
        if detail == "quick":
            return [(self.name, [snapshot.common_head(view)])]
        return snapshot.common_parts(view)

    def write(self, view: Any) -> Iterator[bytes]:
        """See `StateMachine.write`."""
        return snapshot.write(view)

    def write_shared(self, view: snapshot.View) -> Iterator[bytes | SharedFile]:
        """See `SharesFiles`."""
        return snapshot.write_shared(view)

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        """See `StateMachine.restore`."""
        self._restore(*snapshot.read(chunks))

    def restore_shared(self, chunks: Iterable[bytes | SharedFile], version: int) -> None:
        """See `SharesFiles`."""
        self._restore(*snapshot.read_shared(chunks))

    def _restore(self, head: snapshot.Head, fill: snapshot.Fill) -> None:
        self._brokers = {broker.node: broker for broker in head.brokers}
        self._groups = head.groups
        for name, settings, partitions in head.topics:
            topic = self._topics[name] = Topic(settings)
            for state in partitions:
                part = Partition(self._folder, 0)
                part.restore(state, fill)
                topic.partitions.append(part)

    @property
    def dropped_bytes(self) -> int:
        """See `SharesFiles`."""
        return 0 if self._folder is None else self._folder.dropped

    def use_scratch_folder(self, folder: Path) -> None:
        """See `KeepsFiles`."""
        self._folder = Folder(folder)

    def remove_scratch_files(self) -> None:
        """See `KeepsFiles`: each file is removed as soon as nothing refers to it."""

    def shift_times(self, gap: int) -> None:
        """See `KeepsTimes`."""
        if self._active_version < 2:
            return
        for topic in self._topics.values():
            for part in topic.partitions:
                part.shift_times(gap)
        for group in self._groups.values():
            group.used += gap

    def reach_version(self, version: int) -> None:
        """See `FollowsVersion`."""
        self._active_version = version

    def snapshot_version(self, version: int) -> int:
        """See `FollowsVersion`: earlier classes pass over what they do not know."""
        return min(self.version, version)

    # -- helpers

    def _topic(self, name: str) -> Topic:
        if name not in self._topics:
            raise TopicsError(Code.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {name!r}")
        return self._topics[name]

    def _partition(self, topic: str, partition: int) -> Partition:
        partitions = self._topic(topic).partitions
        if not 0 <= partition < len(partitions):
            reason = f"{topic!r} has {len(partitions)} partitions, from 0 on, and no {partition}"
            raise TopicsError(Code.UNKNOWN_TOPIC_OR_PARTITION, reason)
        return partitions[partition]

    def _may_add(self, partitions: int) -> None:
        if partitions < 1:
            raise TopicsError(Code.INVALID_PARTITIONS, "a topic has one partition at least")
        if sum(len(each.partitions) for each in self._topics.values()) + partitions > MOST_PARTITIONS:
            reason = f"all topics together have {MOST_PARTITIONS:,} partitions at most"
            raise TopicsError(Code.INVALID_PARTITIONS, reason)

    def _add_partitions(self, topic: Topic, count: int, context: Context) -> None:
        topic.partitions += [Partition(self._folder, context.identity) for _ in range(count)]
        topic.prepare()

    def _find_records(self, part: Part) -> "_Place":
        try:
            found = self._partition(part.topic, part.partition)
        except TopicsError as error:
            return _Place(Read(error.code), (), part)
        if not found.start <= part.offset <= found.end:
            return _Place(Read(Code.OFFSET_OUT_OF_RANGE, found.start, found.end), (), part)
        return _Place(Read(Code.NONE, found.start, found.end), found.segments_from(part.offset), part)

    def _commit(self, group: Group, each: Commit) -> Code:
        topic = self._topics.get(each.topic)
        if topic is None or not 0 <= each.partition < len(topic.partitions):
            return Code.UNKNOWN_TOPIC_OR_PARTITION
        if len(each.committed.metadata) > _LONGEST_METADATA:
            return Code.OFFSET_METADATA_TOO_LARGE
        group.offsets.setdefault(each.topic, {})[each.partition] = each.committed
        return Code.NONE

    def _use_group(self, name: str, context: Context) -> Group:
        group = self._groups.setdefault(name, Group())
        group.used = context.log_time
        return group

    def _expired_segments(self, now: int) -> Iterator[tuple[Partition, int]]:
        return chain.from_iterable(topic.expired(now) for topic in self._topics.values())

    def _unused_groups(self, now: int) -> Iterator[str]:
        for name, group in self._groups.items():
            if not group.members and group.used < now - _GROUP_KEPT:
                yield name


class _Place(NamedTuple):
    """Where to read, and the answer without the records."""

    answer: Read
    segments: Sequence[Segment]
    part: Part


def _read_records(found: Sequence[_Place], most: int, *, at_once: bool = False) -> list[Read]:
    """The answers with their records; may run in another thread."""
    answers, left = list[Read](), min(most, MOST_ANSWERED)
    for answer, segments, part in found:
        if segments and left > 0:
            most = min(part.most, left)
            reads = (segment.read(part.offset, most, at_once=at_once) for segment in segments)
            records = next(filter(None, reads), b"")
            left -= len(records)
            answer = msgspec.structs.replace(answer, records=records)
        answers.append(answer)
    return answers


def _view(name: str, group: Group) -> GroupView:
    members = [(member.described, member.assignment) for member in group.members.values()]
    return GroupView(name, group.protocol_type, group.phase, group.generation, group.protocol, members)
