"""The home's replicated state for each record group: its announced leader, and its unconfirmed instructions."""

import heapq
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from itertools import chain, dropwhile, islice
from operator import attrgetter

import msgspec

from raftlog.extend import CheckpointAt
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.instructions import (
    Admit,
    Checkpoint,
    Define,
    Delete,
    Delivery,
    Instruction,
    Issued,
    Marker,
    Partitions,
    Reset,
)
from statemachines.topics.topic import Topic

MAX_PENDING = 100_000
"""The length of an outbox from which new work for its record group is rejected. Markers and deletions always fit."""
_DELIVERY_BYTES = 256 << 10
_number = attrgetter("number")


class Leader(msgspec.Struct, frozen=True, array_like=True):
    """The announcement of a record group's leader. All fields are empty until the first announcement of a history."""

    term: int = 0
    node: int = 0
    replicas: tuple[int, ...] = ()

    def lacks_majority(self, offline: Set[int]) -> bool:
        return 0 < len(self.replicas) <= 2 * sum(node in offline for node in self.replicas)


class RecordGroupView(msgspec.Struct, frozen=True, array_like=True):
    """A record group's announced leader, and the progress of its outbox."""

    leader: Leader
    issued: int
    """The number of the last instruction."""
    confirmed: int
    pending: int
    """The count of unconfirmed instructions."""
    is_restoring: bool


class Outbox(msgspec.Struct, array_like=True):
    """The instructions for one record group.

    Invariant: `pending` has all instructions above `confirmed`. Their numbers are consecutive, except before a `Reset`.
    """

    leader: Leader = Leader()
    issued: int = 0
    confirmed: int = 0
    pending: list[Issued] = []
    awaited: dict[str, int] = {}
    """The number of the last pending instruction for each *subject*: a topic, transactional id or committed offset."""
    is_restoring: bool = False
    """Whether committed offsets have yet to be compared with the ends of the restored partitions."""

    def issue(self, instruction: Instruction, *subjects: str) -> None:
        self.issued += 1
        self.pending.append(Issued(self.issued, instruction))
        self.awaited.update(dict.fromkeys(subjects, self.issued))

    def confirm(self, applied: int) -> None:
        """Forget the instructions that the record group has applied."""
        self.confirmed = max(self.confirmed, min(applied, self.issued))
        del self.pending[: bisect_right(self.pending, self.confirmed, key=_number)]
        self.awaited = {
            subject: number for subject, number in self.awaited.items() if number > self.confirmed
        }

    def delivery_after(self, applied: int) -> Delivery | None:
        """Return the next instructions for a record group that was last seen at `applied`, or None if it has all."""
        start = bisect_right(self.pending, applied, key=_number)
        if start == len(self.pending):
            return None
        if self.pending[start].number == applied + 1:
            return Delivery(applied, _first_run(islice(self.pending, start, None)))
        # Either `applied` is outdated, or a restore has left a gap. A record group ignores a wrong guess.
        rest = dropwhile(
            lambda each: not isinstance(each.instruction, Reset), islice(self.pending, start, None)
        )
        if from_reset := _first_run(rest):
            return Delivery(applied, from_reset)
        return Delivery(self.confirmed, _first_run(self.pending))

    def markers_after(self, applied: int) -> Iterator[tuple[str, Marker]]:
        """Yield the pending markers above `applied`, each with its transactional id.

        The subject links the two: a transactional id that runs out of epochs no longer has its marker's producer id.
        """
        prefix = transaction_subject("")
        last_of = {
            number: subject.removeprefix(prefix)
            for subject, number in self.awaited.items()
            if subject.startswith(prefix)
        }
        later = self.pending[bisect_right(self.pending, applied, key=_number) :]
        ids = {
            each.instruction.producer: last_of[each.number]
            for each in later
            if each.number in last_of and isinstance(each.instruction, Admit | Marker)
        }
        for each in later:
            if isinstance(marker := each.instruction, Marker) and marker.producer in ids:
                yield ids[marker.producer], marker

    def view(self) -> RecordGroupView:
        return RecordGroupView(self.leader, self.issued, self.confirmed, len(self.pending), self.is_restoring)


class SavedOutboxes(msgspec.Struct, array_like=True, tag="home"):
    """The part of a home's snapshot that exists only with record groups."""

    by_log: dict[int, Outbox]
    logs: dict[str, list[int]]
    """The `Topic.logs` of each spread topic."""
    checkpoint: CheckpointAt = CheckpointAt()


class Outboxes:
    """Turns the home's decisions into instructions. Without record groups, nothing here has any effect."""

    def __init__(self, topics: Mapping[str, Topic], saved: SavedOutboxes | None = None) -> None:
        self._topics = topics
        self.by_log = saved.by_log if saved else {}
        self.checkpoint = saved.checkpoint if saved else CheckpointAt()
        for name, logs in saved.logs.items() if saved else ():
            topics[name].logs = logs

    def saved(self) -> SavedOutboxes | None:
        if not self.by_log and not self.checkpoint.id:
            return None
        logs = {name: topic.logs for name, topic in self._topics.items() if topic.logs}
        return SavedOutboxes(self.by_log, logs, self.checkpoint)

    def awaited(self, subject: str) -> dict[int, int]:
        """Return the number of the subject's last unconfirmed instruction in each record group that has one."""
        return {
            log: outbox.awaited[subject] for log, outbox in self.by_log.items() if subject in outbox.awaited
        }

    def check_room(self, logs: Iterable[int]) -> None:
        """Raise `TopicsError` if one of these record groups has a full outbox."""
        for log in logs:
            if len(self.by_log[log].pending) >= MAX_PENDING:
                reason = f"record group {log} lacks {MAX_PENDING:,} instructions: `raftlog status` says why"
                raise TopicsError(Code.COORDINATOR_LOAD_IN_PROGRESS, reason)

    # -- topics

    def deal(self, present: list[int], count: int, offline: Set[int]) -> list[int]:
        """Return a topic's `logs` with `count` more partitions: evenly, and first in the emptiest record groups.

        Record groups that the `offline` nodes leave without a majority are skipped, unless that is true of all.
        """
        available = [log for log, outbox in self.by_log.items() if not outbox.leader.lacks_majority(offline)]
        own, total = (
            Counter(present),
            Counter(chain.from_iterable(topic.logs for topic in self._topics.values())),
        )
        loads, logs = sorted((own[log], total[log], log) for log in available or self.by_log), list(present)
        for _ in range(count):
            of_topic, of_all, log = loads[0]
            heapq.heapreplace(loads, (of_topic + 1, of_all + 1, log))
            logs.append(log)
        self.check_room(logs)
        return logs

    def define(self, name: str, known_after: int) -> None:
        """Send a topic's settings and partitions to the record groups that have any of these partitions."""
        topic = self._topics[name]
        for log, partitions in self._by_log({name: range(len(topic.logs))}).items():
            instruction = Define(name, topic.born, topic.settings, partitions[topic.born], known_after)
            self.by_log[log].issue(instruction, name)

    def delete(self, name: str, topic: Topic) -> None:
        for log in dict.fromkeys(topic.logs):
            self.by_log[log].issue(Delete(topic.born), name)

    # -- transactions

    def admit(self, producer: int, epoch: int, places: Mapping[str, Iterable[int]], subject: str) -> None:
        """Admit a producer to the spread partitions among `places`. Raises `TopicsError` before any change."""
        by_log = self._by_log(places)
        self.check_room(by_log)
        for log, partitions in by_log.items():
            self.by_log[log].issue(Admit(producer, epoch, partitions), subject)

    def mark(
        self, producer: int, epoch: int, places: Mapping[str, Iterable[int]], *subjects: str, commit: bool
    ) -> None:
        """End a transaction in the spread partitions among `places`."""
        for log, partitions in self._by_log(places).items():
            self.by_log[log].issue(Marker(producer, epoch, commit, partitions), *subjects)

    # -- record groups

    def announce(self, log: int, leader: Leader, floor: int) -> Outbox:
        """Store a leader unless a later term is known. The first announcement creates an outbox above `floor`."""
        if (outbox := self.by_log.get(log)) is None:
            outbox = self.by_log[log] = Outbox()
            self._reset(log, floor)
        if leader.term >= outbox.leader.term:
            outbox.leader = leader
        return outbox

    def begin_checkpoint(self, checkpoint: CheckpointAt) -> None:
        self.checkpoint = checkpoint
        for outbox in self.by_log.values():
            outbox.issue(Checkpoint(checkpoint.id))

    def begin_history(self, log_time: int, known_after: Callable[[str], int]) -> None:
        """Send the whole catalog again after a restore, and forget the leaders, whose terms may be lower now."""
        for log, outbox in self.by_log.items():
            outbox.leader, outbox.is_restoring = Leader(), True
            self._reset(log, log_time)
        for name in self._topics:
            self.define(name, known_after(name))

    def _reset(self, log: int, floor: int) -> None:
        outbox = self.by_log[log]
        # Skip the numbers of a lost history, as `IdSource` does.
        outbox.issued = max(outbox.issued, floor)
        outbox.issue(Reset([topic.born for topic in self._topics.values() if log in topic.logs]))

    def _by_log(self, places: Mapping[str, Iterable[int]]) -> dict[int, Partitions]:
        by_log: dict[int, Partitions] = {}
        for name, numbers in places.items():
            topic = self._topics[name]
            for number in numbers if topic.logs else ():
                by_log.setdefault(topic.logs[number], {}).setdefault(topic.born, []).append(number)
        return by_log


def transaction_subject(id: str) -> str:
    """Return the subject of a transactional id's instructions. A topic's subject is its name, which has no colon."""
    return f"transaction:{id}"


def group_subject(group: str) -> str:
    """Return the subject of the markers of transactions that committed offsets below `RELEASE_0_5`."""
    return f"group:{group}"


def offset_subject(group: str, topic: str, partition: int) -> str:
    """Return the subject of the markers of transactions that have committed a group's offset in a partition."""
    return f"offset:{topic}:{partition}:{group}"


def _first_run(instructions: Iterable[Issued]) -> list[Issued]:
    """Return as many of the first instructions as one delivery may have."""
    run, size = [], 0
    for issued in instructions:
        run.append(issued)
        if (size := size + len(msgspec.msgpack.encode(issued))) >= _DELIVERY_BYTES:
            break
    return run
