"""The instructions that the home sends to its record groups.

An instruction cannot fail, because the home has validated it. Topics are identified by `Topic.born`, which keeps even
an instruction for all partitions far below the size limit of a command.
"""

from typing import NewType, TypeAlias

import msgspec

from raftlog.extend import CheckpointAt

Log = NewType("Log", int)
"""The number of a replicated log: 0 for the home, and from 1 on for record groups. Each log has its own leader."""
HOME = Log(0)
Partitions: TypeAlias = dict[int, list[int]]
"""Partition numbers by `Topic.born`."""
Ends: TypeAlias = dict[int, dict[int, int]]
"""Log end offsets by `Topic.born` and partition number."""


class Define(msgspec.Struct, frozen=True, array_like=True, tag="define"):
    """Create or change a topic, so that the record group has exactly these of its partitions."""

    name: str
    born: int
    settings: dict[str, str]
    partitions: list[int]
    known_after: int
    """The highest producer id that may have written to a deleted topic."""


class Delete(msgspec.Struct, frozen=True, array_like=True, tag="delete"):
    """Delete a topic with its records."""

    born: int


class Admit(msgspec.Struct, frozen=True, array_like=True, tag="admit"):
    """Accept a producer's transactional batches in these partitions, until the producer's next `Marker`."""

    producer: int
    epoch: int
    partitions: Partitions


class Marker(msgspec.Struct, frozen=True, array_like=True, tag="marker"):
    """End a producer's transaction. Only the instruction's number says which transaction: epochs are not compared."""

    producer: int
    epoch: int
    commit: bool
    partitions: Partitions


class Reset(msgspec.Struct, frozen=True, array_like=True, tag="reset"):
    """Abort all open transactions, and delete all topics except `kept`. A `Define` of each kept topic follows.

    This is a record group's first instruction, and the first after a restore. Only a reset may follow a gap in the
    numbers, so it repairs a record group that was restored to another moment than the home.
    """

    kept: list[int]


class Checkpoint(msgspec.Struct, frozen=True, array_like=True, tag="checkpoint"):
    """Apply no further instruction in this entry, whose snapshot a backup copies.

    That state is later than the home's state at the checkpoint, so it has every record that the home has committed or
    counted in an offset. It has no instruction that the home's state lacks.
    """

    id: int


Instruction: TypeAlias = Define | Delete | Admit | Marker | Reset | Checkpoint


class Issued(msgspec.Struct, frozen=True, array_like=True):
    """An instruction with its position in an outbox."""

    number: int
    instruction: Instruction


class Delivery(msgspec.Struct, frozen=True, array_like=True):
    """A run of instructions. Each applies only directly after its predecessor, so repeating a delivery is harmless."""

    previous: int
    """The number that precedes the first instruction."""
    instructions: list[Issued]


class Receipt(msgspec.Struct, frozen=True, array_like=True):
    """A record group's progress."""

    applied: int = 0
    """The number of the last applied instruction."""
    deleted: int = 0
    """The highest producer id that may have written to a deleted topic in this record group."""


class Inbox(msgspec.Struct, array_like=True, tag="records"):
    """A record group's state apart from its records."""

    applied: int = 0
    admitted: dict[int, Admit] = {}
    """The partitions of each producer's open transaction, by producer id."""
    numbers: dict[str, list[int]] = {}
    """The partitions of each topic that the record group has."""
    checkpoint: CheckpointAt = CheckpointAt()
