"""The programs in docs/client.md and docs/guarantees.md run as they are printed."""

from datetime import timedelta
from typing import Any

import pytest

from raftlog.client import BlockingClient, Client
from raftlog.util.clock import SystemClock
from statemachines.kv import KeyValue
from statemachines.lock import MAX_TTL, Locks
from tests.docs.pages import python_blocks, run_blocks
from tests.raftlog.client.fake_cluster import FakeCluster

pytestmark = pytest.mark.virtual_time


def printed(name: str) -> Any:
    """The function of this name, from the page."""
    (block,) = (b for b in python_blocks("docs/client.md") if f"def {name}(" in b)
    names: dict[str, Any] = {}
    exec(compile(block, "docs/client.md", "exec"), names)  # noqa: S102 - our own page
    return names[name]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    """A key-value cluster that clients reach without a dialer of their own, and draw no real entropy in."""
    cluster = FakeCluster("a:1", machine=KeyValue())
    monkeypatch.setattr("raftlog.client.client._default_dialer", lambda tls: cluster)
    monkeypatch.setattr(SystemClock, "entropy", lambda self: 7)
    return cluster


async def test_the_first_program_writes_and_reads(cluster: FakeCluster) -> None:
    async with cluster:
        await printed("example")(["a:1"])
    assert [cluster.log.machine.get(key).value for key in ("greeting", "b")] == [b"hello", b"2"]


async def test_the_pipeline_ends_with_the_last_value(cluster: FakeCluster) -> None:
    async with cluster, Client(["a:1"]) as client:
        await printed("in_order")(client)
    assert cluster.log.machine.get("latest").value == b"999"


async def test_a_name_is_registered_only_once(cluster: FakeCluster) -> None:
    register = printed("register")
    async with cluster, Client(["a:1"]) as client:
        assert [await register(client, "ann") for _ in range(2)] == ["Welcome!", "This name is taken."]


async def test_the_program_of_the_read_levels_reads_its_own_write(cluster: FakeCluster) -> None:
    async with cluster:
        await run_blocks("docs/guarantees.md", 1)["example"](["a:1"])
    assert cluster.log.machine.get("greeting").value == b"hello"


def test_a_lock_can_be_bound_to_the_session(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = FakeCluster("a:1", machine=Locks())
    monkeypatch.setattr("raftlog.client.client._default_dialer", lambda tls: cluster)
    with BlockingClient(["a:1"], session_ttl=10) as client:
        lease = client.call(Locks.acquire, "leader", "host-7", timedelta(milliseconds=MAX_TTL), bound=True)
        client.call(Locks.use, "leader", lease.token, b"what the lock protects")
    assert lease.session != 0
    resource = cluster.log.machine.resource("leader")
    assert resource.value == b"what the lock protects"


def test_the_blocking_program_writes(cluster: FakeCluster) -> None:
    printed("blocking")(["a:1"])
    assert cluster.log.machine.get("greeting").value == b"hello"
