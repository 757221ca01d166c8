"""`raftlog check-release` gives the verdict of the nodes, from another environment and with all obstacles at once."""

import json
import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from raftlog.client.cluster_file import reserve_ports
from tests.support.polling import wait_until
from tests.support.processes import CommandResult, raftlog, run_program, running_node, succeed

pytestmark = pytest.mark.real

SHOP = """
from dataclasses import dataclass
from datetime import timedelta

from raftlog import Context, Event, Machine, Table, command, handler, query


@dataclass
class Item:
    price: int = 0


class Sold(Event):
    user: str


class Shop(Machine, emits=[Sold]):
    items: Table[str, Item]
    names: dict[str, str]
    visits: dict[str, int]
    notes: dict[str, str]

    def __init__(self) -> None:
        self.names, self.visits = {}, {}
        self.notes = {}

    @command(shard_by="user")
    def sell(self, context: Context, user: str, item: Item, note: str = "") -> int:
        self.items[user], self.names[user], self.visits[user] = item, "Ada", 1
        self.notes[user] = note
        context.call_after(timedelta(days=1), self.remind, user)
        context.emit(Sold(user))
        return 1

    @command(shard_by="user")
    def remind(self, user: str) -> None: ...

    @query(shard_by="user")
    def item(self, user: str) -> Item:
        return self.items.get(user) or Item()


@handler(Shop)
async def ship(event: Sold) -> None: ...
"""
MIGRATION = """
OldShop = Shop


class Shop(OldShop, predecessor=OldShop):
    version = 2

    def migrate(self, old: OldShop) -> None:
        print("migrating")
        assert "ada" not in old.names, "ada is special"
"""


class Cluster:
    """One node with `Shop`, `Shop` in two shards, and a key-value store."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.address = f"127.0.0.1:{reserve_ports(1)[0]}"
        (directory / "tmp").mkdir()

    def install(self, source: str) -> Path:
        (folder := Path(tempfile.mkdtemp(dir=self.directory)) / "checked_shop.py").write_text(source)
        return folder.parent

    @contextmanager
    def running(self, source: str, accepted: str = "") -> Iterator[None]:
        flags = [f"--machine={each}" for each in ("checked_shop:Shop", "carts=checked_shop:Shop", "kv")]
        flags += ["--shards=carts=2", "--replicas=carts=1", f"--accept-code={accepted}"]
        flags += [f"--listen={self.address}", f"--initial-cluster={self.address}"]
        with running_node(
            self.directory / "n1", *flags, environ={"PYTHONPATH": str(self.install(source))}
        ) as node:
            wait_until(lambda: self.call("carts", "item", "ada").code == 0, 300, interval=0.5)
            yield
            node.process.terminate()
            assert node.end() == 0

    def call(self, machine: str, *words: str) -> CommandResult:
        return raftlog("call", *words, f"--machine={machine}", f"--node={self.address}", "--timeout=120")

    def fill(self) -> None:
        for machine, user in product(("shop", "carts"), ("ada", "bob", "eve", "joe")):
            assert (done := self.call(machine, "sell", user, '{"price": 250}', "gift")).code == 0, done.err

    def check(self, source: str, accepted: str = "results") -> dict[str, Any]:
        """Run the command where only this source is installed."""
        words = "check-release", self.address, "--json", f"--accept-code={accepted}"
        variables = os.environ | {"TMPDIR": str(self.directory / "tmp")}
        done = run_program(
            [sys.executable, "-m", "raftlog", *words], 600, cwd=self.install(source), env=variables
        )
        report = json.loads(done.stdout)
        assert (report.get("exit", 0), report.get("passed")) == (done.returncode, not done.returncode), (
            done.stderr
        )
        assert not any((self.directory / "tmp").iterdir())
        return report


def found(report: dict[str, Any], machine: str, kind: str) -> list[str]:
    [findings] = (each["findings"] for each in report["machines"] if each["name"] == machine)
    return [each["text"] for each in findings if each["kind"] == kind]


def edited(*pairs: tuple[str, str]) -> str:
    source = SHOP
    for old, new in pairs:
        assert old in source
        source = source.replace(old, new)
    return source


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster that no test changes."""
    with (cluster := Cluster(tmp_path_factory.mktemp("cluster"))).running(SHOP):
        cluster.fill()
        yield cluster


RENAMED = edited(("price", "cost"), ("def remind", "def nudge"), ("self.remind", "self.nudge"))


@pytest.mark.slow
def test_all_obstacles_are_listed_at_once(cluster: Cluster) -> None:
    source = RENAMED.replace("names: dict[str, str]", "names: dict[str, int]")
    source = source.replace("visits: dict[str, int]", "visits: dict[str, str]").replace("ship", "send")
    source = source.replace("    notes: dict[str, str]\n", "").replace("self.notes", "notes")
    report = cluster.check(source)
    assert report["exit"] == 1
    for machine in ("shop", "carts"):
        places = {
            text.partition(" could not")[0].partition(" would")[0]
            for text in found(report, machine, "obstacle")
        }
        assert places == {"Shop.names", "Shop.visits", "Shop.items[...].price", "a pending timer of remind"}
        assert found(report, machine, "dropped") == ["Shop.notes"]
        assert [text.split()[4] for text in found(report, machine, "clients")] == ["sell", "remind", "item"]
        assert "the handler ship is gone" in found(report, machine, "note")[0]
    assert "ready-made" in found(report, "kv", "note")[0]


@pytest.mark.accept
def test_the_migration_runs_on_the_real_state_of_each_shard(cluster: Cluster) -> None:
    report = cluster.check(SHOP + MIGRATION)
    [failure, success] = next(each["findings"] for each in report["machines"] if each["name"] == "carts")
    assert "would fail: AssertionError: ada is special" in failure["text"]
    assert "succeeds" in success["text"]
    assert sorted(failure["groups"] + success["groups"]) == ["carts.0", "carts.1"]


@pytest.mark.accept
def test_the_printed_approval_passes_the_check_and_the_nodes(tmp_path: Path) -> None:
    with (cluster := Cluster(tmp_path)).running(SHOP):
        cluster.fill()
        approval = cluster.check(RENAMED, "")["accept_code"]
        report = cluster.check(RENAMED, approval)
        assert (report["passed"], len(found(report, "shop", "dropped"))) == (True, 2)
        assert not cluster.check(RENAMED.replace("return 1", "return 2"), approval)["passed"]
    with cluster.running(RENAMED, approval):
        for machine in ("shop", "carts"):
            assert json.loads(cluster.call(machine, "item", "bob").out) == {"cost": 0}


@pytest.mark.accept
def test_changed_results_need_their_approval(cluster: Cluster) -> None:
    source = edited(("return 1", "return 2"), (', note: str = ""', ""), ("= note", '= "gift"'))
    assert "Shop.sell(" in found(cluster.check(source, ""), "shop", "obstacle")[0]
    report = cluster.check(source)
    assert (report["passed"], found(report, "shop", "clients")) == (
        True,
        ["sell ignores the `note` that old clients send"],
    )


@pytest.mark.accept
@pytest.mark.parametrize(
    "machine, change, text",
    [
        ("carts", ('shard_by="user")\n    def sell', 'shard_by="note")\n    def sell'), "is now sharded by"),
        ("carts", ("remind(self, user: str", "remind(self, user: bytes | int"), "pending timer"),
        ("shop", ("        return 1", "        self.count = 1\n        return 1"), "count"),
        (
            "shop",
            ("class Shop(Machine, emits=[Sold]):", "class Shop(Machine, emits=[Sold]):\n    name = 'Mart'"),
            "only renamed",
        ),
        ("shop", ("from datetime", "from no_such_library"), "not installed"),
    ],
)
def test_other_obstacles(cluster: Cluster, machine: str, change: tuple[str, str], text: str) -> None:
    assert text in " ".join(found(cluster.check(edited(change)), machine, "obstacle"))


@pytest.mark.accept
def test_a_check_that_cannot_run_is_no_pass(tmp_path: Path) -> None:
    with (cluster := Cluster(tmp_path)).running(SHOP):
        for index in tmp_path.glob("n1/code*/*/class.json"):
            index.unlink()
        report = cluster.check(edited(("return 1", "return 2")), "")
    assert (report["exit"], found(report, "shop", "obstacle")) == (3, [])
    assert "no node has the sources" in found(report, "shop", "unchecked")[0]


LIBRARY = """
from typing import Annotated

from raftlog import ByKey, Machine, SqlMachine, command, query


class Shop(Machine):
    seen: Annotated[dict[str, int], ByKey]

    def __init__(self) -> None:
        self.seen = {}

    @command(shard_by=lambda call: call.user.lower())
    def see(self, user: str) -> None:
        self.seen[user.lower()] = 1

    @query(shard_by="user")
    def item(self, user: str) -> None: ...


class Loans(SqlMachine):
    migrations = ("create table loans (book integer)",)

    @command
    def lend(self, book: int) -> None:
        self.db.execute("insert into loans values (?)", (book,))
"""


@pytest.mark.accept
def test_sql_migrations_and_the_keys_of_a_split_state_machine_are_checked(tmp_path: Path) -> None:
    with (cluster := Cluster(tmp_path)).running(LIBRARY):
        succeed("machine", "add", "loans=checked_shop:Loans", "--node", cluster.address)
        succeed("machine", "split", "shop", "--shards=2", "--replicas=1", "--yes", "--node", cluster.address)
        for words in (("loans", "lend", "1"), ("loans", "lend", "1"), ("shop", "see", "Ada")):
            assert cluster.call(*words).code == 0
        indexed = LIBRARY.replace('integer)",', 'integer)", "create index books on loans (book)"')
        assert cluster.check(indexed, "")["passed"]
        report = cluster.check(
            indexed.replace("create index", "create unique index").replace("lower", "upper")
        )
    assert "UNIQUE constraint failed" in found(report, "loans", "obstacle")[0]
    assert "now has the key 'ADA'" in found(report, "shop", "obstacle")[0]


def test_without_a_cluster_the_exit_code_says_so() -> None:
    assert raftlog("check-release", f"127.0.0.1:{reserve_ports(1)[0]}").code == 4


UNIQUE = edited(
    ("Event, Machine", "Event, Index, Machine"),
    ("    names:", '    by_price = Index[int, str, Item]("items", "price", unique=True)\n    names:'),
)


@pytest.mark.slow
def test_duplicates_in_a_snapshot_are_no_obstacle_once_they_are_corrected(tmp_path: Path) -> None:
    with (cluster := Cluster(tmp_path)).running(SHOP):
        for user, price in (("ada", 1), ("bob", 1), ("bob", 2)):
            assert cluster.call("shop", "sell", user, f'{{"price": {price}}}').code == 0
            if (user, price) == ("bob", 1):
                succeed("snapshot", f"--node={cluster.address}")
        report = cluster.check(UNIQUE, accepted="")
    assert found(report, "shop", "obstacle") == found(report, "shop", "unchecked") == []


@pytest.mark.slow
def test_a_unique_index_is_rejected_for_duplicates_and_in_shards(cluster: Cluster) -> None:
    report = cluster.check(UNIQUE)
    assert "the keys 'ada', 'bob', 'eve' and 'joe'" in found(report, "shop", "obstacle")[0]
    assert any("cannot see the rows of other shards" in each for each in found(report, "carts", "obstacle"))
