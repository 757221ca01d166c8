"""A node that starts with a changed class first runs its recorded commands through the class before, too."""

import asyncio
import importlib
import os
import shutil
import sys
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest.mock import Mock

import pytest

from raftlog import CallFailed, CheckFailed, check_upgrade
from raftlog.admin import Operator
from raftlog.admin.bootstrap import initialise
from raftlog.admin.snapshots import take_snapshot
from raftlog.client import Client
from raftlog.client.cluster_file import reserve_ports
from raftlog.core.entry import Command
from raftlog.core.group_list import GroupList, ListedGroup
from raftlog.core.ids import META_GROUP
from raftlog.core.membership import Membership
from raftlog.core.placement import Placement
from raftlog.core.settings import Settings
from raftlog.deploy.extension import Deploy
from raftlog.deploy.old_code.source_store import SourceStore, read_stored_sources
from raftlog.deploy.upgrade_check import MachineCheck, UpgradeChecks
from raftlog.machine.calls import encode_call
from raftlog.node.reporting.skipped_checks import SkippedChecks
from raftlog.past.levels import RELEASE_0_5
from raftlog.recovery.backup.online import BackupOptions, back_up
from raftlog.server import Address, CannotServe, Server
from raftlog.server.http_app import why_not_ready
from raftlog.shards.extension import Shards
from raftlog.util.clock import SystemClock
from raftlog.util.worker import Worker
from tests.raftlog.deploy.comparing.changed_classes import ALLOWED, HEAD, REWRITES, SHOP, Change
from tests.support.cluster import submit
from tests.support.polling import until
from tests.support.servers import CLUSTER, member, options
from tests.support.stray_files import leave_system_files, litter

pytestmark = pytest.mark.real

Edit = Callable[..., ModuleType]
UNNAMED = {"level": RELEASE_0_5 - 1}
"""The options of a node whose log names no code, so that a changed class replays old commands."""


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Edit:
    """Writes the user's file with a change, and imports it as a new process would."""
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def edit(change: Change | None = None) -> ModuleType:
        source = HEAD + SHOP
        for was, now in (change.edits if change else {}).items():
            source = source.replace(was, now)
        (tmp_path / "changed_shop.py").write_text(source, encoding="utf-8")
        sys.modules.pop("changed_shop", None)
        importlib.invalidate_caches()
        return importlib.import_module("changed_shop")

    yield edit
    sys.modules.pop("changed_shop", None)


async def sell(directory: Path, module: ModuleType, **more: Any) -> float:
    """Serve the class, sell something for 250, and return the total."""
    async with member(directory, module.Shop, **more) as server, Client([str(server.address)]) as client:
        await client.call(module.Shop.sell, module.Item("tea", 250))
        await client.call(module.Shop.bill, 1, module.State.OPEN)
        return await client.call(module.Shop.total)


async def refusal(directory: Path, module: ModuleType, **more: Any) -> str:
    with pytest.raises(CannotServe) as refused:
        async with Server(options(directory, module.Shop, **more)):
            pass
    return str(refused.value)


@pytest.mark.medium
async def test_a_class_that_rewrites_the_past_does_not_start_and_going_back_works(
    shop: Edit, tmp_path: Path
) -> None:
    data = tmp_path / "n1"
    assert await sell(data, shop()) == 250
    changed = shop(REWRITES["a renamed field"])
    text = await refusal(data, changed)
    assert "Shop.sell({'name': 'tea', 'price': 250}) (entry " in text
    assert "returned 250, and now returns 0. Item.price is gone" in text
    assert "Changed since: changed_shop.py:21, changed_shop.py:43. " in text
    assert await refusal(data, changed) == text, "a second try is no approval"
    assert await sell(data, shop()) == 500
    code = text.split("--accept-code ")[1].split()[0]
    async with member(data, shop(REWRITES["a renamed field"]).Shop, accept_code=code):
        pass  # as the operator has said


@pytest.mark.medium
@pytest.mark.parametrize(
    "change, found",
    [
        ("a reordered enum", "Shop.bills[1] was OPEN before the change, and is DRAFT after it"),
        ("a renamed attribute", "Shop.income would be lost: it holds 250"),
    ],
)
async def test_a_change_of_what_is_stored_is_found_without_commands_after_the_snapshot(
    shop: Edit, tmp_path: Path, change: str, found: str
) -> None:
    data = tmp_path / "n1"
    async with member(data, shop().Shop) as server, Client([str(server.address)]) as client:
        module = sys.modules["changed_shop"]
        await client.call(module.Shop.sell, module.Item("tea", 250))
        await client.call(module.Shop.bill, 1, module.State.OPEN)
        await snapshot(server)
    assert found in await refusal(data, shop(REWRITES[change]))


@pytest.mark.medium
async def test_accepting_all_results_starts_no_comparison_and_accepts_no_rename(
    shop: Edit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = tmp_path / "n1"
    await sell(data, shop())
    monkeypatch.delattr("raftlog.deploy.upgrade_check.ProcessComparison")
    renamed = shop(REWRITES["a renamed attribute"])
    async with Server(options(data, renamed.Shop, accept_code="results")) as server:
        await until(lambda: "Shop has turnover instead" in str(server.status()))
    assert await sell(data, shop()) == 500


@pytest.mark.medium
async def test_the_rejection_at_the_start_approves_the_loss_that_it_names(shop: Edit, tmp_path: Path) -> None:
    await sell(data := tmp_path / "n1", shop())
    renamed = shop(REWRITES["a renamed attribute"])
    fingerprint, approval = (await refusal(data, renamed)).split("--accept-code ")[1].split()[0].split(",")
    async with Server(options(data, renamed.Shop, accept_code=fingerprint)) as server:
        await until(lambda: f"--accept-code {approval} " in str(server.status()))
    async with member(data, renamed.Shop, accept_code=f"{fingerprint},{approval}") as server:
        await until(lambda: "the new code drops Shop.income" in str(server.status()))


@pytest.mark.medium
async def test_stray_files_in_every_folder_change_nothing(shop: Edit, tmp_path: Path) -> None:
    data, module = tmp_path / "n1", shop()
    data.mkdir()
    leave_system_files(data)
    assert await sell(data, module) == 250
    async with member(data, module.Shop) as server:
        await snapshot(server)
    litter(data)
    files = {*data.glob("*.snap"), *data.glob("*.part")}
    assert set(read_stored_sources(data, module.Shop, META_GROUP)[1]) == {"class.json", "changed_shop.py"}
    assert "Shop has turnover instead" in await refusal(data, shop(REWRITES["a renamed attribute"]))
    async with member(data, shop().Shop):  # its stop replaces a snapshot
        assert files <= set(data.iterdir())
    assert await sell(data, shop()) == 500


@pytest.mark.parametrize("is_earlier_release", [False, True])
def test_a_stray_file_does_not_change_which_class_ran_last(
    shop: Edit, tmp_path: Path, is_earlier_release: bool
) -> None:
    folders = []
    for seconds, change in enumerate((None, ALLOWED["a removed attribute"])):
        store = SourceStore(tmp_path, shop(change).Shop)
        store.store()
        folders.append(folder := tmp_path / "code" / store.name)
        if is_earlier_release:
            (folder / "last-run").unlink()
        for path in (folder, *folder.iterdir()):
            os.utime(path, (seconds, seconds))
    leave_system_files(folders[0])
    assert SourceStore(tmp_path, shop(REWRITES["a renamed field"]).Shop).previous_class() == folders[1]


async def snapshot(server: Server) -> None:
    async with Operator() as operator:
        await take_snapshot(operator, str(server.address), META_GROUP, stall_timeout=30)


@pytest.mark.medium
async def test_other_changes_start(shop: Edit, tmp_path: Path) -> None:
    data, events = tmp_path / "n1", []
    assert await sell(data, shop()) == 250
    log = {"on_event": lambda text, fields: events.append(text)}
    async with Server(options(data, (changed := shop(ALLOWED["a removed attribute"]).Shop)), **log):
        await until(lambda: SourceStore(data, changed).previous_class() is None, 60)  # it is in force
    assert not [each for each in events if "could not run" in each]
    assert "the changed class behaves like the previous class" in events
    events.clear()
    async with Server(options(data, shop(ALLOWED["a removed attribute"]).Shop), **log):
        pass
    assert not [each for each in events if "class" in each], "an unchanged class is not compared"


@pytest.mark.medium
async def test_an_imported_constant_is_a_part_of_the_class(shop: Edit, tmp_path: Path) -> None:
    data, fees = tmp_path / "n1", tmp_path / "shop_fees.py"
    with_fee = Change(
        {"from enum": "from shop_fees import TAX\nfrom enum", "+= item.price": "+= item.price + TAX"}
    )
    fees.write_text("TAX = 1")
    assert await sell(data, shop(with_fee)) == 251
    fees.write_text("TAX = 20")
    del sys.modules["shop_fees"]
    text = await refusal(data, shop(with_fee))
    assert "returned 251, and now returns 270" in text
    assert "Changed since: shop_fees.py:1. " in text


@pytest.mark.medium
async def test_what_a_node_missed_is_compared_once_it_has_it(shop: Edit, tmp_path: Path) -> None:
    addresses = [Address("127.0.0.1", port) for port in reserve_ports(3)]
    old, places = shop(), [str(each) for each in addresses]
    served = {"machine": old.Shop, "settings": Settings()}
    async with AsyncExitStack() as others, Operator() as operator:
        for name, address in zip("ab", addresses, strict=False):
            await others.enter_async_context(Server(options(tmp_path / name, listen=address, **served)))
        async with Server(options(tmp_path / "c", listen=addresses[2], **served)):
            await initialise(operator, places, CLUSTER)
        async with Client(places[:2]) as client:
            assert await client.call(old.Shop.sell, old.Item("tea", 250)) == 250
        changed = shop(REWRITES["a renamed field"])
        events = []
        with pytest.raises(ExceptionGroup) as ended:
            async with (
                Server(
                    options(tmp_path / "c", changed.Shop, listen=addresses[2]),
                    on_event=lambda text, fields: events.append(text),
                ),
                asyncio.timeout(60),
            ):
                await asyncio.Event().wait()
        assert ended.group_contains(CannotServe, match="returned 250, and now returns 0. Item.price is gone")
        assert "serving" not in events
        assert SourceStore(tmp_path / "c", changed.Shop).previous_class(), "it has not run here"


SURCHARGE = {"+= item.price": "+= item.price + 5"}


async def deploy(
    stack: AsyncExitStack, directory: Path, ports: list[int], module: ModuleType
) -> list[Server]:
    """Start some nodes with a class whose results are approved, and wait until the class is in force."""
    servers = await start_all(stack, directory, ports, machine=module.Shop, accept_code="results")
    for server in servers:
        store = SourceStore(server._context.directory.folder, module.Shop)
        await until(lambda store=store: store.previous_class() is None, 60)
    return servers


@pytest.mark.slow
@pytest.mark.parametrize("deployed", ["its class", "a similar class", "nothing"])
async def test_a_returning_node_is_rejected_only_if_its_old_class_is_in_force(
    shop: Edit, tmp_path: Path, deployed: str
) -> None:
    ports, old = reserve_ports(3), shop()
    async with AsyncExitStack() as stack:
        servers = await start_all(stack, tmp_path, ports, machine=old.Shop)
        async with servers[0].client() as client:
            await client.call(old.Shop.sell, old.Item("tea", 250))
        applied = max(server.node.status().applied for server in servers)
        await until(lambda: servers[2].node.status().applied >= applied, 60)
    edits = {"its class": SURCHARGE, "a similar class": {"+= item.price": "+= 5 + item.price"}, "nothing": {}}
    async with AsyncExitStack() as stack:
        await deploy(stack, tmp_path, ports[:2], shop(Change(edits[deployed])))
        listen = Address("127.0.0.1", ports[2])
        returning = Server(options(tmp_path / str(ports[2]), shop(Change(SURCHARGE)).Shop, listen=listen))
        if deployed == "nothing":
            with pytest.raises(ExceptionGroup) as ended:
                async with returning, asyncio.timeout(60):
                    await asyncio.Event().wait()
            assert ended.group_contains(CannotServe, match="returned 250, and now returns 255")
        else:
            async with returning:
                await until(lambda: why_not_ready(returning.status()) is None, 60, interval=0.2)


async def starts(data: Path, module: ModuleType, **more: Any) -> list[str]:
    """Run a node until its changed class is in force, and return what it has logged."""
    events: list[str] = []
    async with Server(options(data, module.Shop, **more), on_event=lambda text, fields: events.append(text)):
        await until(lambda: SourceStore(data, module.Shop).previous_class() is None, 60)
    return events


@pytest.mark.slow
async def test_commands_and_snapshots_of_earlier_code_are_not_compared(shop: Edit, tmp_path: Path) -> None:
    def with_default(tax: int) -> ModuleType:
        field = {"    price: int = 0": f"    price: int = 0\n    tax: int = {tax}"}
        return shop(Change(field | {"+= item.price": "+= item.price + item.tax"}))

    data = tmp_path / "n1"
    await sell(data, shop())
    await starts(data, with_default(7), accept_code="results")
    assert "the changed class behaves like the previous class" in await starts(data, with_default(19))


@pytest.mark.medium
async def test_a_command_that_cannot_run_twice_is_compared_from_before_the_snapshot(
    shop: Edit, tmp_path: Path
) -> None:
    def selling_once(surcharge: int) -> ModuleType:
        once = f"assert not self.income; self.income = item.price + {surcharge}"
        return shop(Change({"self.income += item.price": once}))

    data, old = tmp_path / "n1", selling_once(0)
    async with member(data, old.Shop) as server, Client([str(server.address)]) as client:
        await client.call(old.Shop.sell, old.Item("tea", 250))
        await snapshot(server)
    assert "returned 250, and now returns 255" in await refusal(data, selling_once(5))


@pytest.mark.slow
async def test_old_sources_are_not_compared_on_another_data_file(shop: Edit, tmp_path: Path) -> None:
    def with_fee(fee: str, unit: str) -> ModuleType:
        (file := tmp_path / "fee.txt").write_text(fee)
        reading = {"FEE = 2": f"with open({str(file)!r}) as file: FEE = round(float(file.read()) * {unit})"}
        return shop(Change(reading | {"+= item.price": "+= item.price + FEE"}))

    data = tmp_path / "n1"
    assert await sell(data, with_fee("5", "1")) == 255
    in_euros = with_fee("0.05", "100")
    assert "would run in another environment" in str(await starts(data, in_euros))
    assert await sell(data, in_euros) == 510


async def start_all(stack: AsyncExitStack, directory: Path, ports: list[int], **more: Any) -> list[Server]:
    """Start a node on each port, and form a cluster of the nodes if they are new."""
    servers = [
        await stack.enter_async_context(
            Server(options(directory / str(port), listen=Address("127.0.0.1", port), **more))
        )
        for port in ports
    ]
    if servers[0].waiting:
        async with Operator() as operator:
            await initialise(operator, [server.advertised for server in servers], CLUSTER)
    return servers


@pytest.mark.medium
async def test_a_node_is_not_ready_and_holds_the_version_until_its_second_check_has_passed(
    shop: Edit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ports, old = reserve_ports(2), shop()
    async with AsyncExitStack() as stack:
        servers = await start_all(stack, tmp_path, ports, machine=old.Shop, **UNNAMED)
        async with servers[0].client() as client:
            await client.call(old.Shop.deposit, "ann", 700)

    gates, compare = [], MachineCheck.compare_received

    async def compare_when_allowed(*arguments: Any) -> None:
        gates.append(gate := asyncio.Event())
        await gate.wait()
        await compare(*arguments)

    monkeypatch.setattr(MachineCheck, "compare_received", compare_when_allowed)
    new = shop(ALLOWED["a migration"])
    async with AsyncExitStack() as stack:
        servers = await start_all(stack, tmp_path, ports, machine=new.Shop, **UNNAMED)
        await until(lambda: len(gates) == 2, 60)
        for server in servers:
            assert not server.status().serving
            assert "entries that it missed: 0 of 1 groups" in why_not_ready(server.status())
            assert SourceStore(server._context.directory.folder, new.Shop).previous_class(), (
                "a restart would check again"
            )
        gates[0].set()
        await until(lambda: any(server.node.serving for server in servers), 60)
        async with servers[0].client() as client:
            await client.call(old.Shop.deposit, "ann", 1)
        assert [server.node.status().membership.versions.command_version for server in servers] == [1, 1]

        gates[1].set()
        for server in servers:
            await until(partial(has_migrated, server), 60)
            await until(lambda server=server: why_not_ready(server.status()) is None, 60, interval=0.2)
            assert SourceStore(server._context.directory.folder, new.Shop).previous_class() is None


async def with_leader(change, *arguments, **options) -> None:
    """Change the list of state machines. A busy host may have an election, during which a change has no effect."""

    async def is_done() -> bool:
        try:
            await change(*arguments, **options)
        except CallFailed:
            return False
        return True

    await until(is_done, 60)


@pytest.mark.slow
async def test_a_shard_without_a_quorum_keeps_only_its_own_check_waiting(
    shop: Edit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftlog.node.health.node_health._LEADERLESS_TIMEOUTS", 4)
    sharded = {"@command\n    def bill": '@command(shard_by="number")\n    def bill'}
    ports, old = reserve_ports(3), shop(Change(sharded))
    async with AsyncExitStack() as stack:
        servers = await start_all(stack, tmp_path, ports)
        await until(partial(has_level, servers[0]), 60)
        await with_leader(
            servers[0].node.extension(Shards).placer.add,
            "shop",
            "changed_shop:Shop",
            old.Shop,
            shards=3,
            replicas=2,
        )
        await until(lambda: sum(len(server.node.groups()) for server in servers) == 3 + 6, 60)

    new = shop(Change(sharded | ALLOWED["a removed attribute"].edits))
    async with AsyncExitStack() as stack:
        servers = await start_all(stack, tmp_path, ports[:2])
        await until(
            lambda: all(why_not_ready(server.status()) is None for server in servers), 60, interval=0.2
        )
        waiting = next(
            server for server in servers if "cannot be compared" in str(server.status().impairments)
        )
        stores = [
            SourceStore(waiting._context.directory.folder, new.Shop, group)
            for group in waiting.node.groups()[1:]
        ]
        assert any(store.previous_class() for store in stores), "a restart would check again"

        await with_leader(waiting.node.machines.remove, "shop")
        await until(lambda: not any(server.node.extension(Deploy)._pending_checks for server in servers), 60)
        await until(lambda: all(server.node.serving for server in servers), 60)


@pytest.mark.slow
async def test_a_class_that_moves_keys_starts_neither_with_nor_without_replicas(
    shop: Edit, tmp_path: Path
) -> None:
    def keyed_by(key: str) -> ModuleType:
        rule = f"@command(shard_by=lambda call: [{key}])\n    def bill"
        return shop(Change({"@command\n    def bill": rule}))

    ports, old = reserve_ports(3), keyed_by("call.number")
    async with AsyncExitStack() as stack:
        servers = await start_all(stack, tmp_path, ports)
        await until(partial(has_level, servers[0]), 60)
        await with_leader(
            servers[0].node.extension(Shards).placer.add,
            "shop",
            "changed_shop:Shop",
            old.Shop,
            shards=2,
            replicas=1,
        )
        async with servers[0].client() as client:
            for number in range(10, 20):
                await client.call(old.Shop.bill, number, old.State.OPEN)
        await until(lambda: all(server.node.machines.class_of(1) for server in servers), 60)
        router, *_, holder = sorted(servers, key=lambda server: len(server.node.groups()))
        assert router.node.groups() == (META_GROUP,)

    keyed_by("call.number // 10")
    for server, call in ((holder, r"the recorded command Shop.bill\(1"), (router, "this call is an example")):
        with pytest.raises(CannotServe, match=f"^the state machine shop: .*{call}"):
            async with Server(options(server._context.directory.folder)):
                pass
    keyed_by("str(call.number)")
    async with Server(options(router._context.directory.folder)):
        assert len(list((router._context.directory.folder / "code-shards-1").iterdir())) == 2


async def has_migrated(server: Server) -> bool:
    """A membership is in force before it is applied, and the migration runs only then."""
    status = server.node.status()
    return status.membership.versions.command_version == 2 and status.applied >= status.membership_index


@pytest.mark.slow
async def test_a_migration_that_has_run_is_no_difference(shop: Edit, tmp_path: Path) -> None:
    """The last node of an upgrade compares what it missed when the group has the new version already."""
    data, events, old = tmp_path / "n1", [], shop()
    async with member(data, old.Shop) as server, Client([str(server.address)]) as client:
        await client.call(old.Shop.deposit, "ann", 700)
    new = shop(ALLOWED["a migration"])
    await asyncio.to_thread(check_upgrade, old.Shop, new.Shop, backup=data)
    async with member(data, new.Shop) as server:
        await until(partial(has_migrated, server), timeout=60, what="the migration has run")
    shutil.rmtree(data / "code" / SourceStore(data, new.Shop).name)
    async with Server(options(data, new.Shop), on_event=lambda text, fields: events.append((text, fields))):
        pass
    assert not [text for text, _ in events if "could not run" in text]
    assert not [text for text, _ in events if "behaves like" in text], "the class is in force"


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["missing", "cut off", "empty folder", "cannot be imported"])
async def test_without_the_old_class_only_a_harmless_change_starts(
    shop: Edit, tmp_path: Path, damage: str
) -> None:
    data = tmp_path / "n1"
    await sell(data, shop(), **UNNAMED)
    [kept] = (data / "code").iterdir()
    match damage:
        case "missing":
            (kept / "changed_shop.py").unlink()
        case "cut off":
            os.truncate(kept / "changed_shop.py", 100)
        case "empty folder":
            [each.unlink() for each in kept.iterdir()]
        case _:
            (tmp_path / "gone.txt").write_text("x")
            module = shop(Change({"from enum": f"open({str(tmp_path / 'gone.txt')!r}).close()\nfrom enum"}))
            await sell(data, module, **UNNAMED)
            (tmp_path / "gone.txt").unlink()
    assert "(Shop.sell) now has another result" in await refusal(
        data, shop(REWRITES["a renamed field"]), **UNNAMED
    )
    async with Server(options(data, shop(ALLOWED["a removed attribute"]).Shop, **UNNAMED)) as server:
        assert skipped_checks(server) == {"class_upgrade", "replay"}
        assert "was not compared with the one before" in str(server.status().impairments)


def skipped_checks(server: Server) -> set[str]:
    return {check.name for check in server.node.measures().skipped_checks}


@pytest.mark.medium
async def test_a_renamed_attribute_is_found_without_the_old_class(shop: Edit, tmp_path: Path) -> None:
    data, old = tmp_path / "n1", shop()
    async with member(data, old.Shop) as server:
        async with Client([str(server.address)]) as client:
            await client.call(old.Shop.sell, old.Item("tea", 250))
        await snapshot(server)
    next(data.glob("code/*/class.json")).unlink()
    assert "Shop.income would be lost: it holds 250" in await refusal(
        data, shop(REWRITES["a renamed attribute"])
    )
    async with Server(options(data, shop(ALLOWED["a removed attribute"]).Shop)) as server:
        assert skipped_checks(server) == {"class_upgrade"}


@pytest.mark.medium
async def test_an_unchecked_replay_shows_until_it_is_dismissed(shop: Edit, tmp_path: Path) -> None:
    data = tmp_path / "n1"
    await sell(data, shop(), **UNNAMED)
    shutil.rmtree(data / "code")
    async with (
        member(data, shop(ALLOWED["a removed attribute"]).Shop, **UNNAMED) as server,
        Operator() as operator,
    ):
        assert skipped_checks(server) == {"replay"}
        [(_, dismissed)] = await operator.dismiss_notices(str(server.address), "")
        assert (dismissed, skipped_checks(server)) == ("the check replay was skipped", set())


@pytest.mark.medium
async def test_an_unreadable_store_is_not_taken_for_an_empty_store(shop: Edit, tmp_path: Path) -> None:
    data = tmp_path / "n1"
    await sell(data, shop(), **UNNAMED)
    shutil.rmtree(data / "code")
    (data / "code").touch()
    async with member(data, shop(ALLOWED["a removed attribute"]).Shop, **UNNAMED) as server:
        assert "class_upgrade" in skipped_checks(server)


async def test_sources_that_cannot_be_stored_show(
    shop: Edit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SourceStore, "store", Mock(side_effect=PermissionError("denied")))
    async with member(tmp_path / "n1", shop().Shop) as server:
        assert skipped_checks(server) == {"class_sources"}


@pytest.mark.medium
async def test_the_data_directory_is_private(shop: Edit, tmp_path: Path) -> None:
    (data := tmp_path / "n1").mkdir()
    data.chmod(0o755)
    await sell(data, shop())
    assert len(list((data / "code").rglob("*"))) == 4
    assert not [each for each in data.rglob("*") if each.stat().st_mode & 0o077]
    for each in data.rglob("*"):
        each.chmod(0o755 if each.is_dir() else 0o644)  # as 0.6.0 has left them
    await sell(data, shop())
    assert not [each for each in (data, *data.rglob("*")) if each.stat().st_mode & 0o077]


@pytest.mark.medium
async def test_a_test_can_use_what_was_recorded(shop: Edit, tmp_path: Path) -> None:
    data, backup = tmp_path / "n1", tmp_path / "shop.backup"
    old = shop()
    async with member(data, old.Shop) as server, Client([str(server.address)]) as client:
        await client.call(old.Shop.bill, 1, old.State.OPEN)
        async with Operator() as operator:
            await back_up(
                operator, [str(server.address)], backup, clock=SystemClock(), options=BackupOptions()
            )
    new = shop(REWRITES["a reordered enum"])
    for place in (data, backup):
        with pytest.raises(CheckFailed, match=r"Shop.bills\[1\] was OPEN before the change, and is DRAFT"):
            await asyncio.to_thread(check_upgrade, old.Shop, new.Shop, backup=place)
        await asyncio.to_thread(check_upgrade, old.Shop, shop().Shop, backup=place)


@pytest.mark.medium
def test_only_some_classes_are_kept(shop: Edit, tmp_path: Path) -> None:
    for n in range(8):
        SourceStore(tmp_path, shop(Change({"limit: int = 100": f"limit: int = {n}"})).Shop).store()
    assert len(list((tmp_path / "code").iterdir())) == 5
    newest = SourceStore(tmp_path, shop().Shop).previous_class()
    assert newest is not None
    assert "limit: int = 7" in (newest / "changed_shop.py").read_text()


async def serve_two_shops(data: Path, module: ModuleType) -> None:
    """Beside a counter: `idle` and `shop`, added while it runs; the second has sold something, and has a snapshot."""
    async with member(data) as server, Client([str(server.address)]) as client, Operator() as operator:
        await until(partial(has_level, server), timeout=60, what="the feature level")
        for name in ("idle", "shop"):
            group = await server.node.machines.add(name, "changed_shop:Shop", module.Shop)
        await client.machine("shop").call(module.Shop.sell, module.Item("tea", 250))
        await client.machine("shop").call(module.Shop.bill, 1, module.State.OPEN)
        await take_snapshot(operator, str(server.address), group, stall_timeout=30)
        await back_up(
            operator,
            [str(server.address)],
            data.parent / "backup",
            clock=SystemClock(),
            options=BackupOptions(),
        )


@pytest.fixture(autouse=True)
def old_releases_may_found_clusters(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftlog.admin.bootstrap.why_too_old", lambda node, level: "")


async def has_level(server: Server) -> bool:
    status = server.node.status()
    is_settled = status.committed_membership_index == status.membership_index
    return is_settled and status.membership.versions.level >= server.options.level


@pytest.mark.slow
async def test_each_further_machine_is_compared_with_its_own_log(shop: Edit, tmp_path: Path) -> None:
    data, old = tmp_path / "n1", shop()
    await serve_two_shops(data, old)
    changed = shop(REWRITES["a reordered enum"])
    for flags in ({}, {"shop": changed.Shop}):
        with pytest.raises(CannotServe, match=r"^the state machine shop: .*bills\[1\] was OPEN") as refused:
            async with member(data, further_machines=flags):
                pass
    assert f"its sources are in {data / 'code-2'}" in str(refused.value)

    for source in (data, tmp_path / "backup"):
        check = partial(asyncio.to_thread, check_upgrade, old.Shop, changed.Shop, backup=source)
        with pytest.raises(LookupError, match=r"idle \(Shop\), shop \(Shop\): name one of them"):
            await check()
        await check(machine="idle")
        with pytest.raises(CheckFailed, match="was OPEN"):
            await check(machine="shop")

    code = str(refused.value).split("--accept-code ")[1].split()[0]
    # That approves the code. The standby names the stored value that would change, which needs its own approval.
    async with Server(options(data, accept_code=f"another,{code}")) as server:
        await until(lambda: "a stored State.OPEN would turn into State.DRAFT" in str(server.status()))
        approval = str(server.status()).split("--accept-code ")[1].split()[0]
    async with member(data, accept_code=f"another,{code},{approval}") as server:
        await server.node.machines.remove("shop")
        await until(
            lambda: asyncio.to_thread(lambda: not (data / "code-2").exists()),
            timeout=60,
            what="its sources to go",
        )
    assert len(list((data / "code-1").iterdir())) == 2


@pytest.mark.slow
async def test_further_class_that_is_too_old_or_comes_late_does_not_run(
    shop: Edit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftlog.node.group_manager._RETRY_SECONDS", 0.05)
    data, second = (
        tmp_path / "n1",
        {"class Shop(Machine, emits=[Billed]):": "class Shop(Machine, emits=[Billed]):\n    version = 2"},
    )
    await serve_two_shops(data, shop(Change(second)))
    shop()
    with pytest.raises(CannotServe, match="because of the state machine idle: the group runs version 2"):
        async with member(data):
            pass

    (tmp_path / "changed_shop.py").unlink()
    del sys.modules["changed_shop"]
    async with Server(options(data)) as server:
        assert "there is no module 'changed_shop'" in "".join(server.status().impairments)
        shop(Change(second | REWRITES["a reordered enum"].edits))

        async def is_refused() -> bool:
            return "start the node again, to have it compared" in "".join(server.status().impairments)

        await until(is_refused, timeout=60, what="the refusal")


@pytest.mark.medium
async def test_all_shards_are_compared_longest_log_first_also_after_the_time_limit(
    shop: Edit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sharded = {"@command\n    def bill": '@command(shard_by="number")\n    def bill'}
    data, old = tmp_path / "n1", shop(Change(sharded))
    async with member(data) as server, Operator() as operator:
        node = server.node
        await until(partial(has_level, server), timeout=60, what="the feature level")
        await node.extension(Shards).placer.add("shop", "changed_shop:Shop", old.Shop, shards=3)
        await until(
            lambda: all(node.serves(group) and node.is_group_serving(group) for group in (1, 2, 3)), 60
        )
        for _ in range(3):
            await submit(
                node, [Command(0, 0, 0, 1, 1, encode_call(old.Shop.bill, 1, old.State.OPEN))], 2
            ).wait()
        await back_up(
            operator, [str(server.address)], tmp_path / "b", clock=SystemClock(), options=BackupOptions()
        )
    changed = shop(Change(sharded | REWRITES["a reordered enum"].edits))
    with pytest.raises(CannotServe, match=r"^the state machine shop\.1: .*was OPEN"):
        async with member(data):
            pass
    for source in (data, tmp_path / "b"):
        check = partial(asyncio.to_thread, check_upgrade, old.Shop, changed.Shop, backup=source)
        await check(machine="shop.0")
        with pytest.raises(CheckFailed, match=r"in the shard shop\.1"):
            await check()

    compared, started, start = [], [], Worker.__enter__
    monkeypatch.setattr(Worker, "__enter__", lambda worker: started.append(worker) or start(worker))

    def note(text: str, fields: dict[str, object]) -> None:
        if text == "the changed class behaves like the previous class":
            compared.append((fields["machine"], fields["commands"]))

    shop(Change(sharded | ALLOWED["a removed attribute"].edits))
    async with Server(options(data, check_seconds=1e-9), on_event=note):
        assert compared == [("shop.1", 3), ("shop.0", 0), ("shop.2", 0)]
        assert len(started) == 2, "the shards share one pair of processes"


def test_a_replica_returns_after_its_class_has_changed(shop: Edit, tmp_path: Path) -> None:
    def placed_on(node: int, epoch: int) -> ListedGroup:
        placement = Placement.on([node], replicas=1, leader=node, epoch=epoch)
        fields = {"name": "shop", "spec": "changed_shop:Shop", "machine": "Shop", "membership": Membership()}
        return ListedGroup(id=1, slot=0, placement=placement, **fields)

    start = partial(UpgradeChecks, options(tmp_path), tmp_path, 1, None, print, SkippedChecks(print))
    shop()
    start().load(placed_on(1, epoch=1))
    changed, checks = shop(REWRITES["a reordered enum"]), start()
    fingerprint = SourceStore(tmp_path, changed.Shop).name
    assert checks.load(placed_on(2, epoch=2)) is changed.Shop
    assert not (tmp_path / "code-1" / fingerprint).exists()
    shop(REWRITES["a renamed field"])  # installed, but the node has not restarted
    assert checks.load(placed_on(1, epoch=3)) is changed.Shop
    assert (tmp_path / "code-1" / fingerprint).exists()
    checks.remove_ended(GroupList(changes=4, groups=(placed_on(2, epoch=4),), next_id=2))
    assert not (tmp_path / "code-1").exists()
