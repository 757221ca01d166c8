"""What operators do with the directories of stopped nodes that have several machines: skip, salvage, restore."""

import asyncio
import json
import shutil
import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from raftlog import Client
from raftlog.admin import Operator
from raftlog.admin.snapshots import take_snapshot
from raftlog.storage import LocalDisk
from raftlog.storage.directory.group_list import load_group_list, save_group_list
from statemachines.counter import Counter
from statemachines.sql import Sql
from tests.integration.groups.machines import Notes, Purse
from tests.support import ROOT
from tests.support.processes import raftlog
from tests.support.servers import member, restored_member

pytestmark = [pytest.mark.real, pytest.mark.slow]

run = partial(asyncio.to_thread, raftlog)
FIRST = "--machine", "statemachines.counter:Counter"


async def note(directory: Path, *lines: str) -> list[str]:
    async with member(directory) as server, Client([server.advertised]) as client:
        for line in lines:
            await client.call(Notes.note, line)
        for group in server.node.groups():  # as after a crash, the notes are in no snapshot
            server.node.replica(group).state.snapshot_before_stop = AsyncMock()
        return await client.call(Notes.all)


async def stopped_node(tmp_path: Path) -> Path:
    """A stopped node with a counter at 20 and its snapshot, two notes, and a machine that was removed."""
    further = {"gone": Purse, "notes": Notes}
    async with member(tmp_path / "n1", further_machines=further) as server, Operator() as operator:
        async with Client([server.advertised]) as client:
            for _ in range(20):
                await client.call(Counter.add, 1)
            await client.call(Purse.add, "", 1)
        await server.node.machines.remove("gone")
        await take_snapshot(operator, server.advertised, 0, stall_timeout=60)
    await note(tmp_path / "n1", "one", "two")
    return tmp_path / "n1"


async def test_command_is_skipped_in_the_named_machine_alone(tmp_path: Path) -> None:
    node = await stopped_node(tmp_path)
    rows = map(json.loads, (await run("log", "dump", node, "--json", "--payloads")).out.splitlines())
    entry = next(row["id"] for row in rows if "two" in str(row.get("bodies")))
    place = f"{entry.partition('@')[0]}.0"
    unnamed = await run("skip", node, place)
    assert (unnamed.code, "name one of counter (group 0), notes (group 2)" in unnamed.err) == (2, True)
    assert "is behind the snapshot" in (await run("skip", node, place, "--machine", "counter")).error
    assert f"notes  {place}  note" in (await run("skip", node, place, "--machine", "notes")).out
    assert await note(node) == ["one"]
    assert (await run("salvage", node, "--to", tmp_path / "b", *FIRST)).code == 0
    async with restored_member(tmp_path / "b", tmp_path / "new", Counter):
        pass
    assert await note(tmp_path / "new") == ["one"]
    assert (await run("skip", node, place, "--machine", "notes", "--undo")).out.startswith("no command")
    assert await note(node) == ["one", "two"]


async def test_each_machine_is_salvaged_from_the_survivor_that_has_most_of_it(tmp_path: Path) -> None:
    node = await stopped_node(tmp_path)
    other, file = shutil.copytree(node, tmp_path / "n2"), tmp_path / "b"
    await note(other, "three")
    disk = LocalDisk(node)
    listed = await load_group_list(disk)
    unborn = replace(listed.groups[0], id=3, name="unborn", spec="moved:Notes", slot=3, by_name_only=True)
    await save_group_list(disk, replace(listed, changes=9, groups=(*listed.groups, unborn), next_id=4))
    await disk.close()

    salvage = "salvage", node, "--with", other, "--to", file, *FIRST
    assert "--machine unborn=module:Class names its class" in (await run(*salvage)).err
    salvage += "--machine", "unborn=tests.integration.groups.machines:Notes"
    assert "give up the data with --accept-loss unborn" in (await run(*salvage)).err
    done = await run(*salvage, "--accept-loss", "unborn")
    assert f"{other} has most of group 2 (notes)" in done.out, done
    assert "group 3 (unborn): last entry 0 of term 0, of unknown time\n  NO ENTRIES" in done.out
    groups = json.loads((await run("backup", "verify", file, "--json")).out)["groups"]
    assert [each["name"] for each in groups] == ["counter", "notes", "unborn"]

    restored = await run("restore", file, "--data-dir", tmp_path / "new")
    assert (
        "able to import them: notes=tests.integration.groups.machines:Notes, unborn=moved:Notes"
        in restored.out
    )
    async with (
        member(tmp_path / "new", cluster=8, further_machines={"unborn": Notes}) as server,
        Client([server.advertised]) as client,
    ):
        assert await client.call(Counter.read) == 20
        assert await client.call(Notes.all) == ["one", "two", "three"]
        assert await client.machine("unborn").call(Notes.note, "first") == 1


async def test_database_is_exported_by_the_name_of_its_machine(tmp_path: Path) -> None:
    async with member(tmp_path / "n1", further_machines={"sql": Sql, "archive": Sql}) as server:
        for name in ("sql", "archive"):
            made = await run(
                "sql", f"create table of_{name}(x)", "--node", server.advertised, "--machine", name
            )
            assert made.code == 0, made
        taken = await run("backup", server.advertised, "--to", tmp_path / "b")
    assert "group 2 (archive) at " in taken.out
    export = partial(run, "backup", "export", tmp_path / "b", tmp_path / "db")
    assert "has several databases: name one of sql, archive with --machine" in (await export()).error
    assert "has no SQLite database in counter" in (await export("--machine", "counter")).error
    assert "has no state machine 'x'; it has: counter, sql, archive" in (await export("--machine", "x")).error
    assert (await export("--machine", "archive")).code == 0
    with closing(sqlite3.connect(tmp_path / "db")) as database:
        assert database.execute("select name from sqlite_master where name like 'of%'").fetchall() == [
            ("of_archive",)
        ]


async def test_groups_that_no_list_names_run_with_the_first_class(tmp_path: Path) -> None:
    shutil.copytree(ROOT / "tests/raftlog/storage/fixtures/restored-1", tmp_path / "n1")
    async with member(tmp_path / "n1") as server:
        assert [server.node.machines.class_of(group) for group in (0, 7)] == [Counter, Counter]
