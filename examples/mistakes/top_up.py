"""Adds money to an account, and retries until that has worked."""

from contextlib import suppress

from raftlog import BlockingClient, CallFailed, CallUnknown
from statemachines.kv import KeyValue


def careless_top_up(client: BlockingClient, payment: str, account: str, cents: int) -> int:
    while True:
        with suppress(CallFailed, CallUnknown):  # after CallUnknown, the money may already be there
            return client.call(KeyValue.increment, account, cents)


def top_up(client: BlockingClient, payment: str, account: str, cents: int) -> int:
    once = client.options(idempotency_key=payment)
    while True:
        with suppress(CallFailed, CallUnknown):
            return once.call(KeyValue.increment, account, cents)
