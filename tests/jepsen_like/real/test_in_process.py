"""The fixture's node inside the test's process."""

import subprocess
import sys
import threading
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest

from jepsen_like import UnseenExceptionWarning
from jepsen_like.real.in_process import in_process_cluster, in_process_options
from raftlog import (
    BlockingClient,
    Client,
    Context,
    Event,
    Machine,
    MachineFault,
    Table,
    command,
    handler,
    query,
)
from statemachines.kv import KeyValue
from statemachines.sql import Sql, Statement
from tests.raftlog.server.http.support import fetch
from tests.support.processes import run_program

pytestmark = pytest.mark.real


class Sold(Event):
    user: str


class Shop(Machine, emits=[Sold]):
    orders: Table[str, int]

    @command(shard_by="user")
    def sell(self, context: Context, user: str) -> int:
        self.orders[user] = self.orders.get(user, 0) + 1
        context.emit(Sold(user))
        context.call_after(timedelta(days=1), self.forget, user)
        return self.orders[user]

    @command(shard_by="user")
    def forget(self, user: str) -> None:
        del self.orders[user]

    @query(shard_by="user")
    def count(self, user: str) -> int:
        return self.orders.get(user, 0)


@handler(Shop)
async def thank(event: Sold) -> None:
    send_mail(event.user)


def send_mail(user):
    pass


in_process = pytest.mark.raft_cluster(machine=Shop, in_process=True)
client, blocking = Client(), BlockingClient()


@in_process
@pytest.mark.parametrize("attempt", range(2))
def test_each_test_has_its_own_node_which_the_clients_of_a_module_find(raft_cluster, attempt):
    import fastapi
    from fastapi.testclient import TestClient

    @asynccontextmanager
    async def lifespan(app):
        async with client:
            yield

    app = fastapi.FastAPI(lifespan=lifespan)

    @app.post("/sell")
    async def sell() -> int:
        return await client.call(Shop.sell, "ann")

    with TestClient(app) as browser:
        assert browser.post("/sell").json() == 1
    assert blocking.call(Shop.sell, "ann") == 2


@in_process
@pytest.mark.asyncio
async def test_an_async_test_fires_timers(raft_cluster):
    async with Client() as own:
        await own.call(Shop.sell, "ann")
        raft_cluster.advance_time("25h")
        assert await own.call(Shop.count, "ann") == 0


@in_process
def test_a_handler_sees_a_patch(raft_cluster, monkeypatch):
    monkeypatch.setattr(sys.modules[__name__], "send_mail", (sent := []).append)
    blocking.call(Shop.sell, "ann")
    raft_cluster.check()
    assert sent == ["ann"]


@in_process
def test_exceptions_are_reported(raft_cluster):
    with pytest.raises(MachineFault, match="KeyError"):
        blocking.call(Shop.forget, "ann")
    blocking.call(Shop.sell, "ann")
    blocking.call(Shop.forget, "ann")
    raft_cluster.advance_time("2d")
    with pytest.warns(UnseenExceptionWarning, match="KeyError"):
        raft_cluster.check()


@pytest.mark.medium
@pytest.mark.raft_cluster(machine=[Shop, "kv", "sql"], shards=2, http=True, in_process=True)
def test_shards_share_the_metrics_of_a_method(raft_cluster):
    with raft_cluster.client() as own:
        assert [own.call(Shop.sell, user) for user in ("ada", "bob", "eve", "joe")] == [1] * 4
        own.call(KeyValue.put, "k", b"v")
        own.call(Sql.execute, [Statement("create table t(x)")])
    _, metrics = fetch(raft_cluster.http_urls[0] + "/metrics")
    assert b'raftlog_method_duration_seconds_count{method="sell",name="shop"} 4.0' in metrics


def test_the_node_leaves_no_process_thread_or_file(tmp_path, monkeypatch):
    monkeypatch.setattr(
        subprocess.Popen, "__init__", lambda *args, **kwargs: pytest.fail("started a process")
    )
    before = set(threading.enumerate())
    with in_process_cluster(tmp_path, machine=Shop) as node, node.client() as own:
        own.call(Shop.sell, "ann")
        with pytest.raises(AttributeError, match="kill needs real nodes"):
            node.kill("leader")
    for thread in (left := [each for each in set(threading.enumerate()) - before if "poll" not in each.name]):
        thread.join(5)
    assert [thread for thread in left if thread.is_alive()] == []
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("options", [{"nodes": 3}, {"tls": True}, {"disk": "volatile"}, {"scope": "module"}])
def test_options_of_real_nodes_are_rejected(options):
    with pytest.raises(ValueError, match="needs real nodes"):
        in_process_options(options)


FAILING = """
import pytest

@pytest.mark.raft_cluster(in_process=True)
def test_fails(raft_cluster):
    assert False

@pytest.mark.raft_cluster(in_process=True)
def test_async(async_raft_cluster): ...
"""


@pytest.mark.slow
def test_a_failed_test_shows_the_log(tmp_path):
    (tmp_path / "test_failing.py").write_text(FAILING)
    shown = run_program([sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"], cwd=tmp_path).stdout
    assert all(
        text in shown for text in ("what the nodes wrote", "uses Client()", "1 failed, ", ", 1 error")
    ), shown
