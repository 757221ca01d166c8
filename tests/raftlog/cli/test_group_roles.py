"""Every command that takes a state machine's name, against every role of a group."""

import asyncio
import io
import json
import re
import shlex
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path

import click
import pytest

from raftlog.cli.app import app, run
from raftlog.cli.exit_codes import Exit
from raftlog.client.cluster_file import FORMAT, ClusterFile, NodeEntry
from raftlog.core.settings import Settings
from raftlog.machine.shard_key import shard_of_key
from raftlog.shards.extension import Shards
from raftlog.shards.splitting.driver import SplitDriver
from statemachines.kv import KeyValue
from statemachines.topics import Topics
from tests.support.polling import until
from tests.support.servers import HERE, member_of_all

NAMES = {
    "first": "kv",  # before its split
    "plain": "sql",
    "placed": "locks",
    "attach": "topics.1",
    "home": "topics",
    "shard": "done.0",  # `done` was split from 2 into 4 shards
    "parent": "done~2.0",
    "whole": "done",
    "sealed": "half.0",  # `half` is being split from 2 into 4 shards, and only this parent has children
    "child": "half~4.0",
    "future": "half~4.1",
    "midway": "half",
    "group0": "kv~1",
    "split": "kv",  # the first state machine, split into 2 shards
}
KEYS = [next(key for n in count() if shard_of_key(key := f"k{n}", 4) == shard) for shard in range(4)]
"""Each store has one key with a timer in each quarter of the keys. All named shards have the first key."""

EXPECTED = """
command             first  plain  placed attach home   shard  parent whole  sealed child  future midway group0 split
kv count            4      class  class  class  class  1      2      4      2      1      early  4      part   4
kv range            4      class  class  class  class  1      2      4      2      1      early  4      part   4
kv export           4      class  class  class  class  1      2      4      2      1      early  4      part   4
timers list         4      0      0      0      0      1      2      4      2      1      early  4      4      4
timers resume       ok     ok     ok     ok     ok     ok     ok     ok     ok     ok     early  ok     ok     ok
call                ok     ok     ok     ok     ok     ok     ok     ok     ok     ok     early  ok     ok     ok
tables              class  class  class  class  class  class  class  class  class  class  early  class  class  class
export              class  class  class  class  class  class  class  class  class  class  early  class  class  class
kv get              ok     class  class  class  class  ok     ok     ok     ok     ok     early  ok     part   ok
kv ttl              ok     class  class  class  class  ok     ok     ok     ok     ok     early  ok     part   ok
kv history          ok     class  class  class  class  ok     ok     ok     ok     ok     early  ok     part   ok
kv diff             ok     class  class  class  class  ok     ok     ok     ok     ok     early  ok     part   ok
kv rollback         ok     class  class  class  class  ok     ok     ok     ok     ok     early  ok     part   ok
kv watch            ok     class  class  class  class  ok     ok     ok     ok     ok     early  ok     part   ok
kv put              ok     class  class  class  class  ok     ok     ok     ok     ok     early  ok     part   ok
kv cas              ok     class  class  class  class  ok     ok     ok     ok     ok     early  ok     part   ok
kv incr             ok     class  class  class  class  ok     ok     ok     ok     ok     early  ok     part   ok
kv txn              ok     class  class  class  class  ok     ok     ok     ok     ok     early  ok     part   ok
kv import           ok     class  class  class  class  ok     ok     ok     ok     ok     early  ok     part   ok
kv delete           ok     class  class  class  class  ok     ok     ok     ok     ok     early  ok     part   ok
kv erase            ok     class  class  class  class  ok     ok     ok     ok     ok     early  ok     part   ok
kv quota            1      class  class  class  class  1      2      4      2      1      early  3      part   2
kv retention        ok     class  class  class  class  ok     ok     ok     ok     ok     early  ok     part   ok
kv lease grant      ok     class  class  class  class  lease  lease  lease  lease  lease  early  lease  part   lease
kv lease renew      ok     class  class  class  class  lease  lease  lease  lease  lease  early  lease  part   lease
kv lease revoke     ok     class  class  class  class  lease  lease  lease  lease  lease  early  lease  part   lease
sql                 class  ok     class  class  class  class  class  class  class  class  early  class  part   class
lock                class  class  ok     class  class  class  class  class  class  class  early  class  part   class
topics list         class  class  class  class  ok     class  class  class  class  class  early  class  part   class
topics links        class  class  class  class  ok     class  class  class  class  class  early  class  part   class
topics transactions class  class  class  class  ok     class  class  class  class  class  early  class  part   class
topics spread       class  class  class  class  ok     class  class  class  class  class  early  class  part   class
topics follow       1      class  1      absent class  1      absent 4      1      absent absent 2      absent 2
topics fill         class  ok     class  absent class  class  absent which  class  absent absent which  absent which
topics unlink       class  class  class  class  ok     class  class  class  class  class  early  class  part   class
handlers list       ok     ok     ok     ok     ok     ok     ok     ok     ok     ok     early  ok     ok     ok
handlers resume     ok     ok     ok     ok     ok     ok     ok     ok     ok     ok     early  ok     ok     ok
handlers skip       found  found  found  found  found  found  found  found  found  found  early  found  found  found
handlers remove     found  found  found  found  found  found  found  found  found  found  early  found  found  found
snapshot            1      1      1      1      2      1      1      4      1      1      early  3      1      2
compare             1      1      1      1      2      1      1      4      1      1      early  3      1      2
transfer            1      1      1      1      2      1      1      4      1      1      early  3      1      2
accept              ok     ok     ok     ok     ok     ok     ok     ok     ok     ok     early  ok     ok     ok
dismiss             ok     ok     ok     ok     ok     ok     ok     ok     ok     ok     early  ok     ok     ok
kill                found  found  found  found  found  found  found  which  found  found  early  which  found  which
placement explain   fixed  fixed  1      1      1      1      1      4      1      1      early  3      fixed  2
placement locate    fixed  fixed  ok     home   home   ok     ok     ok     ok     ok     early  ok     ok     ok
placement move      fixed  fixed  found  found  which  found  found  which  found  found  early  which  fixed  which
placement cancel    fixed  fixed  found  found  found  found  found  found  found  found  early  found  fixed  found
placement unpin     fixed  fixed  ok     ok     ok     ok     ok     ok     ok     ok     early  ok     fixed  ok
placement replicas  first  ok     ok     part   ok     part   part   ok     part   part   part   ok     part   ok
archive follow      first  found  found  part   found  part   part   found  part   part   part   found  part   first
machine add         taken  taken  taken  part   taken  part   part   taken  part   part   part   taken  part   taken
machine split       ok     class  class  part   home   part   part   ok     part   part   part   busy   part   ok
machine remove      first  ok     ok     part   ok     part   part   ok     part   part   part   busy   part   first
at                  4      class  class  class  class  1      late   4      2      1      absent 4      late   4
history list        4      0      0      0      0      2      2      4      2      2      absent 4      5      5
history find        ok     class  class  class  class  ok     late   ok     ok     ok     absent ok     late   ok
history replay      ok     ok     ok     ok     ok     ok     ok     ok     ok     ok     absent ok     ok     ok
archive forget      ok     ok     ok     ok     ok     part   part   ok     part   part   absent ok     part   ok
backup export       class  ok     class  class  class  class  class  class  class  class  absent class  class  class
restore             ok     class  class  part   home   part   part   ok     part   part   part   busy   part   ok
skip                found  found  found  found  found  found  found  which  found  found  early  which  found  which
salvage             ok     ok     ok     ok     ok     ok     ok     ok     ok     ok     ok     ok     ok     ok
"""
"""`ok` and numbers are successes, which `COUNTS` explains. The other words are in `REJECTIONS`.

A shard's history includes that of its parent. The history of `kv` has a fifth key from the earlier `kv import`.
"""

ONLINE = {
    "kv count": "k --machine {name}",
    "kv range": "k --machine {name}",
    "kv export": "k --output {out} --machine {name}",
    "timers list": "--machine {name}",
    "timers resume": "--machine {name}",
    "call": "--machine {name}",
    "tables": "--machine {name}",
    "export": "--to {out} --machine {name}",
    "kv get": "{key} --machine {name}",
    "kv ttl": "{key} --machine {name}",
    "kv history": "{key} --machine {name}",
    "kv diff": "k --from {time} --machine {name}",
    "kv rollback": "--prefix k --to {time} --dry-run --machine {name}",
    "kv watch": "k --machine {name}",
    "kv put": "{{{key}}} 1 --machine {name}",
    "kv cas": "{{{key}}} --if-value 1 --set 1 --machine {name}",
    "kv incr": "{{{key}}} --machine {name}",
    "kv txn": "--then 'get {key}' --machine {name}",
    "kv import": "{files}/keys.jsonl --machine {name}",
    "kv delete": "--prefix none --yes --machine {name}",
    "kv erase": "{{{key}}} --machine {name}",
    "kv quota": "1GiB --machine {name}",
    "kv retention": "on --machine {name}",
    "kv lease grant": "1h --machine {name}",
    "kv lease renew": "{lease} --machine {name}",
    "kv lease revoke": "{lease} --machine {name}",
    "sql": "'select 1' --machine {name}",
    "lock": "--show door --machine {name}",
    "topics list": "--machine {name}",
    "topics links": "--machine {name}",
    "topics transactions": "--machine {name}",
    "topics spread": "--shards 1 --replicas 1 --machine {name}",
    "topics follow": "{name} --name {role} --topic {role}",
    "topics fill": "{name} --table t --topic first",
    "topics unlink": "first --machine {name}",
    "handlers list": "--machine {name}",
    "handlers resume": "--machine {name}",
    "handlers skip": "none --machine {name}",
    "handlers remove": "none --machine {name}",
    "snapshot": "--machine {name}",
    "compare": "--machine {name}",
    "transfer": "n1 --machine {name}",
    "accept": "--machine {name}",
    "dismiss": "--machine {name}",
    "kill": "none --machine {name}",
    "placement explain": "{name}",
    "placement locate": "{key} --machine {name}",
    "placement move": "{name} n1 n1 --dry-run",
    "placement cancel": "{name} --dry-run",
    "placement unpin": "{name} --dry-run",
    "placement replicas": "{name} 1 --dry-run",
    "archive follow": "--to {out} --once --leave-out {name} --leave-out zero",
    "machine add": "{name}=queue",
    "machine split": "{name} --shards 8 --replicas 1 --dry-run",
    "machine remove": "{name} --yes",
}
"""The arguments of the commands that need the cluster, in the order in which they run."""
OFFLINE = {
    "at": "latest --in {files}/archive --machine {name} kv count k",
    "history list": "--in {files}/archive --method put_with_ttl --no-answers --machine {name}",
    "history find": "--in {files}/archive --machine {name} kv get {key}",
    "history replay": "--in {files}/archive --from latest --machine {name}",
    "archive forget": "{files}/archive --until latest --dry-run --machine {name}",
    "backup export": "{files}/backup {out} --machine {name}",
    "restore": "{files}/backup --data-dir {out} --shards {name}=8",
    "skip": "{files}/n1 999999.0 --machine {name}",
    "salvage": "{files}/n1 --accept-loss {name}",
}
NO_EXISTING_NAME = {
    "check-release",
    "new",
    "cluster",
    "serve",
    "topics",
    "backup import",
    "docs",
    "fault application",
    "member update",
}
"""Commands whose names declare new state machines, or stand for something else."""

COUNTS = {
    **dict.fromkeys(("kv count", "kv export", "at"), r'"(?:count|keys)":(\d+)'),
    "kv range": '"key":',
    "history list": '"method":',
    "timers list": '"name":"[^"]*k\\d',
    **dict.fromkeys(("snapshot", "compare", "transfer"), '"machine":'),
    "placement explain": '"replicas":',
    "kv quota": '"quota":',
    "topics follow": '"name":',
}
"""What shows how many keys or groups a command has covered: a number in its output, or the number of matches."""
REJECTIONS = {
    # The command has accepted the name, and stops at an argument that keeps it harmless or cheap.
    "found": "no handler|no running node|move it from one|no move that|'zero' to leave|and not 999999",
    "class": r"(runs|ran) \w+, not|emits no events|has no tables|no SQLite database|no method names",
    "part": "a part of a state machine|not a valid name|has been split, so",
    "which": "name one|not the name of one|a connector follows one log",
    "early": "has not started yet",
    "late": "had passed its keys",
    "absent": "(has|runs) no (state machine|shard)",
    "fixed": "no placed state machine",  # the group is on all nodes
    "first": "first state machine",
    "home": "has attached groups",
    "busy": "being split",
    "lease": "has no leases",
    "taken": "has a machine .* already",
}


def test_the_table_has_every_command_that_takes_a_name() -> None:
    def walk(command: click.Command, path: str) -> Iterator[str]:
        for parameter in command.params:
            words = f"{parameter.name} {parameter.metavar} {parameter.opts}".lower()
            if re.search(r"machine|shard|\bname\b", words) and not parameter.opts[0].startswith(
                ("--app", "--client", "--tls")
            ):
                yield path.strip()
        if isinstance(command, click.Group):
            for name in command.list_commands(context := click.Context(command)):
                yield from walk(command.get_command(context, name), f"{path} {name}")

    assert set(walk(app, "")) == {*ONLINE, *OFFLINE, *NO_EXISTING_NAME}


@pytest.mark.real
@pytest.mark.slow
def test_every_command_against_every_role(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    take_next_parent = SplitDriver._take_next_parent

    async def stop_halfway(driver, listed, split, *arguments) -> None:
        if not (split.name == "half" and split.seals):
            await take_next_parent(driver, listed, split, *arguments)

    monkeypatch.setattr(SplitDriver, "_take_next_parent", stop_halfway)
    monkeypatch.setattr("sys.stdin", io.StringIO())
    results: dict[tuple[str, str], tuple[str, str]] = {}
    before, after = {"first": tmp_path / "before"}, dict.fromkeys(list(NAMES)[1:], tmp_path / "after")

    def connection(command: str) -> str:
        has_timeout = not command.startswith(("archive", "backup", "export", "kill", "snapshot"))
        return f"--dir {tmp_path}{' --timeout 60' * has_timeout}"

    def prepare(*lines: str) -> None:
        for line in lines:
            code, _, errors = raftlog(f"{line} {connection(line)}")
            assert code == Exit.OK, f"{line}: {errors}"

    def fill(store: str) -> None:
        prepare(
            f"kv retention on --machine {store}",
            *(f"kv put {key} 1 --ttl 9h --machine {store}" for key in KEYS),
        )

    def save(files: Path) -> None:
        shutil.copytree(tmp_path / "n1", files / "n1")
        prepare(f"archive follow --once --to {tmp_path}/archive", f"backup take --to {files}/backup")
        shutil.copytree(tmp_path / "archive", files / "archive")
        prepare(f"kv export {KEYS[0]} --machine kv --output {files}/keys.jsonl")

    def try_all(commands: dict[str, str], roles: dict[str, Path]) -> None:
        time, lease = datetime.now(UTC).isoformat(), 1
        for command, template in commands.items():
            flags = "" if command in OFFLINE else connection(command)
            for role, files in roles.items():
                out = tmp_path / f"out-{len(results)}"
                words = template.format(
                    name=NAMES[role], role=role, key=KEYS[0], time=time, lease=lease, files=files, out=out
                )
                code, output, errors = raftlog(f"{command} --json {flags} {words}")
                results[command, role] = outcome(command, code, output, errors), errors or output
                if command == "kv lease grant" and code == Exit.OK:
                    lease = json.loads(output)["lease"]

    with running_cluster(tmp_path) as split_halfway:
        fill("kv")
        prepare("topics spread --shards 1 --replicas 1", "machine add sql")
        prepare("machine add locks --replicas 1", "sql 'create table t(id integer primary key)'")
        for store in ("done", "half"):
            prepare(f"machine add {store}=kv --shards 2 --replicas 1")
            fill(store)
        save(before["first"])
        try_all(ONLINE, before)
        prepare(
            "topics follow done",
            "machine split kv --shards 2 --replicas 1 --yes"
            + "".join(f" --accept-finding KeyValue.{verb}_lease" for verb in ("grant", "renew", "revoke")),
            "machine split done --shards 4 --yes",
        )
        split_halfway()
        # Connectors from before a split cover the new shards, so a repeated command must add none.
        for words, connectors in (("done", 2), ("kv --name first --topic first", 1)):
            assert (
                len(json.loads(raftlog(f"topics follow {words} --json {connection('topics')}")[1]))
                == connectors
            )
        assert "already copies" in raftlog(f"topics follow done --name twice {connection('topics')}")[2]
        save(after["split"])
        try_all(ONLINE, after)
    try_all(OFFLINE, before | after)

    header, *rows = (line.rsplit(None, len(NAMES)) for line in EXPECTED.strip().splitlines())
    expected = {(row[0], role): cell for row in rows for role, cell in zip(header[1:], row[1:], strict=True)}
    assert expected.keys() == results.keys()
    wrong = [
        f"{cell}: {actual} instead of {expected[cell]}: {text[:300]}"
        for cell, (actual, text) in results.items()
        if actual != expected[cell]
    ]
    assert not wrong, "\n".join(wrong)


def outcome(command: str, code: int, output: str, errors: str) -> str:
    if code == (Exit.INTERRUPTED if command == "kv watch" else Exit.OK):
        if command not in COUNTS:
            return "ok"
        return str(sum(int(match) if match.isdigit() else 1 for match in re.findall(COUNTS[command], output)))
    return next((word for word, pattern in REJECTIONS.items() if re.search(pattern, errors)), f"exit {code}")


class Interrupting(io.BytesIO):
    """An output whose reader presses Ctrl-C at the first line."""

    def write(self, data: bytes) -> int:
        is_first, size = not self.tell(), super().write(data)
        if is_first and size and b'"error"' not in data:
            raise KeyboardInterrupt
        return size


def raftlog(line: str) -> tuple[int, str, str]:
    """Run a command in this process, and return its exit code, its output and its errors."""
    output, errors = Interrupting() if line.startswith("kv watch") else io.BytesIO(), io.StringIO()
    with redirect_stdout(io.TextIOWrapper(output, "utf-8", write_through=True)), redirect_stderr(errors):
        return run(shlex.split(line)), output.getvalue().decode(), errors.getvalue()


@contextmanager
def running_cluster(directory: Path) -> Iterator[Callable[[], None]]:
    """Run one node on another thread, and yield a function that begins the split of `half`."""
    started, stopped = Future(), Future()

    async def serve() -> None:
        # A sole voter is never deposed, and the steps of a split are paced by the election timeout.
        settings = Settings(
            election_timeout=timedelta(milliseconds=500), heartbeat=timedelta(milliseconds=50)
        )
        async with member_of_all(
            directory / "n1", KeyValue, {"topics": Topics}, settings=settings, front_end=HERE
        ) as server:
            ClusterFile(FORMAT, (NodeEntry("n1", server.advertised),)).write(directory)
            started.set_result((server.node, asyncio.get_running_loop()))
            await asyncio.wrap_future(stopped)

    async def split_halfway() -> None:
        await node.extension(Shards).splits.begin("half", 4)
        await until(lambda: node.machines.listed.splits[-1].seals)
        await until(
            lambda: all(
                node.serves(each.id) and node.is_group_serving(each.id)
                for each in node.machines.listed.groups
            )
        )

    with ThreadPoolExecutor(1) as pool:
        serving = pool.submit(asyncio.run, serve())
        serving.add_done_callback(lambda _: started.cancel())
        try:
            node, loop = started.result()
            yield lambda: asyncio.run_coroutine_threadsafe(split_halfway(), loop).result()
        finally:
            stopped.set_result(None)
            serving.result()
