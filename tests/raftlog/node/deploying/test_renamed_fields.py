"""A value that crosses a release with a renamed field arrives whole, or is rejected without effect."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta

import msgspec
import pytest

from raftlog import AnswerGone, BadCommand, Context, Event, Machine, command, handler, query
from raftlog.core.ids import META_GROUP
from raftlog.machine.applying.applier import Applier
from raftlog.machine.approvals import approval_id
from raftlog.machine.builtin.outbox import Declaration
from raftlog.machine.code.sources import code_of
from raftlog.machine.event import Emitted
from raftlog.machine.stored_values.changes import Change, Kind
from raftlog.machine.taking_over.takeover import StateLost
from tests.raftlog.machine.taking_over.support import deployed, take_over
from tests.raftlog.node.deploying.support import deployer_of, restart, wait_until_in_force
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
    class Shop(Machine, predecessor=predecessor):
        name = "Shop"
        version = 1 if predecessor is None else 2
        calls: int = 0

        if predecessor is not None:

            def migrate(self, old: Machine) -> None: ...

        @command
        def pay(self, paid: bill) -> None:
            self.calls += 1

        @command
        def pay_later(self, context: Context) -> None:
            context.call_after(timedelta(days=1), self.pay, bill(25))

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
