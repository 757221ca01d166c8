"""Archives of real clusters: the steps of the manual, a class that changes, linked machines, and faults."""

import asyncio
import importlib
import json
import os
import shlex
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

import pytest

from bench.campaigns import archive_faults
from jepsen_like.real.raft_cluster import raft_cluster
from raftlog import Archive, BlockingClient, LocalCluster
from raftlog.cli.exit_codes import Exit
from raftlog.recovery.archive.moments import Moment, moment_of
from raftlog.recovery.archive.reading.consistent_cut import ConsistentCut
from raftlog.recovery.archive.reading.history import MachineHistory
from statemachines.sql import Sql, Statement
from statemachines.topics import Topics
from statemachines.topics.link_state import FillLink, TableLink
from statemachines.topics.messages import Part
from tests.docs.pages import blocks
from tests.raftlog.recovery.archive.archiver_process import archiver
from tests.support.polling import wait_until
from tests.support.processes import TIMEOUT, initialise_cluster, raftlog, run_program, running_node, succeed

pytestmark = [pytest.mark.real, pytest.mark.slow]

SHOP = """
from datetime import timedelta
from raftlog import Context, Machine, command, query

class Shop(Machine):
    stock: int = 0

    @command
    def add(self, item: str, count: int) -> int:
        self.stock += count
        return self.stock

    @command
    def add_later(self, context: Context, count: int) -> None:
        context.call_after(timedelta(milliseconds=1), Shop.add, "late", count)

    @query
    def left(self) -> int:
        return self.stock
"""


def typed_in_the_manual(anchor: str) -> list[list[str]]:
    """The `raftlog` commands of a section."""
    section = "".join(blocks(f"archive#{anchor}", "sh"))
    lines = section.replace("\\\n", "").splitlines()
    return [shlex.split(line, comments=True)[1:] for line in lines if line.startswith("raftlog ")]


def ask_restored(directory: Path, sql: str) -> list:
    async def ask() -> list:
        async with LocalCluster(directory) as cluster:
            with BlockingClient(cluster.addresses, deadline=TIMEOUT) as client:
                client.call(Sql.execute, [Statement("insert into orders (price) values (1)")])
                return client.call(Sql.select, [Statement(sql)])[0].rows

    return asyncio.run(ask())


@pytest.mark.parametrize("rows", [2000, pytest.param(1_000_000, marks=pytest.mark.accept)])
def test_an_update_without_where_is_found_and_undone_as_the_manual_says(tmp_path, rows) -> None:
    place = tmp_path / "archive"
    with (
        raft_cluster(tmp_path / "nodes", machine="sql") as cluster,
        cluster.client(deadline=TIMEOUT) as client,
    ):

        def run(sql: str) -> None:
            client.call(Sql.execute, [Statement(sql)])

        run("create table orders (id integer primary key, item text, price integer)")
        for _ in range(10):
            run(
                f"with n(i) as (select 1 union all select i + 1 from n limit {rows // 10}) "
                "insert into orders (item, price) select 'tea', 5 from n"
            )
        with archiver(tmp_path / "log", *cluster.addresses, "--to", place):
            for number in range(1, 201):
                run(
                    "update orders set price = 0"
                    if number == 80
                    else f"update orders set price = price + 1 where id = {number}"
                )
            # The archiver writes in intervals, and `find` searches only what the archive has.
            wait_until(
                lambda: "id = 200" in succeed("history", "list", "--in", place, "--grep", "id = 200"),
                interval=0.2,
            )
            found = ""
            for words in typed_in_the_manual("undo-one-command")[:-1]:
                given = {
                    "/backups/shop": place,
                    "10.0.0.1:7001": cluster.addresses[0],
                    "sql:1234.0": found,
                    "restored": tmp_path / "restored",
                }
                said = succeed(*(given.get(each, each) for each in words))
                if "find" in words:
                    assert "update orders set price = 0" in said
                    found = said.split()[2]
    assert "the state differs in orders" in said
    assert ask_restored(tmp_path / "restored", "select sum(price) from orders") == [[5 * rows + 199 + 1]]


def test_each_stretch_names_its_code_and_runs_with_it(tmp_path, monkeypatch) -> None:
    source, place = tmp_path / "old_shop.py", tmp_path / "archive"
    source.write_text(SHOP)
    monkeypatch.syspath_prepend(tmp_path)

    def run(*words: str, typed: str = "") -> subprocess.CompletedProcess:
        command = [sys.executable, "-m", "raftlog", *words]
        environment = {**os.environ, "RAFTLOG_ARCHIVE": str(place), "PYTHONDONTWRITEBYTECODE": "1"}
        return run_program(command, cwd=tmp_path, env=environment, input=typed)

    def start_node():
        environment = {"PYTHONPATH": str(tmp_path), "PYTHONDONTWRITEBYTECODE": "1"}
        return running_node(tmp_path / "n1", "--machine", "old_shop:Shop", *listen, environ=environment)

    shop, listen = importlib.import_module("old_shop").Shop, []
    with start_node() as node:
        initialise_cluster(node)
        address = str(node.event("listening")["address"])
        listen += ["--listen", address]
        with archiver(tmp_path / "log", address, "--to", place), BlockingClient([address]) as client:
            client.call(shop.add, "\x1b]0;owned\x07\n", 3)
            client.call(shop.add_later, 4)
            wait_until(
                lambda: "timer" in succeed("history", "list", "--in", place, "--no-answers"), interval=0.2
            )
    source.write_text(SHOP + "# a remark\n")
    with start_node() as node:
        node.event("serving")
        assert f"archive {place}: " in succeed("status", address), "a restart does not forget it"
        assert "its class has changed" in raftlog("archive", address, "--to", place, "--once").err
        succeed("archive", "end", address, "--to", place)
        assert "archive" not in succeed("status", address).replace(str(tmp_path), "")
    [machine] = json.loads(run("archive", "show", "--json").stdout)["machines"]
    assert len({each["code"] for each in machine["code"] if each["has_sources"]}) == 2
    listed = run("history", "list").stdout.splitlines()
    assert [each.partition("session ")[2].rpartition("  ")[2] for each in listed[:1]] == [
        "add(item='\\x1b]0;owned\\x07\\n', count=3) -> 3"
    ]
    first, timer = listed[0].split()[2], listed[2].split()[2]
    assert "(Pdb) 'late'" in run("history", "debug", timer, typed="p item\nq\n").stdout

    source.write_text(SHOP.replace("+= count", "+= count + (count == 4)"))
    changed = run("history", "replay", "--from", f"before {first}")
    assert (
        changed.returncode,
        f"{timer}  add (timer)" in changed.stdout,
        "differs in stock" in changed.stdout,
    ) == (Exit.FAILED, True, True)
    assert "--archived-code" in run("at", f"after {timer}", "call", "left").stderr
    source.unlink()
    assert "--archived-code" in run("at", "latest", "call", "left").stderr
    assert run("at", f"after {timer}", "--archived-code", "python", "state.stock").stdout == "7\n"


def test_no_table_is_restored_ahead_of_its_topic_whatever_the_clocks_say(tmp_path, monkeypatch) -> None:
    place, count = tmp_path / "archive", Statement("select count(*) from orders")
    with (
        raft_cluster(tmp_path / "nodes", machine=("sql", "topics", "copy=sql"), nodes=1) as cluster,
        cluster.client() as client,
    ):
        with archiver(tmp_path / "log", *cluster.addresses, "--to", place):
            client.call(Sql.execute, [Statement("create table orders (id integer primary key)")])
            client.call(Topics.add_link, TableLink(name="out", topic="orders", machine="sql", table="orders"))
            client.call(
                Topics.add_link,
                FillLink(
                    name="in", topic="orders", machine="copy", table="orders", refused="no", create=True
                ),
            )
            for number in range(1, 61):
                client.call(Sql.execute, [Statement("insert into orders default values")])
                wait_until(
                    lambda number=number: (
                        number % 10 or client.call(Topics.links)[1].status.delivered >= number - 9
                    ),
                    interval=0.2,
                )
                time.sleep(0.05)
            time.sleep(1.5)
        succeed("archive", *cluster.addresses, "--to", place, "--once")
    archive, locate = Archive(place), MachineHistory.locate
    middle = list(archive.commands(machine="sql", text="default values", answers=False))[35]
    filled = list(archive.commands(machine="copy", method="fill_sink", answers=False))

    def rows(moment: str, **ahead: int) -> list[int]:
        def skewed(self: MachineHistory, moment: Moment):
            return locate(
                self, moment if moment.time is None else Moment(moment.time + 1000 * ahead.get(self.name, 0))
            )

        monkeypatch.setattr(MachineHistory, "locate", skewed)
        cut = ConsistentCut(archive.history, moment_of(moment), archive.open)
        with closing(cut):
            cut.open()
            table, topics, copy = (cut.pasts[each] for each in range(3))
            [read] = topics.call(Topics.read, [Part("orders", 0, 0, 0)], 0)
            return [
                table.call(Sql.select, [count])[0].rows[0][0],
                read.end,
                copy.call(Sql.select, [count])[0].rows[0][0],
            ]

    for found in (
        rows(middle.time, topics=500, copy=1000),
        rows(f"before {middle.id}", topics=500, copy=1000),
        rows(f"after {filled[len(filled) // 2].id}", sql=-500, topics=-300),
    ):
        assert found == sorted(found, reverse=True)


@pytest.mark.accept
def test_a_cluster_that_is_lost_under_faults_is_restored_to_any_moment(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(archive_faults, "MAX_LAG_SECONDS", TIMEOUT)  # this machine may be busy
    with raft_cluster(tmp_path, machine=archive_faults.MACHINES) as cluster:
        archive_faults.archive_and_restore(cluster, 10, 1, lambda text: None)
