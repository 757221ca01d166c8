"""`raftlog topics transactions`: lists the open transactions of Kafka's producers, and aborts one."""

import time
from typing import Any

import click

from raftlog import Invocation, printable
from statemachines.topics.errors import TopicsError
from statemachines.topics.machine import Topics
from statemachines.topics.transactions import Transaction


@click.command()
@click.option(
    "--abort", "id", metavar="ID", help="Abort that of this transactional id; it cannot be committed then."
)
@click.pass_obj
def transactions(raftlog: Invocation, id: str | None) -> None:
    """List the open transactions, the oldest first. Readers of committed records wait for them."""
    with raftlog.connect(Topics) as client:
        found = client.call(Topics.transactions, None if id is None else [id], only_open=True)
        if id is None:
            described = [_describe(each) for each in found]
            raftlog.answer(described, "\n".join(map(_line, described)) or "no transaction is open")
            return
        if not found:
            raise raftlog.refuse(
                f"{id!r} has no open transaction: `raftlog topics transactions` lists those that have"
            )
        try:
            client.call(Topics.abort_transaction, id, found[0].count)
        except TopicsError as error:
            raise raftlog.refuse(error.reason) from None
    raftlog.answer({"id": id, "aborted": True}, f"aborted the transaction of {id!r}")


def _describe(transaction: Transaction) -> dict[str, Any]:
    return {
        "id": transaction.id,
        "open_seconds": round(max(time.time() - transaction.changed / 1e6, 0), 1),
        "timeout_seconds": transaction.timeout_ms / 1000,
        "partitions": transaction.partitions,
        "groups": list(transaction.offsets),
    }


def _line(each: dict[str, Any]) -> str:
    parts = [f"{topic} {sorted(numbers)}" for topic, numbers in each["partitions"].items()]
    parts += (f"offsets of {group}" for group in each["groups"])
    age = f"open for {each['open_seconds']:.0f} s of {each['timeout_seconds']:.0f} s"
    return printable(f"{each['id']}: {age}; {', '.join(parts)}")
