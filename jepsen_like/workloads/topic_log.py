"""A workload of appends to and reads from one partition of a topic, over Kafka's protocol."""

from collections.abc import Iterable, Sequence
from random import Random
from typing import Any

from jepsen_like.check import History, Value
from jepsen_like.workloads.workload import CheckerVerdict, Request, check_history

_READ_RECORDS = 200
"""The max number of records that a read records in the history. That many records fit into one Fetch."""


class TopicLog:
    """Appends batches of unique numbers, and reads near the end of the partition. `perform` takes a `KafkaClient`."""

    machine = "statemachines.topics:Topics"

    def __init__(self) -> None:
        self._values = 0
        self._end = 0
        """The highest end offset that a response has shown."""

    def first(self) -> Iterable[Request]:
        return ()

    def next(self, random: Random, number: int) -> Request:
        if random.random() < 0.4:
            return Request("read", max(self._end - random.randrange(10), 0))
        first, self._values = self._values, self._values + random.randint(1, 3)
        return Request("append", list(range(first, self._values)))

    async def perform(self, client: Any, request: Request, number: int) -> Value:
        if request.f == "append":
            offset = await client.produce([b"%d" % value for value in request.value])
            self._end = max(self._end, offset + len(request.value))
            return offset
        end, records = await client.fetch(request.value)
        self._end = max(self._end, end)
        return [end, [[offset, int(value)] for offset, value in records[:_READ_RECORDS]]]

    def command(self, request: Request) -> bytes | None:
        """Return None: the bytes of a batch include the time at which the client sent the batch."""
        return None

    def last(self) -> Iterable[Request]:
        return [Request("read", first) for first in range(0, self._end + 1, _READ_RECORDS)]

    def judge(self, history: History) -> Sequence[CheckerVerdict]:
        return [check_history("offset-log", history)]
