"""Idempotency keys: in the applier, against a simple model, and through clients of a simulated cluster with faults."""

import asyncio
from random import Random
from typing import Annotated

import msgspec
import pytest

from raftlog import (
    AnswerGone,
    CallError,
    CallFailed,
    Context,
    ConvertedFrom,
    IdempotencyKeyReused,
    Machine,
    MachineError,
    command,
    query,
)
from raftlog.core.entry import HANDLER, OWN_NODE, AuthenticatedCommand, Command, encode_commands
from raftlog.core.versions import SHARES_KEYS
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.idempotency import (
    KEY_REUSED,
    MIN_RETENTION,
    RETENTION,
    TABLE_FULL,
    key_alias,
    key_fields,
)
from raftlog.machine.builtin.sessions import EXPIRED, GONE, SessionLimits
from raftlog.machine.calls import encode_call
from raftlog.machine.result import Kind
from raftlog.machine.state_machine import MACHINE
from tests.support.cluster import client_of, cluster_test, current_leader, run_cluster, wait_for_equal_states
from tests.support.logs import Log


class Closed(MachineError):
    pass


class Journal(Machine):
    marks: list[str]
    is_open: bool = True

    def __init__(self):
        self.marks = []

    @command(errors=(Closed,))
    def note(self, mark: str) -> str:
        if not self.is_open:
            raise Closed
        self.marks.append(mark)
        return f"{len(self.marks):08}"

    @command
    def set_open(self, is_open: bool) -> None:
        self.is_open = is_open

    @command
    def session(self, context: Context) -> int:
        return context.session

    @query
    def read(self) -> list[str]:
        return self.marks


def keyed(key, mark="x", caller=0):
    body = encode_call(Journal.note, mark)
    plain = Command(*key_fields(key, body), MACHINE, 1, body)
    return AuthenticatedCommand.of(plain, caller, False) if caller else plain


def started(**limits):
    log, applier = Log(), Applier(Journal, limits=SessionLimits(**limits))
    applier.apply(log.rise())
    return log, applier


def test_an_expired_result_leaves_snapshots_although_no_other_key_is_used():
    log, applier = started()
    (result,) = applier.apply(log.entry(keyed("k")))
    plain = Command(0, 0, 0, MACHINE, 1, encode_call(Journal.set_open, True))
    for step, is_stored in ((RETENTION - 1, True), (1, False)):
        applier.apply(log.entry(plain, step=step))
        assert (result.body in b"".join(applier.write(applier.capture()))) == is_stored


def test_callers_have_separate_keys():
    log, applier = started()
    first, other, again = applier.apply(
        log.entry(keyed("k", caller=2), keyed("k", caller=3), keyed("k", caller=2))
    )
    assert first == again != other
    assert applier.machine.marks == ["x", "x"]


def test_a_handlers_rejected_command_runs_again_only_in_a_later_round():
    log, applier = started()

    def send(round):
        sent = msgspec.structs.replace(keyed("k", caller=HANDLER), answered_below=round)
        return applier.apply(log.entry(sent))[0].kind

    applier.machine.set_open(False)
    assert send(5) is Kind.ERROR
    applier.machine.set_open(True)
    assert [send(4), send(5)] == [Kind.ERROR] * 2
    assert [send(6), send(5), send(7)] == [Kind.OK] * 3
    assert applier.machine.marks == ["x"]
    assert len(applier.sessions.keys) == 1


def over_http(key, mark="x", caller=0, owner=7):
    plain = keyed(f"{owner:x} {key}", mark)
    return AuthenticatedCommand(*msgspec.structs.astuple(plain), OWN_NODE, True, key_alias(key, caller))


@pytest.mark.parametrize("order", [1, -1])
def test_a_command_is_recognized_at_another_entrance_also_after_a_snapshot(order):
    log, applier = started()
    first, second = [over_http("k", caller=2), keyed("k", caller=2)][::order]
    result = applier.apply(log.entry(first))
    applier.restore(list(applier.write(applier.capture())))
    assert applier.apply(log.entry(second)) == result
    assert applier.machine.marks == ["x"]
    assert applier.apply(log.entry(second, step=RETENTION)) != result


@pytest.mark.parametrize("level, marks", [(SHARES_KEYS - 1, "abaa"), (SHARES_KEYS, "aaa")])
def test_entrances_share_only_the_keys_of_the_same_caller(level, marks):
    log, applier = Log(), Applier(Journal)
    applier.apply(log.rise(level=level))
    calls = over_http("k", "a"), keyed("k", "b"), keyed("k", "a", caller=2), over_http("k", "a", owner=8)
    applier.apply(log.entry(*calls))
    assert applier.machine.marks == [*marks]


def from_number(number: int) -> str:
    return str(number)


class ConvertingJournal(Journal):
    @command
    def note(self, mark: Annotated[str, ConvertedFrom(from_number)]) -> str:
        return Journal.note(self, mark)


@pytest.mark.parametrize("order", [1, -1])
def test_a_key_runs_once_although_its_entrances_encode_a_converted_argument_differently(order):
    log, applier = Log(), Applier(ConvertingJournal)
    applier.apply(log.rise())
    old, new = msgspec.msgpack.encode(["note", 5]), encode_call(ConvertingJournal.note, "5")
    http = AuthenticatedCommand(*key_fields("7 k", new), MACHINE, 1, new, OWN_NODE, True, key_alias("k", 0))
    first, second = [http, Command(*key_fields("k", old), MACHINE, 1, old)][::order]
    result = applier.apply(log.entry(first))
    applier.restore(list(applier.write(applier.capture())))
    assert applier.apply(log.entry(second, first)) == [KEY_REUSED, *result]
    assert applier.machine.marks == ["5"]
    assert applier.apply(log.entry(second, step=RETENTION))[0].kind is Kind.OK


def test_a_key_stays_used_until_the_last_record_with_its_alias_expires():
    log, applier = started()
    applier.apply(log.entry(over_http("k", "a")))
    applier.apply(log.entry(over_http("k", "b", owner=8), step=RETENTION // 2))
    assert applier.apply(log.entry(keyed("k", "c"), step=RETENTION // 2)) == [KEY_REUSED]
    assert applier.apply(log.entry(keyed("k", "c"), step=RETENTION // 2))[0].kind is Kind.OK


def test_below_level_8_an_alias_changes_neither_results_nor_snapshots():
    """Nodes of the earlier release do not see the alias, and must stay equal. Their keys outlast the upgrade."""
    log, new, old = Log(), Applier(Journal), Applier(Journal)
    rise, seen = log.rise(level=7), log.entry(over_http("k"), keyed("k"))
    without_alias = [msgspec.structs.replace(over_http("k"), key_alias=None), keyed("k")]
    for applier, entry in (
        (new, seen),
        (old, msgspec.structs.replace(seen, payload=encode_commands(without_alias))),
    ):
        applier.apply(rise)
        results = applier.apply(entry)
    [chunk] = new.sessions.keys.capture(new.sessions.time)()
    assert [chunk] == list(old.sessions.keys.capture(old.sessions.time)())
    assert len(msgspec.msgpack.decode(chunk)) == 2
    new.apply(log.rise())
    assert new.apply(log.entry(over_http("k"), keyed("k"))) == results
    assert new.machine.marks == ["x", "x"]


def test_only_a_node_can_send_an_alias():
    assert AuthenticatedCommand.of(over_http("k", caller=2), 6, True).key_alias is None


def test_a_group_below_level_7_rejects_a_key_as_an_earlier_release_does():
    log, applier = Log(), Applier(Journal)
    applier.apply(log.rise(level=6))
    assert applier.apply(log.entry(keyed("k"))) == [EXPIRED]
    assert applier.machine.marks == []


def test_a_full_table_rejects_new_keys_rather_than_forget_recent_ones():
    log, applier = started(keys=2)
    first, _, third = applier.apply(log.entry(keyed("a"), keyed("b"), keyed("c")))
    assert third == TABLE_FULL
    assert applier.apply(log.entry(keyed("c"), keyed("a"), step=MIN_RETENTION - 1)) == [TABLE_FULL, first]
    assert applier.apply(log.entry(keyed("c"), step=1))[0].kind is Kind.OK
    assert len(applier.sessions.keys) == 2


def test_time_between_leaders_does_not_age_keys():
    log, applier = started()
    first = applier.apply(log.entry(keyed("a")))
    assert applier.apply(log.entry(keyed("a"), term=2, step=2 * RETENTION)) == first


@pytest.mark.parametrize("seed", range(10))
def test_the_table_equals_a_list_of_records_also_across_snapshots(seed):
    random, max_keys, max_results = Random(seed), 6, 3
    log, applier = started(keys=max_keys, key_bytes=9 * max_results)
    replica, records, now = started(keys=max_keys, key_bytes=9 * max_results)[1], [], 0
    for _ in range(200):
        step = random.choices((1, MIN_RETENTION // 3, RETENTION // 2), (20, 10, 1))[0]
        key, mark, now = random.choice("abcdefghij"), random.choice("xxxy"), now + step
        entry, applied = log.entry(keyed(key, mark), step=step), len(applier.machine.marks)
        [result] = applier.apply(entry)
        assert replica.apply(entry) == [result]

        records = [record for record in records if now - record["at"] < RETENTION]
        known = next((record for record in records if record["key"] == key), None)
        is_new = known is None and (len(records) < max_keys or now - records[0]["at"] >= MIN_RETENTION)
        assert len(applier.machine.marks) == applied + is_new
        if is_new:
            records = [*records, {"key": key, "mark": mark, "at": now, "result": result}][-max_keys:]
            for record in records[:-max_results]:
                record["result"] = GONE
        else:
            assert result == (
                TABLE_FULL if known is None else known["result"] if known["mark"] == mark else KEY_REUSED
            )

        snapshot = list(replica.write(replica.capture()))
        assert snapshot == list(applier.write(applier.capture()))
        if random.random() < 0.2:
            replica.restore(snapshot)


@cluster_test(machine=Journal)
async def test_another_client_gets_the_first_outcome(world):
    async with client_of(world, "a") as first, client_of(world, "b", session=False) as second:
        number = await first.options(idempotency_key="k").call(Journal.note, "x")
        repeat = second.options(idempotency_key="k").options(deadline=3.0)
        assert await repeat.call(Journal.note, "x") == number
        assert await repeat.call(Journal.read) == ["x"], "a query ignores the key"
        with pytest.raises(IdempotencyKeyReused, match="use a new key"):
            await repeat.call(Journal.note, "y")

        for is_open in (False, True):  # a declared error is the outcome too
            await first.call(Journal.set_open, is_open)
            with pytest.raises(Closed):
                await first.options(idempotency_key="error").call(Journal.note, "z")
        assert await first.options(idempotency_key="session").call(Journal.session) == 0
        assert await first.call(Journal.session) > 0


@cluster_test(machine=Journal)
async def test_uses_that_cannot_work_are_rejected(world):
    async with client_of(world, "a") as client, client.pipeline() as pipeline:
        with pytest.raises(ValueError, match="non-empty string"):
            client.options(idempotency_key="")
        with pytest.raises(ValueError, match="one command"):
            await client.options(idempotency_key="k").call_many(Journal.note, [("x",), ("x",)])
        with pytest.raises(ValueError, match="pipeline"):
            await pipeline.options(idempotency_key="k").call(Journal.note, "x")
        assert await client.call(Journal.read) == []


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(3))
def test_each_key_is_applied_once_while_leaders_crash_and_are_cut_off(seed):
    unconfirmed = []

    async def request(world, key, origin):
        """Retry from a new client each time, as an HTTP caller does."""
        await asyncio.sleep(world.random.uniform(0, 8))
        while True:
            host = world.random.choice(world.hosts)
            async with client_of(world, origin, [host], follow=False, deadline=0.3) as client:
                outcome = await client.options(idempotency_key=key).outcome(Journal.note, key)
            assert not isinstance(outcome, AnswerGone | IdempotencyKeyReused)
            if not isinstance(outcome, CallError):
                return outcome.value
            unconfirmed.append(outcome)
            await asyncio.sleep(0.1)

    async def faults(world):
        for number in range(4):
            await asyncio.sleep(1)
            leader = current_leader(world) or world.hosts[0]
            if number % 2:
                await leader.crash()
                await asyncio.sleep(1)
                await leader.start()
            else:
                world.network.isolate(leader.name, [host.name for host in world.hosts if host is not leader])
                await asyncio.sleep(1)
                world.network.heal()

    async def scenario(world):
        keys = [f"key {number}" for number in range(40)]
        requests = [request(world, key, f"{origin}{n}") for origin in "ab" for n, key in enumerate(keys)]
        _, *results = await asyncio.gather(faults(world), *requests)
        async with client_of(world, "reader") as client:
            marks = await client.call(Journal.read)
        assert sorted(marks) == sorted(keys)
        assert results == [f"{marks.index(key) + 1:08}" for key in keys] * 2
        await wait_for_equal_states(world)

    run_cluster(scenario, seed=seed, machine=Journal)
    assert any(not isinstance(outcome, CallFailed) for outcome in unconfirmed), "no outcome was ever unknown"
