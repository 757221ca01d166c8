"""Callers with any class reach nodes with any code in force, and no acknowledged call loses a part."""

import asyncio
import enum
import json
from dataclasses import asdict, dataclass
from random import Random
from typing import Annotated, Any

import msgspec
import pytest

from raftlog import BadCommand, CallFailed, ConvertedFrom, Machine, command, encode_call, query
from raftlog.client import Ok
from raftlog.core.ids import META_GROUP
from raftlog.machine.releases.call_signatures import signatures_of
from raftlog.machine.result import Kind
from raftlog.node.reporting.conditions import Notice
from raftlog.node.state.restorer import StateRestorer
from raftlog.pb import client_pb2 as pb
from raftlog.server.address import Address
from raftlog.server.front_end.own_node import OwnNode
from raftlog.server.services.unary import CallRefused, Code, answer_call
from tests.raftlog.deploy.support import deployer_of, restart, wait_until_in_force
from tests.support.cluster import client_of, followers_of, leader_of, machine_of, run_cluster
from tests.support.logs import sessionless
from tests.support.polling import until


class OldWay(enum.Enum):
    CASH = "cash"


class NewWay(enum.Enum):
    CASH = "cash"
    CARD = "card"


@dataclass
class OldPayment:
    id: int
    way: OldWay = OldWay.CASH
    memo: str = ""


@dataclass
class NewPayment:
    id: int
    way: NewWay = NewWay.CASH
    currency: str = "EUR"


class Base(Machine):
    name = "Till"
    seen: dict[int, dict[str, str]]

    def __init__(self) -> None:
        self.seen = {}


def as_seen(payment: Any, **others: str) -> dict[str, str]:
    fields = {name: value for name, value in asdict(payment).items() if name != "id"}
    return fields | {"way": payment.way.value} | others


class Old(Base):
    name = "Till"

    @command
    def pay(self, payments: list[OldPayment]) -> dict[str, str]:
        return self.seen.setdefault(payments[0].id, as_seen(payments[0]))

    @query
    def quote(self, payments: list[OldPayment]) -> dict[str, str]:
        return as_seen(payments[0])

    @command
    def close(self, day: int, note: str = "") -> int:
        return day

    @command
    def void(self, payment: OldPayment) -> int:
        return payment.id


@dataclass
class BarePayment:
    id: int


class New(Base):
    """Removes `memo` and `note`, and adds a field, a parameter, an enum member and a method."""

    name = "Till"

    @command
    def pay(self, payments: list[NewPayment], tip: str = "none") -> dict[str, str]:
        return self.seen.setdefault(payments[0].id, as_seen(payments[0], tip=tip))

    @query
    def quote(self, payments: list[NewPayment], tip: str = "none") -> dict[str, str]:
        return as_seen(payments[0], tip=tip)

    @command
    def close(self, day: int) -> int:
        return day

    @command
    def void(self, payment: BarePayment) -> int:
        return payment.id

    @command
    def refund(self, id: int) -> int:
        return id


class Generous(New):
    """Has another default for the parameter that `Old` lacks."""

    name = "Till"

    @command
    def pay(self, payments: list[NewPayment], tip: str = "large") -> dict[str, str]:
        return super().pay(payments, tip)


DEFAULTS = {Old: {"way": "cash", "memo": ""}, New: {"way": "cash", "currency": "EUR", "tip": "none"}}
OTHER_VALUES = {Old: {"memo": "thanks"}, New: {"way": "card", "currency": "JPY", "tip": "small"}}


def expected(caller: type, in_force: type, given: dict[str, str]) -> dict[str, str] | None:
    """The model: what the code in force sees of a call, or None if the call must fail."""
    if caller is not in_force and given:  # `New` may have renamed `memo`
        return None
    return {name: given.get(name, default) for name, default in DEFAULTS[in_force].items()}


def arguments_of(caller: type, id: int, given: dict[str, str]) -> tuple[Any, ...]:
    values = DEFAULTS[caller] | given
    if caller is Old:
        return ([OldPayment(id, OldWay(values["way"]), values["memo"])],)
    return [NewPayment(id, NewWay(values["way"]), values["currency"])], values["tip"]


async def through_unary(host, method, arguments) -> Any:
    named = dict(zip(method.call.names, msgspec.to_builtins(arguments), strict=True))
    request = pb.CallRequest(json=pb.JsonCall(method=method.name, arguments=json.dumps(named)))
    dispatcher = host.server.context.dispatcher
    answer = await answer_call(dispatcher, class_of(host), request.SerializeToString(), None)
    if (reply := pb.CallReply.FromString(answer)).outcome == pb.OUTCOME_OK:
        return json.loads(reply.result_json)
    assert (reply.outcome, reply.may_retry) == (pb.OUTCOME_FAILED, True), reply
    raise CallFailed(reply.reason)


def class_of(host) -> type:
    return host.node.machines.class_of(META_GROUP)


async def through_front_end(host, method, arguments) -> Any:
    node = OwnNode(host.server.context, lambda: host.node, Address(host.name, 3))
    return await node.call(0, method, *arguments)


async def check_calls(world, random: Random, in_force: type, ids) -> None:
    """Send calls of both classes through each entrance of each node, and compare them with the model."""
    for host in world.hosts:
        async with client_of(world, "caller", [host], follow=False) as client:

            async def through_client(host, method, arguments) -> Any:
                return await client.call(method, *arguments)

            async def with_key(host, method, arguments) -> Any:
                return await client.options(idempotency_key=str(arguments)).call(method, *arguments)

            async def with_position(host, method, arguments) -> Any:
                if method.call.is_query:
                    return (await client.call_with_position(method, *arguments))[0]
                return await client.call(method, *arguments)

            async def check(caller, entrance, name: str, given: dict[str, str], host=host) -> None:
                id, want = next(ids), expected(caller, in_force, given)
                try:
                    got = await entrance(host, getattr(caller, name), arguments_of(caller, id, given))
                except CallFailed as error:
                    got = None if "the class in force differs" in str(error) else error
                assert got == want, (caller, in_force, host.name, entrance, name, given)
                if name == "pay":
                    assert machine_of(leader_of(world)).seen.get(id) == want

            ways = [
                (caller, way) for caller in (Old, New) for way in (through_client, with_key, with_position)
            ]
            ways += [(class_of(host), way) for way in (through_unary, through_front_end)]
            calls = [
                (caller, way, name, given)
                for caller, way in ways
                for name in ("pay", "quote")
                for given in ({}, dict([random.choice(sorted(OTHER_VALUES[caller].items()))]))
            ]
            random.shuffle(calls)
            while calls:  # concurrent calls share their frames
                count = random.randint(1, 6)
                await asyncio.gather(*(check(*call) for call in calls[:count]))
                del calls[:count]


def run(scenario, seed: int = 1) -> None:
    async def begin(world) -> None:
        await until(lambda: all(deployer_of(host).deployment for host in world.hosts), 30)
        await scenario(world)

    run_cluster(begin, machine=Old, seed=seed)


async def deploy(world, machine: type) -> None:
    await restart(world, machine, *followers_of(world), leader_of(world))
    await wait_until_in_force(*world.hosts)


@pytest.mark.medium
@pytest.mark.parametrize("seed", [1, 2])
def test_every_class_and_entrance_at_each_step_of_a_deployment_and_of_going_back(seed: int) -> None:
    async def scenario(world) -> None:
        random, ids = Random(seed), iter(range(10**6))
        await check_calls(world, random, Old, ids)
        for before, after in ((Old, New), (New, Old)):
            first, second, last = *followers_of(world), leader_of(world)
            await restart(world, after, first)
            await check_calls(world, random, before, ids)
            await restart(world, after, second)
            await wait_until_in_force(first, second)
            await until(lambda last=last: deployer_of(last).standby)
            await check_calls(world, random, after, ids)
            await restart(world, after, last)
            await wait_until_in_force(last)

    run(scenario, seed)


def test_the_same_calls_succeed_once_their_class_is_deployed() -> None:
    async def scenario(world) -> None:
        async with client_of(world, "caller", deadline=30) as client:
            card, yen = (client.options(idempotency_key=key) for key in ("card", "yen"))
            calls = {
                "no command 'refund'": lambda: client.call(New.refund, 1),
                "'card'": lambda: card.call(New.pay, [NewPayment(1, NewWay.CARD)]),
                "`payments.currency`": lambda: yen.call(New.pay, [NewPayment(2, currency="JPY")]),
                "`tip`": lambda: client.call(New.quote, [NewPayment(3)], "small"),
            }
            for part, call in calls.items():
                with pytest.raises(BadCommand, match=f"{part}.*call again once") as caught:
                    await call()
                assert caught.value.refusal.retry_after
            await deploy(world, New)
            refund, by_card, in_yen, quote = [await call() for call in calls.values()]
        assert (refund, by_card["way"], in_yen["currency"], quote["tip"]) == (1, "card", "JPY", "small")

    run(scenario)


def to_weekday(day: int) -> str:
    return ("Monday", "Tuesday")[day]


class Weekly(Old):
    name = "Till"

    @command
    def close(self, day: Annotated[str, ConvertedFrom(to_weekday)], note: str = "") -> int:
        return len(day)


def test_an_old_caller_learns_why_a_conversion_rejects_its_value() -> None:
    async def scenario(world) -> None:
        await deploy(world, Weekly)
        async with client_of(world, "caller", deadline=30) as client:
            keyed = client.options(idempotency_key="close")
            with pytest.raises(BadCommand, match=r"to_weekday\(\) cannot convert.*IndexError") as caught:
                await keyed.call(Old.close, 9)
            assert "call again" not in str(caught.value)
            assert not caught.value.refusal.retry_after
            assert await keyed.call(Old.close, 0) == len("Monday")

    run(scenario)


@pytest.mark.parametrize("error", [KeyboardInterrupt, asyncio.CancelledError])
def test_a_conversion_that_raises_no_ordinary_exception_fails_only_its_call(error) -> None:
    def to_text(day: int) -> str:
        if day < 0:
            raise error
        return str(day)

    class Strict(Old):
        name = "Till"

        @command
        def close(self, day: Annotated[str, ConvertedFrom(to_text)], note: str = "") -> int:
            return int(day)

    async def scenario(world) -> None:
        await deploy(world, Strict)
        async with client_of(world, "caller", deadline=30) as client:
            with pytest.raises(BadCommand, match=error.__name__):
                await client.call(Old.close, -1)
            assert await client.call(Old.close, 1) == 1

    run(scenario)


def test_an_argument_that_was_left_out_for_old_code_does_not_get_the_default_of_later_code() -> None:
    async def scenario(world) -> None:
        async with client_of(world, "caller", deadline=30) as client:
            assert "tip" not in await client.call(New.pay, [NewPayment(1)])
            await deploy(world, Generous)
            assert (await client.call(New.pay, [NewPayment(2)]))["tip"] == "none"
            assert (await client.call(Old.pay, [OldPayment(3)]))["tip"] == "large"

    run(scenario)


def test_a_pipeline_of_a_newer_class_keeps_its_order() -> None:
    async def scenario(world) -> None:
        async with client_of(world, "caller") as client, client.pipeline() as pipeline:
            await asyncio.gather(*(pipeline.call(New.pay, [NewPayment(id)]) for id in range(20)))
        assert list(machine_of(leader_of(world)).seen) == list(range(20))

    run(scenario)


def test_a_caller_without_signatures_may_send_unknown_fields_and_removed_parameters() -> None:
    async def scenario(world) -> None:
        close = encode_call(Old.close, 7, "late")
        await deploy(world, New)
        for host in world.hosts:
            async with client_of(world, "caller", [host], follow=False) as client:
                traced = msgspec.msgpack.encode(["pay", [{"id": 1, "trace": 5}]])
                assert (await client.execute(traced)).kind is Kind.OK
                assert (await client.execute(close)).body == b"\x07"
                assert await client.call(Old.close, 7, "late") == 7
                assert await client.call(Old.void, OldPayment(7, memo="late")) == 7
                unknown = msgspec.msgpack.encode(["close", 7, "late", "more"])
                with pytest.raises(BadCommand):
                    await client.execute(unknown)

    run(scenario)


@pytest.fixture(params=[0, 0.2])
def restore_delay(request, monkeypatch) -> None:
    """Delay each restore by so many seconds, in which a node gets commands before it has its state."""

    async def restore_late(*arguments, restore=StateRestorer._restore, **keywords) -> None:
        await asyncio.sleep(request.param)
        await restore(*arguments, **keywords)

    monkeypatch.setattr(StateRestorer, "_restore", restore_late)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_a_caller_without_signatures_loses_no_replaced_field_during_a_switch(seed, restore_delay) -> None:
    async def pay(world, host, id: int) -> None:
        async with client_of(world, f"caller-{id}", [host], follow=False, deadline=30) as client:
            try:
                result = await client.execute(msgspec.msgpack.encode(["pay", [{"id": id, "memo": "thanks"}]]))
            except CallFailed:
                return
            assert msgspec.msgpack.decode(result.body).get("memo") == "thanks"

    async def scenario(world) -> None:
        first, second, _ = *followers_of(world), leader_of(world)
        await restart(world, New, first)
        await second.stop()
        async with asyncio.TaskGroup() as calls:
            calls.create_task(second.start())
            for id in range(60):
                calls.create_task(pay(world, (first, second)[id % 2], id))
                await asyncio.sleep(0.025)
        await wait_until_in_force(first, second)

    run(scenario, seed)


def test_a_command_that_waits_for_the_state_of_its_leader_loses_no_replaced_field(monkeypatch) -> None:
    is_released = asyncio.Event()

    async def restore_once_released(*arguments, restore=StateRestorer._restore, **keywords) -> None:
        await is_released.wait()
        await restore(*arguments, **keywords)

    async def scenario(world) -> None:
        await deploy(world, New)
        await asyncio.gather(*(host.stop() for host in world.hosts))
        monkeypatch.setattr(StateRestorer, "_restore", restore_once_released)
        await asyncio.gather(*(host.start() for host in world.hosts))
        await until(lambda: any(host.node.replica(META_GROUP).raft.leads for host in world.hosts), 30)
        replica, results = leader_of(world).node.replica(META_GROUP), []
        commands = [sessionless(msgspec.msgpack.encode(["pay", [{"id": 1, "memo": "thanks"}]]))]
        commands = replica.signatures.stamp(commands, b"")
        assert not replica.command_versions.rejections(commands), "the leader knows no replaced field yet"
        replica.proposals.submit(commands, results.extend)
        await asyncio.sleep(0.5)
        is_released.set()
        await until(lambda: results, 30)
        assert machine_of(leader_of(world)).seen == {}

    run(scenario)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_commands_that_wait_during_a_switch_back_lose_no_field(seed, restore_delay) -> None:
    async def pay_until_rejected(world, host, ids) -> None:
        async with client_of(world, f"caller-{host.name}", [host], follow=False, deadline=30) as client:
            while isinstance(
                paid := await client.outcome(New.pay, [NewPayment(next(ids), currency="JPY")]), Ok
            ):
                assert paid.value.get("currency") == "JPY"
        assert "`payments.currency`" in str(paid)

    async def scenario(world) -> None:
        await deploy(world, New)
        first, second, last = *followers_of(world), leader_of(world)
        await restart(world, Old, first)
        await second.stop()
        ids = iter(range(10**6))
        await asyncio.gather(
            second.start(), *(pay_until_rejected(world, host, ids) for host in (first, last))
        )

    run(scenario, seed)


def test_json_may_have_removed_parts_and_a_standby_does_not_reject_for_good_what_the_code_in_force_has() -> (
    None
):
    async def send(host, method: str, **arguments: Any) -> Any:
        request = pb.CallRequest(json=pb.JsonCall(method=method, arguments=json.dumps(arguments)))
        try:
            answer = await answer_call(
                host.server.context.dispatcher, class_of(host), request.SerializeToString(), None
            )
        except CallRefused as refusal:
            return refusal.code
        return json.loads(pb.CallReply.FromString(answer).result_json)

    async def scenario(world) -> None:
        first, second, last = *followers_of(world), leader_of(world)
        with_memo, retry, invalid = [{"id": 1, "memo": "x"}], Code.FAILED_PRECONDITION, Code.INVALID_ARGUMENT
        await restart(world, New, first)
        assert await send(first, "quote", payments=with_memo) is retry
        assert await send(first, "misspelt") is invalid
        await restart(world, New, second)
        await wait_until_in_force(first, second)
        await until(lambda: deployer_of(last).standby and deployer_of(last).deployment.names, 30)
        assert await send(last, "quote", payments=[{"id": 1, "currency": "JPY"}]) is retry
        assert await send(last, "refund", id=1) is retry
        assert await send(first, "quote", payments=with_memo) is invalid  # it may have been renamed
        assert await send(first, "void", payment=with_memo[0]) == 1
        assert await send(first, "close", day=7, note="late") == 7
        assert await send(first, "void", payment={"id": 1, "memo": "x", "misspelt": 1}) is invalid

    run(scenario)


def test_a_renamed_method_is_called_by_its_alias_with_the_arguments_of_that_name() -> None:
    class Renamed(Base):
        name = "Till"

        @command(aliases=["pay"])
        def charge(self, payments: list[NewPayment], tip: str = "none") -> dict[str, str]: ...

    async def scenario(world) -> None:
        async with client_of(world, "caller") as client:
            for id in (1, 2):
                assert await client.call(Renamed.charge, [NewPayment(id)]) == DEFAULTS[Old]
            with pytest.raises(BadCommand, match="currency"):
                await client.call(Renamed.charge, [NewPayment(3, currency="JPY")])

    run(scenario)


def test_nodes_whose_defaults_differ_for_good_serve_all_callers() -> None:
    async def scenario(world) -> None:
        follower = followers_of(world)[0]
        check = follower.node.replica(META_GROUP).signatures
        check._own_declarations = (signatures_of(New).declaration(),) * 2
        async with client_of(world, "caller", [follower], follow=False) as client:
            assert (await client.execute(encode_call(Old.pay, [OldPayment(1)]))).kind is Kind.OK
            assert await client.call(Old.close, 7) == 7

    run(scenario)


def notices(world) -> list[str]:
    conditions = (each for host in world.hosts for each in host.node.report.conditions())
    return [each.sentence for each in conditions if each.name is Notice.FIELD_IGNORED]


def test_only_a_lost_field_is_reported_when_a_standby_forwards_the_call() -> None:
    async def scenario(world) -> None:
        standby = followers_of(world)[0]
        await restart(world, New, standby)
        await until(lambda: deployer_of(standby).standby)
        async with client_of(world, "caller", [standby], follow=False) as client:
            assert await client.call(New.pay, [NewPayment(1)]) == DEFAULTS[Old]
            assert not notices(world)
            await client.execute(msgspec.msgpack.encode(["pay", [{"id": 2, "trace": 5}]]))
            assert ["'pay/1.trace'" in each for each in notices(world)] == [True]

    run(scenario)


def test_a_field_that_a_caller_without_signatures_loses_is_reported_unless_it_was_removed() -> None:
    async def pay(world, payment: dict[str, Any]) -> None:
        async with client_of(world, "caller") as client:
            assert (await client.execute(msgspec.msgpack.encode(["pay", [payment]]))).kind is Kind.OK

    async def scenario(world) -> None:
        await pay(world, {"id": 1, "memo": "thanks"})
        assert not notices(world)
        await pay(world, {"id": 2, "currency": "JPY"})
        assert ["'pay/1.currency'" in each for each in notices(world)] == [True]
        assert not leader_of(world).node.impairments
        await deploy(world, New)
        await pay(world, {"id": 3, "currency": "JPY"})
        async with client_of(world, "caller") as client:
            assert (await client.execute(encode_call(Old.void, OldPayment(3, memo="thanks")))).kind is Kind.OK
        assert not notices(world)
        await pay(world, {"id": 4, "trace": 5})
        assert ["'pay/1.trace'" in each for each in notices(world)] == [True]

    run(scenario)
