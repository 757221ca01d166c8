"""Answers the requests with which Kafka's tools list transactions and their producers, and abort those that hang."""

from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.kafka.answers import answer_of, by_partition, with_codes
from statemachines.topics.kafka.routing import Routing
from statemachines.topics.kafka.schema import Message
from statemachines.topics.machine import Topics
from statemachines.topics.roles import TRANSACTION
from statemachines.topics.transactions import FENCED_EPOCH, State, Transaction

_STATES = {
    State.EMPTY: "Empty",
    State.OPEN: "Ongoing",
    State.COMMITTED: "CompleteCommit",
    State.ABORTED: "CompleteAbort",
}
_PASSING_STATES = ("PrepareCommit", "PrepareAbort", "PrepareEpochFence", "Dead")
"""Kafka's others, in which no transaction ever is here."""


class TransactionAdmin:
    """Shows and aborts the transactions of others."""

    def __init__(self, routing: Routing) -> None:
        self._routing = routing
        self._node = routing.node
        self._log = routing.topic_list

    async def list(self, request: Message) -> Message:
        """List transactional ids; only the leader has any, since clients ask all nodes."""
        states, producers = request["states"], request["producers"]
        unknown = [state for state in states if state not in (*_STATES.values(), *_PASSING_STATES)]
        if not await self._routing.leads(self._log):
            return {"unknown_states": unknown}
        now = self._node.log_time(self._log) or 0
        with self._node.unchecked():
            known = await self._node.call(self._log, Topics.transactions)
        found = [
            _described(each)
            for each in known
            if (not states or _STATES[each.state] in states)
            and (not producers or each.producer in producers)
            and (request["longer_ms"] < 0 or _open_ms(each, now) > request["longer_ms"])
            and self._node.may_read(TRANSACTION + each.id)
        ]
        return {"unknown_states": unknown, "transactions": found}

    async def describe(self, request: Message) -> Message:
        """Describe the transactions of some ids."""

        async def describe(id: str) -> Message:
            await self._check_leader(Code.NOT_COORDINATOR)
            found = await self._node.call(self._log, Topics.transactions, [id])
            return _described(found[0]) if found else {"error": Code.TRANSACTIONAL_ID_NOT_FOUND}

        codes = {"no_answer": Code.NOT_COORDINATOR, "forbidden": Code.TRANSACTIONAL_ID_AUTHORIZATION_FAILED}
        answers = [
            {"transactional_id": id, **await answer_of(describe(id), **codes)} for id in request["ids"]
        ]
        return {"transactions": answers}

    async def describe_producers(self, request: Message) -> Message:
        """Say which producers have written to partitions, and where their open transactions begin."""

        async def describe(topic: str, part: Message) -> Message:
            await self._check_leader(Code.NOT_LEADER_OR_FOLLOWER)
            producers = [
                {"producer": each.producer, "epoch": each.epoch, "sequence": each.sequence}
                | ({} if each.open_since is None else {"open_since": each.open_since})
                for each in await self._node.call(self._log, Topics.producers, topic, part["partition"])
            ]
            return {"producers": producers}

        topics = [
            {**topic, "partitions": [{"partition": at} for at in topic["partitions"]]}
            for topic in request["topics"]
        ]
        return await by_partition(topics, describe)

    async def abort(self, request: Message) -> Message:
        """Abort transactions by their producers: in all of their partitions, not only in those that are named."""
        answers = []
        for each in request["markers"]:
            answer = await answer_of(self._abort(each), forbidden=Code.CLUSTER_AUTHORIZATION_FAILED)
            places = [(topic["name"], at) for topic in each["topics"] for at in topic["partitions"]]
            codes = [answer.get("error", Code.NONE)] * len(places)
            answers.append({"producer": each["producer"], **with_codes(places, codes)})
        return {"markers": answers}

    async def _abort(self, marker: Message) -> None:
        if marker["commit"]:
            raise TopicsError(Code.INVALID_REQUEST, "only its producer commits a transaction")
        await self._check_leader(Code.NOT_LEADER_OR_FOLLOWER)
        for each in await self._node.call(self._log, Topics.transactions, only_open=True):
            if each.producer == marker["producer"]:
                if each.epoch not in (marker["epoch"], FENCED_EPOCH):
                    raise TopicsError(Code.INVALID_PRODUCER_EPOCH, f"the producer has the epoch {each.epoch}")
                await self._node.call(self._log, Topics.abort_transaction, each.id, each.count)

    async def _check_leader(self, code: Code) -> None:
        if not await self._routing.leads(self._log):
            raise TopicsError(code, "another node leads")


def _open_ms(transaction: Transaction, now: int) -> int:
    return (now - transaction.changed) // 1000 if transaction.state is State.OPEN else -1


def _described(transaction: Transaction) -> Message:
    return {
        "transactional_id": transaction.id,
        "state": _STATES[transaction.state],
        "timeout_ms": transaction.timeout_ms,
        "began": transaction.changed // 1000 if transaction.state is State.OPEN else -1,
        "producer": transaction.producer,
        "epoch": transaction.epoch,
        "topics": [{"name": name, "partitions": numbers} for name, numbers in transaction.partitions.items()],
    }
