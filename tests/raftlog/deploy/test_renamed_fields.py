"""A value that crosses a release with a renamed field arrives whole, or is rejected without effect."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta

import msgspec
import pytest

from raftlog import (
    AnswerGone,
    BadCommand,
    CallFailed,
    Context,
    Event,
    Machine,
    MachineError,
    SubscriptionRefused,
    command,
    encode_call,
    handler,
    query,
)
from raftlog.client.engine import engine
from raftlog.core.ids import META_GROUP
from raftlog.deploy.taking_over.takeover import StateLost
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.outbox import Declaration
from raftlog.machine.code.sources import code_of
from raftlog.machine.event import BEGINNING, Emitted
from raftlog.machine.method import declaration_of
from raftlog.machine.releases.call_signatures import Accepted, Adaptation
from raftlog.machine.stored_values.approvals import approval_id
from raftlog.machine.stored_values.changes import Change, Kind
from tests.raftlog.deploy.support import deployer_of, restart, wait_until_in_force
from tests.raftlog.deploy.taking_over.support import deployed, take_over
from tests.support.cluster import client_of, followers_of, leader_of, machine_of, run_cluster
from tests.support.logs import Log
from tests.support.polling import until


@dataclass
class Bill:
    amount: int = 0


@dataclass
class RenamedBill:
    cents: int = 0


@dataclass
class WiderBill:
    amount: int = 0
    note: str = ""


@dataclass
class EmptyBill:
    pass


def shop(bill: type, predecessor: type[Machine] | None = None) -> type[Machine]:
    class Charged(Event):
        charged: bill

    class Unpaid(MachineError):
        due: bill

    class Shop(Machine, emits=[Charged], predecessor=predecessor):
        name = "Shop"
        version = 1 if predecessor is None else 2
        calls: int = 0
        emptied: int = 0

        if predecessor is not None:

            def migrate(self, old: Machine) -> None: ...

        @command
        def pay(self, paid: bill) -> None:
            self.calls += 1
            self.emptied += paid == bill()

        @command
        def pay_later(self, context: Context) -> None:
            context.call_after(timedelta(days=1), self.pay, bill(25), name="later")

        @command
        def cancel(self, context: Context) -> None:
            context.cancel_timer("later")

        @command
        def announce(self, context: Context) -> None:
            context.emit(Charged(bill(25) if bill is not EmptyBill else bill()))

        @command(errors=[Unpaid])
        def leave(self) -> None:
            raise Unpaid(bill(25))

        @query
        def quote(self, paid: bill) -> int:
            return 0

        @command
        def charge(self) -> bill:
            self.calls += 1
            return bill(25)

        @query
        def bills(self) -> list[bill]:
            return [bill(25)]

    Shop.__qualname__ = f"ShopOf{bill.__name__}{Shop.version}"
    return Shop


Old, Renamed, Wider, Emptied = shop(Bill), shop(RenamedBill), shop(WiderBill), shop(EmptyBill)
Migrated, MigratedWider = shop(RenamedBill, Old), shop(WiderBill, Old)


def run(scenario) -> None:
    async def begin(world) -> None:
        await until(lambda: all(deployer_of(host).deployment for host in world.hosts), 30)
        async with client_of(world, "caller", deadline=60) as client:
            await scenario(world, client)

    run_cluster(begin, machine=Old)


def applier_of(host) -> Applier:
    return host.node.replica(META_GROUP).applier


async def deploy(world, machine: type[Machine]) -> None:
    await restart(world, machine, *followers_of(world), leader_of(world))
    await wait_until_in_force(*world.hosts)
    await until(lambda: all(type(machine_of(host)) is machine for host in world.hosts), 30)


@pytest.mark.parametrize("new", [Renamed, Migrated], ids=["plain", "migrated"])
def test_calls_of_the_old_release_are_rejected_before_they_run(new) -> None:
    async def scenario(world, client) -> None:
        await deploy(world, new)
        with pytest.raises(BadCommand, match=r"`paid\.amount`"):
            await client.call(Old.pay, Bill(25))
        for method in (Old.charge, Old.bills):
            with pytest.raises(BadCommand, match=r"`result\.amount` would get no value"):
                await client.call(method)
        assert machine_of(leader_of(world)).calls == 0

    run(scenario)


def test_a_client_reads_no_default_for_a_field_that_it_has_renamed_or_the_nodes_have_dropped() -> None:
    async def scenario(world, client) -> None:
        with pytest.raises(BadCommand, match=r"`result\.cents` would get no value"):
            await client.call(Renamed.bills)
        await deploy(world, Emptied)
        with pytest.raises(BadCommand, match=r"`result\.amount` would get no value"):
            await client.call(Old.bills)

    run(scenario)


@pytest.mark.parametrize("new", [Wider, MigratedWider], ids=["plain", "migrated"])
def test_a_release_that_adds_a_field_rejects_nothing(new) -> None:
    async def scenario(world, client) -> None:
        keyed = client.options(idempotency_key="sale")
        assert await keyed.call(new.charge) == WiderBill(25)
        await client.call(Old.pay_later)
        await deploy(world, new)
        assert await keyed.call(new.charge) == WiderBill(25)
        assert await client.call(Old.bills) == [Bill(25)]
        assert machine_of(leader_of(world)).calls == 1

    run(scenario)


@pytest.mark.parametrize("new", [Renamed, Migrated], ids=["plain", "migrated"])
def test_a_repeated_key_neither_returns_a_default_nor_runs_again(new) -> None:
    async def scenario(world, client) -> None:
        first, second = (client.options(idempotency_key=key) for key in ("first", "second"))
        await first.call(Old.charge)
        await deploy(world, new)
        with pytest.raises(AnswerGone):
            await first.call(new.charge)
        assert [await second.call(new.charge) for _ in range(2)] == [RenamedBill(25)] * 2
        assert machine_of(leader_of(world)).calls == 2

    run(scenario)


def test_a_command_whose_result_needs_the_migration_waits_for_it() -> None:
    async def scenario(world, client) -> None:
        first, second, last = *followers_of(world), leader_of(world)
        await restart(world, Migrated, first, second)
        await wait_until_in_force(first, second)
        charged, _ = await asyncio.gather(client.call(Migrated.charge), restart(world, Migrated, last))
        assert charged == RenamedBill(25)

    run(scenario)


def test_a_pending_timer_holds_a_migration_that_renames_its_field() -> None:
    async def scenario(world, client) -> None:
        take_over(applier_of(leader_of(world)), Migrated)
        await client.call(Old.pay_later)
        old = applier_of(leader_of(world))
        with pytest.raises(StateLost, match=r"a pending timer of pay .*`pay\.paid\.amount` has no place"):
            take_over(old, Migrated)
        assert take_over(old, Migrated, accepts_loss=True).dropped == ["a pending timer of pay"]

    run(scenario)


@pytest.mark.parametrize("approved", ["", "a pending timer of charge", "a pending timer of pay"])
def test_a_timer_from_after_the_takeover_fails_the_migration_unless_approved(approved: str) -> None:
    is_approved = approved.endswith("pay")

    async def scenario(world, client) -> None:
        for host in world.hosts if approved else ():
            losses = frozenset([Change(Kind.UNCONVERTED, approved).digest])
            host.codes.accepted = [approval_id(code_of(Migrated), losses)]
        first, second, last = *followers_of(world), leader_of(world)
        await restart(world, Migrated, first, second)
        await wait_until_in_force(first, second)
        await client.call(Old.pay_later)
        await restart(world, Migrated, last)
        await until(lambda: all(applier_of(host).versions.command_version == 2 for host in world.hosts), 30)
        for host in world.hosts:
            assert type(machine_of(host)) is (Migrated if is_approved else Old)
            assert is_approved or "a pending timer of pay" in str(applier_of(host).migrations.failed)

    run(scenario)


def test_a_migration_that_a_timer_has_failed_runs_once_the_timer_is_gone() -> None:
    async def pay_until_rejected(world, host) -> int:
        async with client_of(world, f"payer-{host.name}", [host], follow=False, deadline=60) as payer:
            for count in range(10_000):
                try:
                    await payer.call(Old.pay, Bill(25))
                except BadCommand:
                    return count
        raise AssertionError("the migration has not run")

    async def scenario(world, client) -> None:
        first, second, last = *followers_of(world), leader_of(world)
        await restart(world, Migrated, first, second)
        await wait_until_in_force(first, second)
        await client.call(Old.pay_later)
        await restart(world, Migrated, last)
        await until(lambda: all(applier_of(host).migrations.failed for host in world.hosts), 30)
        await client.call(Old.cancel)
        await asyncio.gather(*(pay_until_rejected(world, host) for host in world.hosts))
        await until(lambda: all(type(machine_of(host)) is Migrated for host in world.hosts), 30)
        for host in world.hosts:
            assert (machine_of(host).emptied, applier_of(host).migrations.failed) == (0, None)

    run(scenario)


@pytest.mark.parametrize("new", [Renamed, Migrated, Emptied], ids=["plain", "migrated", "removed"])
def test_a_call_whose_error_would_be_misread_is_rejected(new) -> None:
    async def scenario(world, client) -> None:
        await deploy(world, new)
        with pytest.raises(BadCommand, match=r"`Unpaid\.due\.amount` would get no value"):
            await client.call(Old.leave)

    run(scenario)


def test_an_error_that_has_lost_a_field_is_not_read_by_position() -> None:
    def teller(**fields: type) -> type[Machine]:
        error = type("Short", (MachineError,), {"__annotations__": fields})
        subclass = type("VeryShort", (error,), {"__annotations__": {"days": int}, "days": 0})

        class Teller(Machine):
            errors = subclass

            @command(errors=[error])
            def withdraw(self) -> None: ...

        return Teller

    old, new = teller(fee=int, missing=int).withdraw.call, teller(missing=int).withdraw.call
    assert [part.name for part in new.outputs] == ["result", "Short", "VeryShort"]
    rejection = Adaptation(old, Accepted(new.layout, outputs=new.outputs)).rewrite(old.encode())
    assert b"`Short.fee` would get no value" in rejection.body


def test_a_repeated_key_returns_no_error_with_a_default() -> None:
    async def scenario(world, client) -> None:
        keyed = client.options(idempotency_key="first")
        with pytest.raises(MachineError, match="amount=25"):
            await keyed.call(Old.leave)
        await deploy(world, Renamed)
        with pytest.raises(AnswerGone):
            await keyed.call(Renamed.leave)

    run(scenario)


@pytest.mark.parametrize("new", [Renamed, Migrated], ids=["plain", "migrated"])
def test_a_subscriber_gets_the_events_of_its_release_and_is_refused_at_the_others(new) -> None:
    async def scenario(world, client) -> None:
        await client.call(Old.announce)
        async with client.subscribe(*Old.emits, start=BEGINNING) as live:
            assert (await anext(live)).charged == Bill(25)
            await deploy(world, new)
            await client.call(new.announce)
            with pytest.raises(SubscriptionRefused, match=r"`Charged\.charged\.amount` would get no value"):
                await anext(live)
        async with client.subscribe(*new.emits, start=live.position) as resumed:
            assert (await anext(resumed)).charged == RenamedBill(25)
        async with client.subscribe(*new.emits, start=BEGINNING) as replay:
            with pytest.raises(SubscriptionRefused, match=r"`Charged\.charged\.cents` would get no value"):
                await anext(replay)
        async with client.subscribe(*Old.emits, start=BEGINNING) as replay:
            assert (await anext(replay)).charged == Bill(25)
            with pytest.raises(SubscriptionRefused):
                await anext(replay)

    run(scenario)


def test_subscribers_read_past_an_added_field_but_get_no_default_for_a_dropped_field() -> None:
    async def scenario(world, client) -> None:
        await client.call(Old.announce)
        await deploy(world, Wider)
        await client.call(Old.announce)
        for reader, bill in ((Old, Bill(25)), (Wider, WiderBill(25))):
            async with client.subscribe(*reader.emits, start=BEGINNING) as events:
                assert [(await anext(events)).charged for _ in range(2)] == [bill] * 2
        await deploy(world, Emptied)
        await client.call(Emptied.announce)
        async with client.subscribe(*Old.emits, start=events.position) as events:
            with pytest.raises(SubscriptionRefused, match=r"amount` would get no value"):
                await anext(events)

    run(scenario)


@pytest.mark.parametrize("new", [Renamed, Migrated], ids=["plain", "migrated"])
def test_a_watch_that_lives_through_a_rename_yields_no_default(new) -> None:
    async def scenario(world, client) -> None:
        async with client.watch(Old.bills) as bills:
            assert await anext(bills) == [Bill(25)]
            waiting = asyncio.create_task(bills.get(300))
            await deploy(world, new)
            with pytest.raises(BadCommand, match=r"`result\.amount` would get no value"):
                await waiting

    run(scenario)


def as_in_previous_release(monkeypatch, *methods) -> None:
    """Make the client declare only the arguments of these methods."""
    for call in (method.call for method in methods):
        monkeypatch.setattr(call, "declaration", declaration_of(call.ids[0], call.signature_hash))


@pytest.mark.parametrize("new", [Renamed, Migrated], ids=["plain", "migrated"])
def test_a_caller_that_declares_only_arguments_is_rejected_while_a_rename_is_in_force(
    new, monkeypatch
) -> None:
    async def scenario(world, client) -> None:
        as_in_previous_release(monkeypatch, Old.charge, Old.bills, Old.leave, new.bills)
        assert await client.call(Old.bills) == [Bill(25)]
        await deploy(world, new)
        # A client of this release goes on with a full signature.
        assert await client.call(new.bills) == [RenamedBill(25)]
        monkeypatch.setattr(engine, "accepted_in", lambda result: None)
        for method in (Old.charge, Old.leave):
            with pytest.raises(CallFailed, match="upgrade raftlog in the caller"):
                await client.call(method)
        assert machine_of(leader_of(world)).calls == 0
        if new is Renamed:
            await deploy(world, Old)
            assert await client.call(Old.charge) == Bill(25)

    run(scenario)


def test_a_caller_that_declares_only_arguments_may_go_on_after_an_addition(monkeypatch) -> None:
    async def scenario(world, client) -> None:
        as_in_previous_release(monkeypatch, Old.bills)
        monkeypatch.setattr(engine, "accepted_in", lambda result: None)
        await deploy(world, MigratedWider)
        assert await client.call(Old.bills) == [Bill(25)]

    run(scenario)


@pytest.mark.parametrize("new", [Renamed, Migrated], ids=["plain", "migrated"])
def test_a_caller_without_signatures_loses_no_renamed_field(new) -> None:
    async def scenario(world, client) -> None:
        await deploy(world, new)
        for host in world.hosts:
            async with client_of(world, "raw", [host], follow=False, deadline=60) as raw:
                with pytest.raises(CallFailed, match=r"renamed `pay/1\.amount`"):
                    await asyncio.gather(raw.call(new.announce), raw.execute(encode_call(Old.pay, Bill(25))))
                with pytest.raises(CallFailed, match=r"renamed `quote/1\.amount`"):
                    await raw.read(encode_call(Old.quote, Bill(25)))
                await raw.execute(encode_call(new.pay, RenamedBill(25)))
        assert (machine_of(leader_of(world)).calls, machine_of(leader_of(world)).emptied) == (3, 0)

    run(scenario)


def biller(kind: type, predecessor: type[Machine] | None = None) -> type[Machine]:
    class Billed(Event):
        bill: kind

    class Biller(Machine, emits=[Billed], predecessor=predecessor):
        version = 1 if predecessor is None else 2

        if predecessor is not None:

            def migrate(self, old: Machine) -> None: ...

    @handler(Biller)
    async def collect(event: Billed) -> None: ...

    return Biller


def test_a_handler_must_fit_the_events_that_the_predecessor_emits_until_the_migration() -> None:
    old = deployed(before := biller(Bill), Log())
    take_over(old, biller(WiderBill, before))
    with pytest.raises(StateLost, match=r"the handler collect: `Billed\.bill\.amount` has no place"):
        take_over(old, biller(RenamedBill, before))


@pytest.mark.parametrize("migrates", [False, True])
def test_an_unhandled_event_does_not_ask_for_a_migration(migrates: bool) -> None:
    old = deployed(before := biller(Bill), Log())
    old.outbox.declare("cluster", [Declaration("collect", ("Billed",), 10)])
    old.outbox.add_events([Emitted(1, 0, 0, "Billed", "", msgspec.msgpack.encode([{"amount": 25}]))], 0)
    with pytest.raises(StateLost, match=r"in an unhandled event.*converts no timer or event") as caught:
        take_over(old, biller(RenamedBill, before if migrates else None))
    assert "write `migrate`" not in str(caught.value)
