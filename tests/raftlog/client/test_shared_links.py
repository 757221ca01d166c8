"""The links of several state machines over one stream."""

import asyncio

import pytest

from raftlog import Client
from raftlog.client.engine.connection import Connection
from statemachines.kv import KeyValue
from statemachines.sql import Sql, Statement
from tests.support.polling import until
from tests.support.servers import member_of_all

ENDLESS = "with recursive s(n) as (select 1 union all select n + 1 from s) select count(*) from s"


@pytest.mark.real
@pytest.mark.medium
@pytest.mark.asyncio
async def test_a_query_ends_with_its_link_while_the_stream_stays_open(tmp_path, monkeypatch):
    begun, ended, connections = [], [], {}
    run, record_status = Sql._query_on_reader, Connection.record_status
    is_over = False

    def observed(database, query, is_wanted):
        begun.append(number := len(begun))
        try:
            return run(database, query, lambda: is_wanted() and not is_over)
        finally:
            ended.append(number)

    def recorded(connection, response):
        connections[response.group] = connection
        record_status(connection, response)

    monkeypatch.setattr(Sql, "_query_on_reader", staticmethod(observed))
    monkeypatch.setattr(Sql, "max_query_steps", 1 << 60)
    async with (
        member_of_all(tmp_path, KeyValue, {"sql": Sql}) as server,
        Client([server.advertised], deadline=600) as client,
    ):
        monkeypatch.setattr(Connection, "record_status", recorded)
        await client.call(Sql.select, [Statement("select 1")])
        await client.call(KeyValue.get, "keeps the stream open")
        await until(lambda: len(ended) == len(begun))
        number = len(begun)
        query = asyncio.create_task(client.call(Sql.select, [Statement(ENDLESS)]))
        try:
            await until(lambda: number in begun)
            connections[max(connections)].drop_link("the test has dropped it")
            await until(lambda: number in ended)
            await until(lambda: number + 1 in begun, what="the query is sent again")
        finally:
            is_over = True
            query.cancel()
