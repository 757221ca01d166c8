"""Runs the example of docs/sql.md#change-data-capture on a simulated cluster of three nodes."""

import asyncio

import pytest

from statemachines.sql import Sql, Statement
from tests.docs.pages import blocks
from tests.support.cluster import SimulatedCluster, client_of, cluster_test
from tests.support.polling import until

PAGE = {}
exec(*blocks("sql#change-data-capture", "python"), PAGE)  # noqa: S102 - our own page


@pytest.mark.medium
@cluster_test(machine=Sql)
async def test_the_mailer_hears_of_each_order(world: SimulatedCluster) -> None:
    async with client_of(world, "shop") as shop, client_of(world, "mailer", deadline=2) as mailer:
        await shop.call(Sql.execute, [Statement("create table orders (id integer primary key, item text)")])
        await shop.call(Sql.follow, "mailer", ["orders"])
        sent = asyncio.Queue[str]()
        mailing = asyncio.get_running_loop().create_task(PAGE["mail"](mailer, sent.put_nowait))
        await asyncio.sleep(20)  # a node holds each question for longer than that deadline
        await shop.call(Sql.execute, [Statement("insert into orders (item) values ('tea'), ('milk')")])
        await shop.call(Sql.execute, [Statement("delete from orders where id = 1")])
        await until(lambda: sent.qsize() >= 3 or mailing.done())
        assert [sent.get_nowait() for _ in range(sent.qsize())] == [
            "order 1 has come in",
            "order 2 has come in",
            "order 1 was cancelled",
        ]
        mailing.cancel()
