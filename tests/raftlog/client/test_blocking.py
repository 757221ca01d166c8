"""`BlockingClient`: used by many threads, run by one event loop thread, and closed cleanly."""

import asyncio
import gc
import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from inspect import getmembers, isfunction, signature
from random import Random
from typing import Any

import pytest

from raftlog.client import BlockingClient, Client, Failed, Level, Ok, Pipeline, Subscription
from raftlog.client.address_picker import checked_addresses
from raftlog.client.blocking import BlockingCalls, BlockingPipeline, BlockingSubscription
from raftlog.client.cluster_file import ClusterFile, NodeEntry
from raftlog.machine.result import Kind
from raftlog.transport.client.link import Link, Purpose
from tests.raftlog.client.fake_cluster import FakeCluster, Register, Taken
from tests.support.polling import wait_until


class LocalDialer:
    """A cluster that lives on the client's own loop."""

    def __init__(self) -> None:
        self.cluster = FakeCluster()
        self.closed = False

    async def dial(self, address: str, purpose: Purpose = Purpose.CALLS) -> Link:
        return await self.cluster.dial(address, purpose)

    async def close(self) -> None:
        await self.cluster.__aexit__()
        self.closed = True


class Dialers:
    """Keeps the dialer it made."""

    def __init__(self) -> None:
        self.made: list[LocalDialer] = []

    def __call__(self) -> LocalDialer:
        self.made.append(LocalDialer())
        return self.made[-1]


def test_every_method_blocks_until_its_outcome() -> None:
    dialers = Dialers()
    with BlockingClient(["a"], dialer=dialers, random=Random(1)) as client:
        place: int = client.call(Register.add, "x")
        assert place == 1
        assert client.outcome(Register.has, "x") == Ok(True)
        with pytest.raises(Taken):
            client.call(Register.add, "taken")
        assert client.call_many(Register.add, [("y",), ("z",)]) == [Ok(2), Ok(3)]
        assert client.options(level=Level.LOCAL).call(Register.count) == 3
        assert client.execute(Register.add.call.encode("w")).kind is Kind.OK
        assert client.read(Register.count.call.encode()).body == b"\x04"
    assert dialers.made[0].closed


@pytest.mark.parametrize(
    "other, blocking",
    [(Client, BlockingClient), (Pipeline, BlockingPipeline), (Subscription, BlockingSubscription)],
)
def test_the_blocking_client_has_the_methods_and_arguments_of_the_asyncio_one(
    other: type, blocking: type
) -> None:
    def arguments(function: Callable[..., Any]) -> dict[str, Any]:
        return {name: each.default for name, each in signature(function).parameters.items()}

    if other is Client:
        assert arguments(blocking) == arguments(other)
    for name, member in getmembers(other):
        if name.startswith("_"):
            continue
        assert hasattr(blocking, name), f"{blocking.__name__} lacks {name}"
        if isfunction(member):
            assert arguments(getattr(blocking, name)) == arguments(member), name
    assert arguments(BlockingCalls.options) == arguments(Client.options)


def test_proxies_pipelines_and_indexes_work_on_the_blocking_client() -> None:
    with BlockingClient(["a"], dialer=Dialers(), random=Random(1), follow=False) as client:
        assert client.machine(Register).add("x") == 1
        with client.pipeline() as pipeline:
            assert pipeline.call_many(Register.add, [("y",), ("z",)]) == [Ok(2), Ok(3)]
        assert client.options(machine=1).machine(Register).count() == 3
        assert client.applied == client.reflected > 0


def test_many_threads_share_one_client() -> None:
    threads = 8
    with BlockingClient(["a"], dialer=Dialers(), random=Random(1)) as client:
        places: list[int] = []

        def work(number: int) -> None:
            places.extend(client.call(Register.add, f"{number} {turn}") for turn in range(25))

        workers = [threading.Thread(target=work, args=(number,)) for number in range(threads)]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
        assert sorted(places) == list(range(1, threads * 25 + 1))


def test_a_blocking_client_is_closed_after_its_block_until_it_is_entered_again() -> None:
    dialers = Dialers()
    client = BlockingClient(["a"], dialer=dialers, random=Random(1))
    copies = client, client.machine(""), client.options(deadline=60.0)
    for _ in range(2):
        with client:
            assert [each.call(Register.add, f"{n}") for n, each in enumerate(copies)] == [1, 2, 3]
            with pytest.raises(RuntimeError, match="entered once at a time"):
                client.__enter__()
        for each in copies:
            with pytest.raises(RuntimeError, match="is closed"):
                each.call(Register.count)
    assert [each.closed for each in dialers.made] == [True, True]


def test_without_a_block_the_first_call_opens_one_client_for_all_threads() -> None:
    dialers = Dialers()
    client = BlockingClient(["a"], dialer=dialers, random=Random(1))
    add = client.options(deadline=60.0).machine(Register).add
    assert not dialers.made, "nothing is opened at import"
    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(add, "abcdefgh")) == list(range(1, 9))
    client.close()
    assert add("a") == 1
    with client:
        assert add("b") == 2
    assert [each.closed for each in dialers.made] == [True, True]


@pytest.mark.medium
def test_a_client_that_is_dropped_closes_once_nothing_uses_it() -> None:
    async def counts(client):
        while True:
            yield await client.call(Register.count)

    dialers = Dialers()
    stream = BlockingClient(["a"], dialer=dialers).follow(counts)
    gc.collect()
    assert next(stream) == 0
    del stream
    gc.collect()
    wait_until(lambda: dialers.made[0].closed, 60)


def test_a_directory_is_read_when_the_client_opens_and_again_after_a_failure(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    client = BlockingClient("demo", dialer=Dialers())
    monkeypatch.chdir("/")
    with pytest.raises(ValueError, match=f"no directory {tmp_path}/demo with a cluster in it"):
        client.call(Register.count)
    (tmp_path / "demo").mkdir()
    ClusterFile(1, (NodeEntry("n1", "a"),)).write(tmp_path / "demo")
    assert client.call(Register.count) == 0
    client.close()


def test_a_dialer_that_is_given_is_used_and_stays_open() -> None:
    dialer = LocalDialer()
    with BlockingClient(["a"], dialer=dialer) as client:
        assert client.call(Register.add, "x") == 1
    assert not dialer.closed


def test_addresses_may_be_one_text_as_in_the_environment() -> None:
    assert checked_addresses("a:1, b:2,") == ("a:1", "b:2")
    with pytest.raises(ValueError, match="b:port"):
        BlockingClient("a:1,b:port")


def test_a_client_that_cannot_start_leaves_no_thread() -> None:
    before = threading.active_count()
    with (
        pytest.raises(ValueError, match="at least one node"),
        BlockingClient([], dialer=Dialers(), random=Random(1)),
    ):
        pass
    assert threading.active_count() == before


def test_an_error_in_the_block_reaches_the_caller_as_it_is() -> None:
    with pytest.raises(Failed), BlockingClient(["nobody"], dialer=Dialers(), random=Random(1)) as client:
        client.options(deadline=0.05).call(Register.count)


@pytest.mark.medium
def test_an_interrupt_that_does_not_wake_the_waiting_thread_ends_its_wait():
    """As one that comes right before the thread begins to wait: Python notes it, and no system call is interrupted."""
    waited_out, is_awaited = [], threading.Event()

    async def silent():
        is_awaited.set()
        await asyncio.sleep(60)
        waited_out.append(True)
        yield

    def interrupt():
        is_awaited.wait()
        time.sleep(0.2)  # an earlier interrupt passes too, but proves less
        signal.pthread_kill(threading.get_ident(), signal.SIGINT)

    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # shells start jobs that ignore it
    try:
        with BlockingClient(["a"], dialer=Dialers()) as client:
            stream = client.follow(lambda _: silent())
            threading.Thread(target=interrupt).start()
            with pytest.raises(KeyboardInterrupt):
                next(stream)
    finally:
        signal.signal(signal.SIGINT, before)
    assert not waited_out
