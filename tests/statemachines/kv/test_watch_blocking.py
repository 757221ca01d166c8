"""`BlockingWatch` and the streams behind it: timeouts that lose nothing, and a stop from another thread."""

import _thread
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta

import pytest

from raftlog import NOW, BlockingClient
from statemachines.kv import Changed, KeyValue
from statemachines.kv.watch import BlockingWatch, Watch
from tests.support.polling import wait_until
from tests.support.processes import serving_node, succeed

pytestmark = [pytest.mark.real, pytest.mark.medium]
BRIEF = timedelta(milliseconds=20)


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with serving_node(tmp_path_factory.mktemp("node") / "n1") as address:
        succeed("init", address)
        yield address


@pytest.fixture
def client(address):
    with BlockingClient(address, deadline=timedelta(minutes=1), session_ttl=timedelta(minutes=1)) as client:
        yield client


def test_a_timeout_loses_no_change_and_does_not_move_the_position(client):
    client.call(KeyValue.put, "a/1", "one")
    with BlockingWatch(client, "a/") as watch:
        assert watch.get().text == "one"
        client.call(KeyValue.delete, "a/1")
        assert watch.get().text is None
        with pytest.raises(TimeoutError):
            watch.get(BRIEF)
        client.call(KeyValue.put, "a/2", "two")
        wait_until(watch._changes._fetch.done)
        with BlockingWatch(client, "a/", start=watch.position) as resumed:
            assert resumed.get().text == "two"
        assert watch.get(0).text == "two"
    assert list(watch) == []


def test_a_subscription_does_not_pass_an_event_that_comes_after_a_timeout(client):
    with client.subscribe(Changed, prefix="e/", start=NOW) as subscription:
        with pytest.raises(TimeoutError):
            subscription.get(BRIEF)
        client.call(KeyValue.put, "e/1", "one")
        wait_until(subscription._fetch.done)
        with client.subscribe(Changed, prefix="e/", start=subscription.position) as resumed:
            client.call(KeyValue.put, "e/2", "two")
            assert resumed.get().text == "one"
        assert subscription.get().text == "one"


@pytest.mark.parametrize("then", ["get", "batch"])
def test_a_subscription_makes_progress_although_each_wait_is_too_short(client, then):
    with client.subscribe(Changed, prefix="f/", start=NOW) as subscription:

        def poll():
            with suppress(TimeoutError):
                return subscription.get(0)

        client.call(KeyValue.put, "f/1", "one")
        assert wait_until(poll).text == "one"
        assert poll() is None
        position = subscription.position
        client.call(KeyValue.put, "f/2", "two")
        [event] = [subscription.get()] if then == "get" else wait_until(lambda: subscription.batch().events)
        assert event.text == "two"
        assert subscription.position != position


def test_now_is_the_moment_of_the_call(client):
    client.call(KeyValue.put, "b/1", "old")
    with BlockingWatch(client, "b/", start=NOW) as watch:
        client.call(KeyValue.put, "b/2", "new")
        assert next(watch).text == "new"


@pytest.mark.parametrize(
    "begin",
    [
        lambda client: BlockingWatch(client, "c/", start=NOW),
        lambda client: client.follow(lambda client: Watch(client, "c/", start=NOW).batches()),
        lambda client: client.subscribe(Changed, prefix="c/", start=NOW),
    ],
    ids=["watch", "generator", "subscription"],
)
def test_another_thread_ends_the_loop(client, begin):
    stream = begin(client)
    with pytest.raises(TimeoutError):
        stream.get(BRIEF)
    with ThreadPoolExecutor() as threads:
        loop = threads.submit(list, stream)
        wait_until(loop.running)
        stream.close()
        assert loop.result(60) == []
    with pytest.raises(EOFError):
        stream.get()


def test_a_watch_goes_on_after_an_interrupt(client):
    with BlockingWatch(client, "i/", start=NOW) as watch:
        with pytest.raises(TimeoutError):
            watch.get(BRIEF)
        earlier = signal.signal(signal.SIGUSR1, signal.default_int_handler)  # a test run may ignore SIGINT
        interrupt = threading.Timer(0.05, _thread.interrupt_main, [signal.SIGUSR1])
        try:
            with pytest.raises(KeyboardInterrupt):
                interrupt.start() or watch.get(timedelta(minutes=1))
        finally:
            signal.signal(signal.SIGUSR1, earlier)
        client.call(KeyValue.put, "i/a", "one")
        assert next(watch).text == "one"


def test_closing_after_the_client_is_harmless(address):
    with BlockingClient(address) as client:
        watch = BlockingWatch(client, "d/")
        with pytest.raises(TimeoutError):
            watch.get(BRIEF)
    watch.close()
