"""`Client`: addresses, the values of calls, and how many calls share a batch."""

import asyncio
import copy
from collections.abc import Callable, Sequence
from inspect import signature
from pydoc import plaintext, render_doc
from random import Random
from typing import Any

import pytest

from raftlog import BatchError, CallError, CallFailed, Context, Event, InvalidArgument, Machine, command
from raftlog.client import BlockingClient, Client, ClientLimits, Failed, Ok
from raftlog.client.methods import CALLS_PER_CHUNK
from raftlog.core.entry import Command
from raftlog.machine.call_errors import MachineFault
from raftlog.testing.loop import run as run_in_virtual_time
from statemachines.counter import Counter
from tests.raftlog.client.fake_cluster import (
    Done,
    FakeCluster,
    Register,
    Taken,
    client_test,
    run_scenario,
    user_commands,
)

# Addresses.


@pytest.mark.parametrize(
    "addresses, right",
    [
        ([], r"\['127.0.0.1:7001'\]"),
        ("127.0.0.1:7001,localhost", "'localhost' .*host:port"),
        (["localhost"], "'localhost' .*host:port"),
        (["http://127.0.0.1:7001"], "'http:.*host:port"),
        (["127.0.0.1:7001", "127.0.0.1:99999"], "99999' .*host:port"),
        (["127.0.0.1:0"], "port 0"),
        ([("127.0.0.1", 7001)], "as one string, such as '127.0.0.1:7001'"),
        ([None], "as one string, such as '127.0.0.1:7001'"),
    ],
)
@pytest.mark.parametrize("kind", [Client, BlockingClient])
def test_a_malformed_address_is_refused_with_an_example(
    kind: Callable[[Any], object], addresses: Any, right: str
) -> None:
    with pytest.raises(ValueError, match=right):
        kind(addresses)


def test_a_call_from_another_event_loop_is_refused() -> None:
    async def main() -> list[str]:
        async with FakeCluster() as cluster, Client(["a"], dialer=cluster) as client:
            calls = (
                client.call(Register.add, "x"),
                client.call_many(Register.add, [("x",)]),
                client.call_with_position(Register.count),
            )
            for call in calls:
                with pytest.raises(RuntimeError, match="enter one in each"):
                    await asyncio.to_thread(asyncio.run, call)
            return cluster.applied

    assert asyncio.run(main()) == []


# Calls and their values.


@client_test()
async def test_declared_errors_and_faults_are_outcomes_of_their_own(
    cluster: FakeCluster, client: Client
) -> None:
    with pytest.raises(Taken) as taken:
        await client.call(Register.add, "taken already")
    assert taken.value.by == "taken already"
    with pytest.raises(MachineFault):
        await client.call(Register.add, "break it")
    assert await client.outcome(Register.add, "x") == Ok(1)
    assert isinstance(await client.outcome(Register.add, "taken"), Taken)
    assert cluster.applied == ["x"]


@client_test()
async def test_a_proxy_lists_its_methods_in_its_error(cluster: FakeCluster, client: Client) -> None:
    with pytest.raises(AttributeError, match="no command or query 'subtract'; it has: add, bind, count, has"):
        await client.machine(Register).subtract(1)


def test_a_client_works_inside_its_block_only() -> None:
    kept: list[Client] = []

    async def scenario(cluster: FakeCluster, client: Client) -> None:
        kept.append(client)
        with pytest.raises(RuntimeError, match="async with"):
            await Client(["a"], dialer=cluster, random=Random(1)).call(Register.count)
        with pytest.raises(RuntimeError, match="entered once"):
            await client.__aenter__()

    async def after() -> None:
        with pytest.raises(Failed, match="closed"):
            await kept[0].call(Register.add, "x")

    run_scenario(scenario)
    with pytest.raises(ValueError, match="at least one node"):
        run_scenario(scenario, addresses=[])


def test_a_client_and_its_copies_are_entered_again_on_another_loop(monkeypatch) -> None:
    dialers = []
    monkeypatch.setattr(
        "raftlog.client.client._default_dialer",
        lambda tls: dialers.append(FakeCluster("a:1")) or dialers[-1],
    )
    client = Client(["a:1"], random=Random(1))
    named, hasty = client.machine(""), client.options(deadline=5.0)

    async def use(entered: Client) -> None:
        async with entered as same, named.pipeline() as pipeline:
            assert same is entered
            callers = client, named, hasty, pipeline
            assert [await each.call(Register.add, f"{n}") for n, each in enumerate(callers)] == [1, 2, 3, 4]
        assert [event async for event in named.subscribe(Event, until=asyncio.sleep(9))] == []
        await dialers[-1].__aexit__()

    for entered in (client, named, client):
        run_in_virtual_time(use(entered))
    assert len(dialers) == 3


def test_help_shows_the_parameters_of_a_method_and_of_its_proxy() -> None:
    class Till(Machine):
        @command
        def pay(self, context: Context, cents: int, note: str = "") -> int:
            """Take money."""
            return cents

    assert list(signature(Till.pay).parameters) == ["self", "context", "cents", "note"]
    # Newer Pythons put each parameter of a long signature on its own line.
    page = "".join(render_doc(Till.pay, renderer=plaintext).split())
    assert "cents:int,note:str='')->intTakemoney." in page
    for client in (Client(["a:1"]), BlockingClient(["a:1"])):
        till = client.machine(Till)
        assert dir(till) == ["pay"]
        assert "pay(cents: int, note: str = '') -> int\n    Take money." in render_doc(
            till.pay, renderer=plaintext
        )


# Batches and windows.


@client_test()
async def test_concurrent_calls_are_sent_in_one_batch(cluster: FakeCluster, client: Client) -> None:
    await client.call(Register.add, "first")
    cluster.node.batches.clear()
    async with asyncio.TaskGroup() as tasks:
        for number in range(100):
            tasks.create_task(client.call(Register.add, f"{number}"))
    (batch,) = user_commands(cluster.node.batches)
    assert len(batch) == 100


@client_test()
async def test_calls_made_while_a_frame_is_sent_share_the_next_one(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.room = 1  # the stream takes one frame at a time
    await client.call(Register.add, "first")
    cluster.node.batches.clear()
    async with asyncio.TaskGroup() as tasks:
        for number in range(100):
            tasks.create_task(client.call(Register.add, f"{number}"))
            if number % 10 == 0:
                await asyncio.sleep(0)
    sizes = [len(batch) for batch in user_commands(cluster.node.batches)]
    assert sum(sizes) == 100
    assert len(sizes) < 30


def test_the_window_limits_unanswered_calls_and_bytes() -> None:
    limits = ClientLimits(window_calls=10, window_bytes=10_000, frame_bytes=10_000)
    seen: list[int] = []

    async def scenario(cluster: FakeCluster, client: Client) -> None:
        open_calls = 0

        def intercept(commands: Sequence[Command], done: Done) -> bool:
            nonlocal open_calls
            open_calls += len(commands)
            seen.append(open_calls)

            def answer() -> None:
                nonlocal open_calls
                open_calls -= len(commands)
                done(cluster.log.apply(commands))

            asyncio.get_running_loop().call_later(0.01, answer)
            return True

        cluster.node.intercept = intercept
        outcomes = await client.call_many(Register.add, [(f"{n}",) for n in range(205)])
        assert sorted(o.value for o in outcomes if isinstance(o, Ok)) == list(range(1, 206))
        assert max(seen) == 10
        seen.clear()
        await client.call_many(Register.add, [(f"{n}".zfill(3_000),) for n in range(20)])
        assert max(seen) == 4, "bytes are bounded by the window and one more body"

    run_scenario(scenario, limits=limits)


@client_test()
async def test_bulk_calls_have_an_outcome_each(cluster: FakeCluster, client: Client) -> None:
    names = [("taken",) if n % 3 == 0 else (f"{n}",) for n in range(10_000)]
    outcomes = await client.outcomes(Register.add, names)
    assert len(outcomes) == 10_000
    assert all(isinstance(o, Taken) == (n % 3 == 0) for n, o in enumerate(outcomes))
    assert await client.call_many(Register.has, [("1",), ("3",)]) == [Ok(True), Ok(False)]
    assert await client.call_many(Register.has, []) == []
    assert len(cluster.applied) == 6_666


@client_test()
async def test_call_many_does_not_unpack_a_dict_or_a_string(cluster: FakeCluster, client: Client) -> None:
    for item in ({"name": "a"}, "a"):
        with pytest.raises(TypeError, match="needs a tuple of its arguments"):
            await client.call_many(Register.add, [("b",), item])
    assert not cluster.applied


@client_test()
async def test_call_many_raises_with_all_outcomes(cluster: FakeCluster, client: Client) -> None:
    with pytest.raises(
        BatchError, match=r"of 3 calls, 2 succeeded, 1 failed .* index 1 raised Taken"
    ) as caught:
        await client.call_many(Register.add, [("a",), ("taken",), ("b",)])
    error = copy.deepcopy(caught.value)
    assert [type(outcome) for outcome in error.outcomes] == [Ok, Taken, Ok]
    assert not isinstance(error, CallFailed)
    assert not error.timed_out


@client_test()
async def test_calls_that_get_no_response_raise(cluster: FakeCluster, client: Client) -> None:
    await client.call(Register.add, "a")
    cluster.node.intercept = lambda commands, done: True
    with pytest.raises(BatchError, match="2 may have been applied") as caught:
        await client.call_many(Register.add, [("b",), ("c",)])
    assert caught.value.timed_out
    with pytest.raises(CallError):
        await client.execute(Register.add.call.encode("d"))


@client_test()
async def test_a_value_that_cannot_be_sent_is_invalid(cluster: FakeCluster, client: Client) -> None:
    with pytest.raises(InvalidArgument, match="surrogates not allowed"):
        await client.call(Register.add, "\ud800")


@client_test()
async def test_a_bad_argument_in_a_later_chunk_sends_nothing(cluster: FakeCluster, client: Client) -> None:
    with pytest.raises(TypeError):
        await client.call_many(Register.add, [("a",)] * CALLS_PER_CHUNK + [()])
    assert not cluster.applied


def test_a_method_of_an_instance_is_no_command() -> None:
    call = Client(["127.0.0.1:1"]).call(Counter().add, 1)
    with pytest.raises(TypeError, match=r"Counter\.add is no command or query: write @command"):
        asyncio.run(call)
