"""A workload of transactions across several topics with read-committed reads, over Kafka's protocol."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import count
from random import Random
from typing import Any

from jepsen_like.check import History, Value
from jepsen_like.workloads.workload import CheckerVerdict, Request, check_history

TOPICS = "ledger-a", "ledger-b"


class TopicTransactions:
    """Appends a unique number to each topic, and commits or aborts. `perform` takes a `TransactionalClient`."""

    machine = "statemachines.topics:Topics"

    def __init__(self) -> None:
        self._values = count()
        self._open: dict[int, list[int]] = {}
        """The values in each client's open transaction."""
        self._ends = dict.fromkeys(TOPICS, 0)
        """The offset after each topic's last acknowledged record."""
        self._positions = dict.fromkeys(TOPICS, 0)
        """The offset at which the latest read of each topic ended."""

    def first(self) -> Iterable[Request]:
        """Create the topics one after the other, which puts them into different record groups."""
        return [Request("read", 0, topic) for topic in TOPICS]

    def next(self, random: Random, number: int) -> Request:
        if random.random() < 0.25:
            topic = random.choice(TOPICS)
            return Request("read", max(self._positions[topic] - random.randrange(10), 0), topic)
        if len(values := self._open.setdefault(number, [])) < len(TOPICS):
            return Request("append", next(self._values), TOPICS[len(values)])
        return Request("commit" if random.random() < 0.8 else "abort", values)

    async def perform(self, client: Any, request: Request, number: int) -> Value:
        if request.f == "read":
            self._positions[request.key], records = await client.fetch_committed(request.key, request.value)
            return [self._positions[request.key], [[offset, int(value)] for offset, value in records]]
        if request.f == "abort" and not request.value:
            await client.initialise(f"client-{request.key}")
            return None
        # After an error, the client aborts the transaction by initialising its transactional id again.
        values, self._open[number] = self._open[number], []
        if request.f != "append":
            await client.end_transaction(commit=request.f == "commit")
            return None
        offset = await client.produce(f"client-{number}", request.key, b"%d" % request.value)
        self._ends[request.key] = max(self._ends[request.key], offset + 1)
        self._open[number] = [*values, request.value]
        return offset

    def command(self, request: Request) -> bytes | None:
        """Return None: the broker builds the commands."""
        return None

    def last(self) -> Iterator[Request]:
        """Fence every client, because an open transaction blocks readers, and then read all topics in full."""
        for number in sorted(self._open):
            yield Request("abort", [], number)
        for topic in TOPICS:
            first = self._positions[topic] = 0
            while first < self._ends[topic]:
                yield Request("read", first, topic)
                if (
                    self._positions[topic] == first
                ):  # the checker reports the committed values that stay unread
                    break
                first = self._positions[topic]

    def judge(self, history: History) -> Sequence[CheckerVerdict]:
        return [check_history("transactional-log", history)]
