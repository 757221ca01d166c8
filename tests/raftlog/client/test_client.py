"""`Client`: the outcomes of calls that nodes refuse, delay or lose, and the commands that were applied."""

import asyncio
import gc
from collections.abc import Sequence
from random import Random

import pytest

from raftlog.client import Client, ClientLimits, Failed, Ok, Unknown
from raftlog.core.entry import Command
from raftlog.machine.call_errors import AnswerGone, MachineFault, SessionExpired
from raftlog.machine.result import Kind, Result, refusal, result_too_large
from raftlog.transport.client.frames import NodeFrame, encode_node_frame, encode_rows
from tests.raftlog.client.fake_cluster import (
    Done,
    FakeCluster,
    Register,
    chaos,
    client_test,
    now,
    refuse,
    run_scenario,
    user_commands,
)

# Sessions and lost answers.


@client_test()
async def test_a_command_whose_answer_was_lost_is_sent_again_and_applied_once(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.answer_next(Result(Kind.OK), applied=True, cut=True, times=3)
    assert await client.call(Register.add, "x") == 1
    sequences = [c.sequence for batch in user_commands(cluster.node.batches) for c in batch]
    assert sequences == [1, 1, 1, 1]
    assert cluster.applied == ["x"]


@client_test(session=False)
async def test_without_a_session_a_lost_answer_is_unknown_and_never_sent_again(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.answer_next(Result(Kind.OK), cut=True)
    with pytest.raises(Unknown, match="may have happened"):
        await client.call(Register.add, "x")
    assert len(cluster.node.batches) == 1
    cluster.node.intercept = refuse(refusal(Kind.UNKNOWN, "stepped down"))
    with pytest.raises(Unknown, match="stepped down"):
        await client.call(Register.add, "y")
    assert len(cluster.node.batches) == 2


@client_test(session=False)
async def test_without_a_session_a_refused_command_is_retried(cluster: FakeCluster, client: Client) -> None:
    cluster.node.intercept = refuse(refusal(Kind.FAILED, "no leader yet", retry_after=50_000))
    asyncio.get_running_loop().call_later(1.0, setattr, cluster.node, "intercept", lambda c, d: False)
    assert await client.call(Register.add, "x") == 1
    assert cluster.applied == ["x"]


@client_test()
async def test_duplicate_and_stray_answers_are_ignored(cluster: FakeCluster, client: Client) -> None:
    await client.call(Register.add, "x")
    (wire,) = cluster.connections
    stray = encode_rows([(0, [Result(Kind.OK, b"\x63")] * 3)])
    wire.client._in.frames.append(encode_node_frame(NodeFrame(replies=stray)))
    wire.client._in.changed.set()
    assert await client.call(Register.add, "y") == 2
    assert cluster.applied == ["x", "y"]


@client_test()
async def test_a_command_sent_once_is_retried_in_a_new_session(cluster: FakeCluster, client: Client) -> None:
    await client.call(Register.add, "x")
    cluster.log.forget_sessions()
    assert await client.call(Register.add, "y") == 2
    batches = user_commands(cluster.node.batches)
    ids = [command.client_id for batch in batches for command in batch]
    assert len(ids) == 3
    assert ids[0] == ids[1] != ids[2]
    assert cluster.applied == ["x", "y"]


@client_test()
async def test_an_expired_session_makes_an_uncertain_call_unknown(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.answer_next(Result(Kind.OK), applied=True, forget=True, cut=True)
    with pytest.raises(SessionExpired):
        await client.call(Register.add, "x")
    assert await client.call(Register.add, "y") == 2
    assert cluster.applied == ["x", "y"]


@client_test()
async def test_a_forgotten_answer_is_unknown_unless_the_command_was_sent_once(
    cluster: FakeCluster, client: Client
) -> None:
    await client.call(Register.add, "x")
    cluster.answer_next(Result(Kind.ANSWER_GONE))
    assert await client.call(Register.add, "y") == 2
    cluster.answer_next(refusal(Kind.UNKNOWN, "stepped down"))
    cluster.answer_next(Result(Kind.ANSWER_GONE))
    with pytest.raises(AnswerGone):
        await client.call(Register.add, "z")


@client_test()
async def test_a_refused_retry_leaves_an_uncertain_command_unknown(
    cluster: FakeCluster, client: Client
) -> None:
    def lose_then_refuse(commands: Sequence[Command], done: Done) -> bool:
        if not commands[0].machine:
            return False
        cluster.log.apply(commands)
        cluster.node.intercept = refuse(refusal(Kind.FAILED, "this node is too old for that command"))
        done([refusal(Kind.UNKNOWN, "stepped down")] * len(commands))
        return True

    cluster.node.intercept = lose_then_refuse
    with pytest.raises(Unknown, match=r"too old.*may have happened"):
        await client.options(deadline=1.0).call(Register.add, "x")
    cluster.node.intercept = lose_then_refuse
    asyncio.get_running_loop().call_later(0.5, setattr, cluster.node, "intercept", lambda c, d: False)
    assert await client.options(deadline=2.0).call(Register.add, "y") == 2
    assert cluster.applied == ["x", "y"]


@client_test()
async def test_only_answered_sequences_are_confirmed(cluster: FakeCluster, client: Client) -> None:
    random = Random(5)
    cluster.node.delay = lambda: random.choice((0.001, 0.05, 0.5))
    answered: set[int] = set()

    async def worker(name: int) -> None:
        for turn in range(20):
            await client.call(Register.add, f"{name} {turn}")

    def watch(commands: Sequence[Command], done: Done) -> bool:
        for command in commands:
            confirmed = set(range(1, command.answered_below))
            assert confirmed <= answered, f"unanswered but confirmed: {sorted(confirmed - answered)}"
            assert command.answered_below <= max(command.sequence, 1)

        def note(results: Sequence[Result]) -> None:
            answered.update(command.sequence for command in commands if command.machine)
            done(results)

        loop = asyncio.get_running_loop()
        loop.call_later(cluster.node.delay(), lambda: note(cluster.log.apply(commands)))
        return True

    cluster.node.intercept = watch
    async with asyncio.TaskGroup() as tasks:
        for name in range(20):
            tasks.create_task(worker(name))
    assert len(answered) == 400
    (session,) = cluster.log.sessions._sessions.values()
    assert session.answers.count < 60, "answers that the client has are kept"
    assert len(cluster.applied) == 400


def test_a_session_is_closed_with_its_client() -> None:
    async def scenario(cluster: FakeCluster, client: Client) -> None:
        await client.call(Register.add, "x")
        assert cluster.log.sessions.count() == 1

    assert run_scenario(scenario).log.sessions.count() == 0


@client_test(limits=ClientLimits(spread=4))
async def test_rejected_commands_overtake_those_that_wait_for_their_sequence_numbers(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.answer_next(refusal(Kind.FAILED, "busy", retry_after=10_000))
    outcomes = await asyncio.gather(*(client.outcome(Register.add, f"{n}") for n in range(10)))
    assert all(isinstance(outcome, Ok) for outcome in outcomes)
    assert sorted(cluster.applied) == [f"{n}" for n in range(10)]


@client_test(limits=ClientLimits(spread=1_000))
async def test_a_slow_call_limits_how_far_sequences_run_ahead(cluster: FakeCluster, client: Client) -> None:
    held: list[tuple[Sequence[Command], Done]] = []

    def hold(commands: Sequence[Command], done: Done) -> bool:
        if commands[0].sequence == 1:
            held.append((commands, done))
            return True
        return False

    cluster.node.intercept = hold
    early = asyncio.create_task(client.call(Register.add, "early"))
    await asyncio.sleep(0.1)
    late = asyncio.create_task(client.call_many(Register.add, [(f"{n}",) for n in range(3_000)]))
    await asyncio.sleep(1.0)
    assert max(c.sequence for batch in cluster.node.batches for c in batch) == 1_000
    ((commands, done),) = held
    done(cluster.log.apply(commands))
    assert isinstance(await early, int)
    assert all(isinstance(outcome, Ok) for outcome in await late)
    assert len(cluster.applied) == 3_001


# Deadlines and cancellation.


@client_test()
async def test_a_deadline_before_anything_was_sent_is_a_definite_failure(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.down.add("a")
    with pytest.raises(Failed, match=r"a cannot be reached \(connection refused\).*has not happened"):
        await client.options(deadline=3.0).call(Register.add, "x")
    assert 3.0 <= now() <= 3.03


@client_test()
async def test_a_deadline_while_a_node_has_the_command_leaves_it_unknown(
    cluster: FakeCluster, client: Client
) -> None:
    held: list[tuple[Sequence[Command], Done]] = []

    def hold(commands: Sequence[Command], done: Done) -> bool:
        if not commands[0].machine:
            return False
        held.append((commands, done))
        return True

    cluster.node.intercept = hold
    with pytest.raises(Unknown, match=r"a has not responded.*may have happened, or may yet"):
        await client.options(deadline=0.5).call(Register.add, "x")
    cluster.node.intercept = lambda commands, done: False
    assert await client.call(Register.add, "y") == 1
    # The straggler arrives after a command that confirmed it: it is refused, and nobody is confused.
    ((commands, done),) = held
    done(cluster.log.apply(commands))
    assert await client.call(Register.add, "z") == 2
    assert cluster.applied == ["y", "z"]


@client_test()
async def test_a_passed_deadline_names_the_last_refusal_of_a_call_under_way(
    cluster: FakeCluster, client: Client
) -> None:
    tries = 0

    def intercept(commands: Sequence[Command], done: Done) -> bool:
        nonlocal tries
        if commands[0].machine:
            tries += 1
            if tries == 1:
                done([refusal(Kind.FAILED, "the disk is full", retry_after=100_000)])
        return bool(commands[0].machine)

    cluster.node.intercept = intercept
    with pytest.raises(
        Unknown, match=r"a has not responded; an earlier attempt was rejected: the disk is full"
    ):
        await client.options(deadline=1.0).call(Register.add, "x")
    assert tries == 2


@client_test()
async def test_a_command_that_is_rejected_until_its_deadline_fails(
    cluster: FakeCluster, client: Client
) -> None:
    await client.call(Register.add, "first")
    full = refusal(Kind.FAILED, "the disk is full", retry_after=1_000_000)
    cluster.node.intercept = refuse(full, seconds=0.1)
    for hundredths in range(50, 300, 3):
        with pytest.raises(Failed, match="the disk is full"):
            await client.options(deadline=hundredths / 100).call(Register.add, "x")
    cluster.node.intercept = lambda commands, done: False
    assert await client.call(Register.add, "last") == 2


@client_test()
async def test_a_query_is_never_unknown(cluster: FakeCluster, client: Client) -> None:
    cluster.node.delay = lambda: 5.0
    with pytest.raises(Failed, match="a query changes nothing"):
        await client.options(deadline=0.5).call(Register.count)


@client_test()
async def test_a_cancelled_caller_harms_no_other(cluster: FakeCluster, client: Client) -> None:
    cluster.node.delay = lambda: 0.1
    tasks = [asyncio.create_task(client.call(Register.add, f"{n}")) for n in range(50)]
    bulk = asyncio.create_task(client.call_many(Register.add, [("b",)] * 50))
    await asyncio.sleep(0.15)
    for task in tasks[::2]:
        task.cancel()
    bulk.cancel()
    ended = await asyncio.gather(*tasks, return_exceptions=True)
    assert all(isinstance(each, asyncio.CancelledError) for each in ended[::2])
    assert all(isinstance(each, int) for each in ended[1::2])
    assert isinstance(await client.call(Register.add, "last"), int)
    (session,) = cluster.log.sessions._sessions.values()
    assert session.answers.count <= 1, "what nobody waits for is confirmed too"


@client_test()
async def test_a_cancellation_in_the_same_pass_as_the_answer_is_not_swallowed(
    cluster: FakeCluster, client: Client
) -> None:
    for steps in range(12):
        cluster.node.delay = lambda: 0.0
        task = asyncio.create_task(client.call(Register.add, f"{steps}"))
        for _ in range(steps):
            await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
    assert isinstance(await client.call(Register.add, "last"), int)


@pytest.mark.virtual_time
async def test_calls_that_are_open_when_the_client_closes_get_their_outcome() -> None:
    async with FakeCluster() as cluster:
        cluster.node.delay = lambda: 5.0
        async with Client(["a"], dialer=cluster, random=Random(1), session=False) as client:
            sent = asyncio.create_task(client.outcome(Register.add, "x"))
            read = asyncio.create_task(client.outcome(Register.count))
            await asyncio.sleep(0.1)
            cluster.down.add("a")
            cluster.cut()
            await asyncio.sleep(0.1)
            unsent = asyncio.create_task(client.outcome(Register.add, "y"))
            await asyncio.sleep(0.1)
        assert isinstance(await sent, Unknown)
        for task in (read, unsent):
            outcome = await task
            assert isinstance(outcome, Failed)
            assert "closed" in str(outcome)


@client_test()
async def test_expired_calls_leave_no_memory_behind(cluster: FakeCluster, client: Client) -> None:
    cluster.down.add("a")
    engine = client._started_engine()
    for _ in range(2_000):
        with pytest.raises(Failed):
            await client.options(deadline=0.1).call(Register.add, "x")
    assert len(engine._queues.commands) + len(engine._queues.plain) < 200
    assert not len(engine._retry_queue)


@client_test()
async def test_answered_calls_leave_no_memory_behind(cluster: FakeCluster, client: Client) -> None:
    await client.call_many(Register.add, [("x",)] * 3_000)
    engine = client._started_engine()
    session = engine._sessions.current
    assert (session.answered_below, session._unanswered) == (session.next_number, {})
    assert not engine._in_flight.calls
    assert engine._in_flight.bytes == 0
    assert not engine._unresolved_calls()
    gc.collect()


# Everything at once.


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(40))
@pytest.mark.parametrize("session", [True, False])
def test_every_call_has_one_outcome_and_it_is_true(seed: int, session: bool) -> None:
    random = Random(seed * 2 + session)
    outcomes: dict[str, object] = {}

    async def caller(client: Client, number: int) -> None:
        for turn in range(12):
            name = f"{number} {turn}"
            calls = client.options(deadline=random.choice((0.05, 0.5, 5.0, 20.0)))
            match random.randrange(8):
                case 0:
                    task = asyncio.create_task(calls.outcome(Register.add, name))
                    await asyncio.sleep(random.choice((0.0, 0.001, 0.3)))
                    task.cancel()
                    try:
                        outcomes[name] = await task
                    except asyncio.CancelledError:
                        outcomes[name] = None
                case 1:
                    names = [f"{name} {n}" for n in range(20)]
                    many = await calls.outcomes(Register.add, [(each,) for each in names])
                    outcomes.update(zip(names, many, strict=True))
                case 2:
                    read = await calls.outcome(Register.count)
                    assert isinstance(read, Ok | Failed), f"a query ended as {read!r}"
                case _:
                    outcomes[name] = await calls.outcome(Register.add, name)
            await asyncio.sleep(random.choice((0.0, 0.01, 1.0)))

    async def scenario(cluster: FakeCluster, client: Client) -> None:
        chaos(cluster, random)
        async with asyncio.TaskGroup() as tasks:
            for number in range(8):
                tasks.create_task(caller(client, number))
        await asyncio.sleep(5.0)  # what still lingers happens now

    cluster = run_scenario(scenario, "a", "b", "c", seed=seed, session=session)
    kinds: dict[str, int] = {}
    for name, outcome in outcomes.items():
        times = cluster.applied.count(name)
        kinds[type(outcome).__name__] = kinds.get(type(outcome).__name__, 0) + 1
        assert times <= 1, f"seed {seed}: {name} happened {times} times"
        match outcome:
            case Ok():
                assert times == 1, f"seed {seed}: {name} was answered and did not happen"
            case Unknown() | None:
                pass
            case Failed():
                assert times == 0, f"seed {seed}: {name} failed and happened: {outcome}"
            case other:
                raise AssertionError(f"seed {seed}: {name} ended as {other!r}")
    assert kinds.get("Ok", 0) > 20, f"seed {seed}: hardly anything worked: {kinds}"
    assert cluster.dialed[3:], f"seed {seed}: the links never broke"


@pytest.mark.parametrize("kept", [True, False])
@client_test("a", "b", addresses=["a"])
async def test_an_answer_too_large_to_forward_is_fetched_from_the_leader(
    cluster: FakeCluster, client: Client, kept: bool
) -> None:
    cluster.answer_next(result_too_large(9_000, 8_000, leader="b"), applied=True, forget=not kept)
    if kept:
        assert await client.call(Register.add, "x") == 1
    else:
        with pytest.raises(MachineFault, match=r"it happened.* 9,000 bytes .* limit is 8,000"):
            await client.call(Register.add, "x")
    assert cluster.applied == ["x"]


@client_test("a", "b", addresses=["a"], follow=False, session=False)
async def test_with_follow_false_an_answer_too_large_to_forward_is_a_fault(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.node.intercept = refuse(result_too_large(9_000, 8_000, leader="b"))
    with pytest.raises(MachineFault, match="it happened"):
        await client.call(Register.add, "x")
    assert now() < 1
