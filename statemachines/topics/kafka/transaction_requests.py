"""The transaction coordinator: handles Kafka's transaction requests, and aborts transactions that time out.

`TransactionRequests` serves producers, and `TransactionAdmin` serves admin tools. The Raft leader is the
coordinator, and the transactions themselves are replicated state (see `transactions`).

`ProducerTracker` guards against delayed requests. EndTxn does not say which transaction it ends. If an EndTxn is
delayed in the network, the producer resends it on a new connection and continues. The original could then end the
next transaction halfway (KAFKA-17754), so requests on a producer's older connections are dropped.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Literal, NamedTuple, TypeAlias

from statemachines.topics.consumer_groups import Reader
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.kafka.clock import loop_time
from statemachines.topics.kafka.group_requests import commits_in
from statemachines.topics.kafka.notifier import ChangeNotifier
from statemachines.topics.kafka.responses import by_partition, response_of, with_codes
from statemachines.topics.kafka.routing import Routing
from statemachines.topics.kafka.schema import Message
from statemachines.topics.machine import Topics
from statemachines.topics.outboxes import transaction_subject
from statemachines.topics.roles import GROUP, TRANSACTION, topic_part
from statemachines.topics.spread.locator import class_of
from statemachines.topics.transactions import (
    FENCED_EPOCH,
    MAX_IDS,
    Claim,
    Ended,
    State,
    TopicPartition,
    Transaction,
)

ConnectionPurpose: TypeAlias = Literal["coordinator", "offsets"]
"""The use of a producer's connection. A producer may have a separate connection for each use."""
_STATES = {
    State.EMPTY: "Empty",
    State.OPEN: "Ongoing",
    State.COMMITTED: "CompleteCommit",
    State.ABORTED: "CompleteAbort",
}
_TRANSITIONAL_STATES = ("PrepareCommit", "PrepareAbort", "PrepareEpochFence", "Dead")
"""Kafka's transitional states. All are valid in filters. The first two occur while a record group lacks a marker."""
_FENCED_VERSION, _INIT_FENCED_VERSION = 2, 4
"""The first versions that know PRODUCER_FENCED: of most transaction requests, and of InitProducerId."""
_RENEWING_VERSION = 5
"""The first version of EndTxn that bumps the producer's epoch (KIP-890)."""
_OFFSETS_SECONDS = 1.0
"""The time after AddOffsetsToTxn within which a producer sends its offsets, unless it is stuck."""
_REPORT_AFTER_SECONDS = 10
"""The age from which an open transaction appears in `raftlog status` and in the metrics."""
_GAUGE = f"Age of the oldest open transaction of topics, from {_REPORT_AFTER_SECONDS} s on; at the leader"


class ConnectionOrder(NamedTuple):
    """The position of a connection in opening order. A newer connection compares greater."""

    term: int
    number: int


class TransactionRequests:
    """Handles the requests of transactional producers on the leader, and enforces transaction timeouts."""

    def __init__(self, routing: Routing, notifier: ChangeNotifier) -> None:
        self._routing = routing
        self._node = routing.node
        self._log = routing.topic_list
        self._notifier = notifier
        self._tracker = ProducerTracker(lambda: self._node.term(self._log))
        self._awaited_offsets: dict[Claim, tuple[float, Callable[[], None]]] = {}
        """The producers that owe a TxnOffsetCommit: since when, and a function that closes their connection."""

    def handlers(self, end: Callable[[], None]) -> dict[str, Callable[[Message], Awaitable[Message]]]:
        """Return the handlers for a newly opened connection, by API name. `end` closes that connection."""
        opened = self._tracker.open()
        return {
            "InitProducerId": self._init,
            "AddPartitionsToTxn": partial(self._add_partitions, opened),
            "AddOffsetsToTxn": partial(self._add_group, opened, end),
            "TxnOffsetCommit": partial(self._commit_offsets, opened),
            "EndTxn": partial(self._end, opened),
        }

    async def enforce_timeouts(self) -> None:
        """Abort timed-out transactions, and report the oldest open transaction, because it blocks consumers."""
        self._wake_stuck_producers()
        now = self._node.log_time(self._log) if await self._routing.leads(self._log) else None
        if now is None:
            self._report_oldest(None, 0)
            return
        oldest = await self._node.call(self._log, Topics.open_before, now - _REPORT_AFTER_SECONDS * 1_000_000)
        self._report_oldest(oldest, now)
        for transaction in await self._node.call(self._log, Topics.overdue, now):
            self._node.log("a transaction timed out", id=transaction.id, timeout_ms=transaction.timeout_ms)
            self._wake(
                await self._node.call(self._log, Topics.abort_transaction, transaction.id, transaction.count)
            )

    async def _init(self, request: Message) -> Message:
        async def init() -> Message:
            await self._check_leader()
            call = self._node.call(
                self._log, Topics.init_transactions, _claim(request), request["timeout_ms"]
            )
            return await self._complete(request["transactional_id"], await call)

        async def new_producer() -> Message:
            return {"producer": await self._node.call(self._log, Topics.new_producer), "epoch": 0}

        if request["transactional_id"] is not None:
            return await _response_of(init(), knows_fenced=request["version"] >= _INIT_FENCED_VERSION)
        # Avoid NOT_COORDINATOR: the client would look for a coordinator, although it uses no transactions.
        loading, forbidden = Code.COORDINATOR_LOAD_IN_PROGRESS, Code.CLUSTER_AUTHORIZATION_FAILED
        return await response_of(new_producer(), no_answer=loading, forbidden=forbidden)

    async def _add_partitions(self, opened: ConnectionOrder, request: Message) -> Message:
        places = [(topic["name"], at) for topic in request["topics"] for at in topic["partitions"]]
        codes = {
            place: Code.TOPIC_AUTHORIZATION_FAILED
            for place in places
            if not self._node.may_write(topic_part(place[0]))
        }
        answer: Message = {}
        if not codes:
            knows_fenced = request["version"] >= _FENCED_VERSION
            answer = await _response_of(self._add(opened, request, places), knows_fenced=knows_fenced)
            codes = dict.fromkeys(answer.get("unknown", ()), Code.UNKNOWN_TOPIC_OR_PARTITION)
        others = Code.OPERATION_NOT_ATTEMPTED if codes else answer.get("error", Code.NONE)
        return with_codes(places, (codes.get(place, others) for place in places))

    async def _add_group(self, opened: ConnectionOrder, end: Callable[[], None], request: Message) -> Message:
        if not self._node.may_write(GROUP + request["group"]):
            return {"error": Code.GROUP_AUTHORIZATION_FAILED}
        adding = self._add(opened, request, [], request["group"])
        answer = await _response_of(adding, knows_fenced=request["version"] >= _FENCED_VERSION)
        if "error" not in answer:
            self._awaited_offsets[_claim(request)] = loop_time(), end
        return answer

    async def _add(
        self,
        opened: ConnectionOrder,
        request: Message,
        places: list[TopicPartition],
        group: str | None = None,
    ) -> Message:
        """Add partitions or a group to a transaction, and return the partitions that do not exist.

        Usually only spread partitions need a command: elsewhere the first batch or offset begins the transaction.
        """
        await self._check_leader()
        claim = _claim(request)
        count, needs_adding, unknown = await self._node.call(self._log, Topics.check_producer, claim, places)
        if needs_adding and not unknown:
            await self._node.call(self._log, Topics.add_to_transaction, claim, places, group)
        self._tracker.note_added(claim, opened, count)
        if needs_adding and places:
            await self._routing.courier.wait_for(transaction_subject(claim.id))
        return {"unknown": unknown}

    async def _commit_offsets(self, opened: ConnectionOrder, request: Message) -> Message:
        self._awaited_offsets.pop(_claim(request), None)
        reader = Reader(request["group"], request["member"], request["generation"], request["instance"])
        offsets = commits_in(request)

        async def commit() -> Message:
            if not self._node.may_write(GROUP + reader.group):
                return {"error": Code.GROUP_AUTHORIZATION_FAILED}
            if not all(self._routing.may_read(commit.topic) for commit in offsets):
                return {"error": Code.TOPIC_AUTHORIZATION_FAILED}
            claim, count = await self._check_producer(request)
            self._tracker.check_connection(claim, opened, "offsets")
            call = self._node.call(self._log, Topics.commit_in_transaction, claim, count, reader, offsets)
            return {"codes": await call}

        answer = await _response_of(commit(), knows_fenced=False)
        codes = answer["codes"] if "codes" in answer else [answer["error"]] * len(offsets)
        return with_codes([(commit.topic, commit.partition) for commit in offsets], codes)

    async def _end(self, opened: ConnectionOrder, request: Message) -> Message:
        async def end() -> Message:
            await self._check_leader()
            claim, renew = _claim(request), request["version"] >= _RENEWING_VERSION
            count = await self._count(claim.id)
            if not renew:
                self._tracker.check_connection(claim, opened, "coordinator")
            options = {
                "commit": request["commit"],
                "begun": self._tracker.has_added(claim, count),
                "renew": renew,
            }
            ended = await self._node.call(self._log, Topics.end_transaction, claim, count, **options)
            return await self._complete(claim.id, ended)

        return await _response_of(end(), knows_fenced=request["version"] >= _FENCED_VERSION)

    async def _check_leader(self) -> None:
        if not await self._routing.leads(self._log):
            raise TopicsError(Code.NOT_COORDINATOR, "another node coordinates transactions")

    async def _check_producer(self, request: Message) -> tuple[Claim, int]:
        await self._check_leader()
        claim = _claim(request)
        count, _, _ = await self._node.call(self._log, Topics.check_producer, claim, [])
        return claim, count

    async def _count(self, id: str) -> int:
        transactions = await self._node.call(self._log, Topics.transactions, [id])
        return transactions[0].count if transactions else 0

    def _wake_stuck_producers(self) -> None:
        """Close the connections of producers that sent AddOffsetsToTxn but no offsets.

        librdkafka waits forever to send offsets to a former leader that Metadata omitted for a while. It looks for
        the new leader only when one of its connections changes state.
        """
        cutoff = loop_time() - _OFFSETS_SECONDS
        for claim in [claim for claim, (since, _) in self._awaited_offsets.items() if since < cutoff]:
            self._awaited_offsets.pop(claim)[1]()

    def _report_oldest(self, oldest: Transaction | None, now: int) -> None:
        ages = {} if oldest is None else {oldest.id: (now - oldest.changed) / 1e6}
        self._node.set_gauge("open_transaction_seconds", _GAUGE, "id", ages)
        self._node.remark("transactions", "" if oldest is None else _warning(oldest, ages[oldest.id]))

    async def _complete(self, id: str, ended: Ended) -> Message:
        """Wait until all partitions have their markers, also those of an earlier attempt. Return the response."""
        self._wake(ended)
        await self._routing.courier.wait_for(transaction_subject(id))
        return {"producer": ended.producer, "epoch": ended.epoch}

    def _wake(self, ended: Ended) -> None:
        """Wake the fetches on the partitions of an ended transaction."""
        for place in ended.partitions:
            self._notifier.notify(place)


class _Ending(NamedTuple):
    """Kafka's state for a decided transaction, and the partitions that lack their markers."""

    state: str
    partitions: dict[str, list[int]]


class TransactionAdmin:
    """Handles the requests with which admin tools list transactions and producers, and abort hanging transactions."""

    def __init__(self, routing: Routing) -> None:
        self._routing = routing
        self._node = routing.node
        self._log = routing.topic_list

    async def list(self, request: Message) -> Message:
        """Handle ListTransactions. Only the leader returns any, because clients merge the lists of all brokers."""
        states, producers = request["states"], request["producers"]
        unknown = [state for state in states if state not in (*_STATES.values(), *_TRANSITIONAL_STATES)]
        if not await self._routing.leads(self._log):
            return {"unknown_states": unknown}
        now = self._node.log_time(self._log) or 0
        with self._node.unchecked():
            known = await self._node.call(self._log, Topics.transactions)
        ending = await self._ending()
        described = ((transaction, _describe(transaction, ending)) for transaction in known)
        listed = [
            description
            for transaction, description in described
            if (not states or description["state"] in states)
            and (not producers or transaction.producer in producers)
            and (request["longer_ms"] < 0 or 0 <= description["began"] < now // 1000 - request["longer_ms"])
            and self._node.may_read(TRANSACTION + transaction.id)
        ]
        return {"unknown_states": unknown, "transactions": listed}

    async def describe(self, request: Message) -> Message:
        """Handle DescribeTransactions: return the state of each transactional id."""

        async def describe(id: str) -> Message:
            await self._check_leader(Code.NOT_COORDINATOR)
            transactions = await self._node.call(self._log, Topics.transactions, [id])
            if not transactions:
                return {"error": Code.TRANSACTIONAL_ID_NOT_FOUND}
            return _describe(transactions[0], await self._ending())

        codes = {"no_answer": Code.NOT_COORDINATOR, "forbidden": Code.TRANSACTIONAL_ID_AUTHORIZATION_FAILED}
        answers = [
            {"transactional_id": id, **await response_of(describe(id), **codes)} for id in request["ids"]
        ]
        return {"transactions": answers}

    async def describe_producers(self, request: Message) -> Message:
        """Handle DescribeProducers: return each partition's producers, and where their open transactions begin."""

        async def describe(topic: str, part: Message) -> Message:
            log = await self._routing.require_leader(topic, part["partition"])
            producers = [
                {"producer": producer.producer, "epoch": producer.epoch, "sequence": producer.sequence}
                | ({} if producer.open_since is None else {"open_since": producer.open_since})
                for producer in await self._node.call(log, class_of(log).producers, topic, part["partition"])
            ]
            return {"producers": producers}

        topics = [
            {**topic, "partitions": [{"partition": at} for at in topic["partitions"]]}
            for topic in request["topics"]
        ]
        return await by_partition(topics, describe)

    async def abort(self, request: Message) -> Message:
        """Handle WriteTxnMarkers: abort each producer's transaction in all its partitions, not only the listed ones."""
        answers = []
        for marker in request["markers"]:
            answer = await response_of(self._abort(marker), forbidden=Code.CLUSTER_AUTHORIZATION_FAILED)
            places = [(topic["name"], at) for topic in marker["topics"] for at in topic["partitions"]]
            codes = [answer.get("error", Code.NONE)] * len(places)
            answers.append({"producer": marker["producer"], **with_codes(places, codes)})
        return {"markers": answers}

    async def _abort(self, marker: Message) -> None:
        if marker["commit"]:
            raise TopicsError(Code.INVALID_REQUEST, "only the producer can commit a transaction")
        # Tools send the request to a partition's leader, which need not be the coordinator.
        if self._node.attached_groups:
            await self._node.catch_up(self._log)
        else:
            await self._check_leader(Code.NOT_LEADER_OR_FOLLOWER)
        for transaction in await self._node.call(self._log, Topics.transactions, only_open=True):
            if transaction.producer == marker["producer"]:
                if transaction.epoch not in (marker["epoch"], FENCED_EPOCH):
                    raise TopicsError(
                        Code.INVALID_PRODUCER_EPOCH, f"the producer has the epoch {transaction.epoch}"
                    )
                await self._node.call(self._log, Topics.abort_transaction, transaction.id, transaction.count)
                await self._routing.courier.wait_for(transaction_subject(transaction.id))

    async def _ending(self) -> dict[str, _Ending]:
        """Return the decided transactions that still block readers in a record group, by transactional id."""
        if not (markers := await self._routing.courier.undelivered_markers()):
            return {}
        with self._node.unchecked():
            names = {view.born: view.name for view in await self._node.call(self._log, Topics.topics)}
        ending: dict[str, _Ending] = {}
        for id, marker in markers:
            state = "PrepareCommit" if marker.commit else "PrepareAbort"
            partitions = ending.setdefault(id, _Ending(state, {})).partitions
            for born in sorted(marker.partitions.keys() & names.keys()):
                partitions.setdefault(names[born], []).extend(marker.partitions[born])
        return ending

    async def _check_leader(self, code: Code) -> None:
        if not await self._routing.leads(self._log):
            raise TopicsError(code, "another node leads")


class OutdatedConnection(ConnectionError):
    """The producer may have moved to a newer connection, so this connection is closed without a response.

    A client that is still waiting for the response retries on a new connection.
    """


@dataclass(slots=True)
class _ProducerEntry:
    newest: dict[ConnectionPurpose, ConnectionOrder] = field(default_factory=dict)
    added: int = -1
    """The value of `Transaction.count` when the producer last added a partition or a group."""


class ProducerTracker:
    """The leader's in-memory record of each transactional producer's newest connections.

    The record is cleared in each new term. Losing an entry is safe: the producer has to reconnect, or an abort
    fails.
    """

    def __init__(self, term: Callable[[], int]) -> None:
        self._term = term
        self._numbers = count(1)
        self._entries: dict[Claim, _ProducerEntry] = {}
        """The entry of each producer, least recently used first."""
        self._first = ConnectionOrder(0, 0)
        """The oldest connection accepted from an untracked producer. Older ones may have an evicted successor."""

    def open(self) -> ConnectionOrder:
        """Number a newly opened connection."""
        return ConnectionOrder(self._term(), next(self._numbers))

    def note_added(self, claim: Claim, opened: ConnectionOrder, count: int) -> None:
        """Record that the producer has added a partition or a group after `count` ended transactions."""
        note = self._entry(claim)
        note.added = count
        note.newest["coordinator"] = max(opened, note.newest.get("coordinator", opened))

    def has_added(self, claim: Claim, count: int) -> bool:
        """Return whether the producer is known to have begun a new transaction after `count` ended ones."""
        return self._entry(claim).added == count

    def check_connection(self, claim: Claim, opened: ConnectionOrder, purpose: ConnectionPurpose) -> None:
        """Record the producer's connection. Raise `OutdatedConnection` if the producer may have used a newer one."""
        newest = self._entry(claim).newest
        if opened < newest.get(purpose, self._first):
            raise OutdatedConnection
        newest[purpose] = opened

    def _entry(self, claim: Claim) -> _ProducerEntry:
        if self._first.term != (term := self._term()):
            self._entries, self._first = {}, ConnectionOrder(term, 0)
        note = self._entries[claim] = self._entries.pop(claim, _ProducerEntry())
        if len(self._entries) > MAX_IDS:
            forgotten = self._entries.pop(next(iter(self._entries)))
            self._first = max([self._first, *forgotten.newest.values()])
        return note


def _describe(transaction: Transaction, ending: Mapping[str, _Ending]) -> Message:
    is_open = transaction.state is State.OPEN
    unmarked = None if is_open else ending.get(transaction.id)
    state, partitions = unmarked or (_STATES[transaction.state], transaction.partitions)
    return {
        "transactional_id": transaction.id,
        "state": state,
        "timeout_ms": transaction.timeout_ms,
        "began": transaction.changed // 1000 if is_open or unmarked else -1,
        "producer": transaction.producer,
        "epoch": transaction.epoch,
        "topics": [{"name": name, "partitions": numbers} for name, numbers in partitions.items()],
    }


def _warning(oldest: Transaction, seconds: float) -> str:
    return (
        f"the transaction of {oldest.id!r} is open for {seconds:.0f} s and holds up readers until "
        f"it ends, after {oldest.timeout_ms / 1000:.0f} s at most: see `raftlog topics transactions`"
    )


def _claim(request: Message) -> Claim:
    return Claim(request["transactional_id"], request["producer"], request["epoch"])


async def _response_of(call: Awaitable[Message], *, knows_fenced: bool) -> Message:
    """Await a transaction operation, and convert its errors into a response that the client understands.

    A failed or lost call becomes NOT_COORDINATOR, so that the producer finds the coordinator and retries. All
    transaction operations are safe to repeat.
    """
    forbidden = Code.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    answer = await response_of(call, no_answer=Code.NOT_COORDINATOR, forbidden=forbidden)
    if answer.get("error") == Code.PRODUCER_FENCED and not knows_fenced:
        return {"error": Code.INVALID_PRODUCER_EPOCH}
    # Some clients do not retry every request after these errors.
    if answer.get("error") in (Code.CONCURRENT_TRANSACTIONS, Code.REQUEST_TIMED_OUT):
        return {"error": Code.COORDINATOR_LOAD_IN_PROGRESS}
    return answer
