"""The simulator's topics state machine, and helpers that encode and decode its record batches."""

from collections.abc import Sequence

from jepsen_like.sim.machines.kv_v1 import raise_local_error
from raftlog import Context, command
from statemachines.topics import Topics
from statemachines.topics.errors import TopicsError
from statemachines.topics.instructions import Instruction
from statemachines.topics.links.messages import Message, encode_batch
from statemachines.topics.partitions.batch import HEADER_BYTES, Batch, batches, with_records
from statemachines.topics.partitions.records import records
from statemachines.topics.record_group import RecordGroup

COMPACTED_TOPIC = "compacted"
_TRANSACTIONAL = 0x10


class Records(Topics):
    """Topics with a command that can fail on a single node, and a poison command that no node can apply."""

    name = "Topics"

    @command(errors=[TopicsError])
    def append(self, context: Context, topic: str, partition: int, batch: bytes) -> int:
        """Append a batch and return its offset. An injected error can fail this command on one node."""
        raise_local_error()
        return super().append(context, topic, partition, batch)

    @command
    def exhaust(self) -> None:
        """Raise `MemoryError` on every node, as a poison command."""
        raise MemoryError("no node has so much")


class AuditedGroup(RecordGroup):
    """A record group that remembers its instructions, and the `born` of the topic that last took each key."""

    name = RecordGroup.name

    def __init__(self) -> None:
        super().__init__()
        self.followed: list[Instruction] = []
        self.borns: dict[str, int] = {}

    @command(errors=[TopicsError])
    def append(self, context: Context, topic: str, partition: int, batch: bytes) -> int:
        offset = super().append(context, topic, partition, batch)
        self.borns.update((key, self._topics[topic].born) for _, key in decode_keys(batch))
        return offset

    def _apply_instruction(self, context: Context, instruction: Instruction) -> None:
        self.followed.append(instruction)
        super()._apply_instruction(context, instruction)


def encode_keys(
    keys: Sequence[str], size: int, time: int, sender: tuple[int, int, int], *, transactional: bool = False
) -> bytes:
    """Encode a Kafka record batch with one record per key, each with a value of `size` zero bytes.

    `sender` is the producer id, epoch and first sequence number.
    """
    plain = encode_batch([Message(key.encode(), bytes(size), time) for key in keys])
    head = Batch(0, 0, _TRANSACTIONAL * transactional, len(keys) - 1, time, time, *sender, len(keys))
    return with_records(head, plain[HEADER_BYTES:], horizon=False)


def decode_keys(data: bytes) -> list[tuple[int, str]]:
    """Return the offset and key of each record in a sequence of batches."""
    return [
        (batch.offset + record.offset_delta, (record.key or b"").decode())
        for at, batch in batches(data)
        for record in records(data, batch.records, at + HEADER_BYTES)
    ]
