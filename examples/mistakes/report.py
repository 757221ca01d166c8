"""Publishes a report in a database outside the cluster. A lock chooses the process that may publish."""

import sqlite3
from collections.abc import Callable

from raftlog import BlockingClient
from statemachines.held import held

LEASE_SECONDS = 3
SCHEMA = "create table report as select '' as text, 0 as token"


def careless_publish(
    client: BlockingClient, database: sqlite3.Connection, compute: Callable[[], str]
) -> None:
    with held(client, "report", ttl=LEASE_SECONDS, timeout=60, interrupt=False), database:
        database.execute("update report set text = ?", [compute()])  # the lock may be lost by now


def publish(client: BlockingClient, database: sqlite3.Connection, compute: Callable[[], str]) -> None:
    with held(client, "report", ttl=LEASE_SECONDS, timeout=60, interrupt=False) as lock, database:
        values = {"text": compute(), "token": lock.token}
        database.execute("update report set text = :text, token = :token where token <= :token", values)
