"""Archives, backups and salvage of real nodes whose class has changed: no command runs under other code unnoticed."""

import asyncio
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from raftlog import Archive, BlockingClient, Machine, command, query
from raftlog.admin import Operator
from raftlog.machine.applying.applier import Applier
from raftlog.recovery.archive.files.encryption import new_key
from raftlog.recovery.backup.reader import BackupReader
from tests.support.polling import wait_until
from tests.support.processes import (
    TIMEOUT,
    RunningNode,
    initialise_cluster,
    raftlog,
    run_program,
    running_node,
    succeed,
)

pytestmark = [pytest.mark.real, pytest.mark.slow]

SOURCE = """
import os
from raftlog import Machine, command, query

class Points(Machine):
    total: int = 0

    @command
    def add(self, count: int) -> int:
        self.total += count * {rate}
        return self.total

    @command
    def add_bonus(self) -> None:
        self.total += int(os.environ.get("POINTS_BONUS", 0))

    @query
    def read(self) -> int:
        return self.total
"""
RATES = 1, 10, 1, 100
"""Two deployments with a rollback between them. Each code adds 1, and then 2."""
TOTALS = [1, 3, 13, 33, 34, 36, 136, 336]


class Points(Machine):
    """The clients' view of the class."""

    total: int = 0

    @command
    def add(self, count: int) -> int:
        raise NotImplementedError

    @command
    def add_bonus(self) -> None:
        raise NotImplementedError

    @query
    def read(self) -> int:
        raise NotImplementedError


def with_rate(folder: Path, rate: int) -> Path:
    """Return a folder whose module `points` has this rate."""
    (place := folder / f"rate-{rate}").mkdir(exist_ok=True)
    (place / "points.py").write_text(SOURCE.format(rate=rate))
    return place


def environment(code: Path) -> dict[str, str]:
    path = os.pathsep.join(filter(None, [str(code), os.environ.get("PYTHONPATH")]))
    return {"PYTHONPATH": path, "PYTHONDONTWRITEBYTECODE": "1"}


def run(code: Path, *words: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run a command in a process of its own, which imports the class from `code`."""
    return run_program(
        [sys.executable, "-m", "raftlog", *map(str, words)],
        env={**os.environ, **environment(code), **variables},
        timeout=4 * TIMEOUT,
    )


@contextmanager
def node_with(code: Path, directory: Path, *flags: str, **variables: str) -> Iterator[RunningNode]:
    flags = "--machine", "points:Points", "--accept-code", "results", *flags
    with running_node(directory, *flags, environ=environment(code) | variables) as node:
        yield node


def address_of(node: RunningNode) -> str:
    return str(node.event("listening")["address"])


def total_in(backup: Path) -> int:
    applier = Applier(Points)
    with backup.open("rb") as source:
        for _, parts in BackupReader(source, str(backup)).groups():
            applier.restore(parts)
    return applier.machine.total


@pytest.fixture(scope="module")
def history(tmp_path_factory) -> Path:
    """A killed node `n1` that has run all `RATES`, its `archive`, and a `backup` from before the first deployment."""
    folder, listen = tmp_path_factory.mktemp("history"), list[str]()
    for number, rate in enumerate(RATES):
        with node_with(with_rate(folder, rate), folder / "n1", *listen) as node:
            listen = ["--listen", address := address_of(node)]
            initialise_cluster(node) if number == 0 else node.event("serving")
            with BlockingClient([address], deadline=TIMEOUT) as client:
                assert [client.call(Points.add, count) for count in (1, 2)] == TOTALS[2 * number :][:2]
            if number == 0:
                succeed("backup", address, "--to", folder / "backup")
            # The node keeps two snapshots, so the archive gets none of the first deployment.
            if number == len(RATES) - 1:
                done = raftlog("archive", address, "--to", folder / "archive", "--once")
                assert done.code == 0, done
                assert (done.out + done.err).count("source code of points.py unencrypted") == len(set(RATES))
                succeed(
                    "archive", address, "--to", folder / "encrypted", "--once", "--encrypt-to", new_key()[1]
                )
    return folder


def test_an_encrypted_archive_encrypts_the_sources_of_every_code(history) -> None:
    files = [each for each in (history / "encrypted/code").rglob("*") if each.is_file()]
    assert [each.read_bytes()[:21] for each in files] == [b"age-encryption.org/v1"] * len(set(RATES))


def command_ids(history: Path) -> list[str]:
    return [each.id for each in Archive(history / "archive").commands(answers=False)]


def test_the_archive_has_the_sources_of_every_code_and_the_snapshots_of_the_switches(history) -> None:
    [machine] = Archive(history / "archive").history.machines.values()
    infos = {snapshot.last: machine.info(snapshot) for snapshot in machine.catalog.snapshots}
    assert [info.switched_at - last for last, info in infos.items()] == [1, 1, 1]
    first, rolled_back, newest = (info.code for info in infos.values())
    assert first == rolled_back != newest
    assert len(list((history / "archive" / "code").iterdir())) == len(set(RATES))


def test_a_moment_after_the_last_deployment_needs_no_flag(history, tmp_path) -> None:
    done = run(history / "rate-100", "restore", history / "archive", "--at", "latest", "--to", tmp_path / "b")
    assert (done.returncode, "another state" in done.stderr) == (0, False), done
    assert total_in(tmp_path / "b") == TOTALS[-1]


def test_earlier_commands_run_under_their_archived_code_or_fail_the_check(history) -> None:
    listing = "history", "list", "--in", history / "archive", "--json"
    done = run(history / "rate-100", *listing)
    assert (done.returncode, "--archived-code" in done.stderr) == (1, True), done
    done = run(history / "rate-100", *listing, "--archived-code")
    assert [json.loads(line)["answer"] for line in done.stdout.splitlines()] == TOTALS, done


READS_THE_PAST = """
import inspect, sys
from raftlog import Archive

def read():
    with archive.at(f"before {sys.argv[2]}") as past:
        return past.state

archive = Archive(sys.argv[1], archived_code=True)
first, second = read(), read()
import points
third = read()
print(type(first) is type(second), first.total, third.total, "* 100" in inspect.getsource(points))
print(points.Points().add(1), sys.modules["points"] is points)
"""


def test_archived_code_does_not_replace_the_module_of_the_program(history) -> None:
    done = run_program(
        [sys.executable, "-c", READS_THE_PAST, str(history / "archive"), command_ids(history)[3]],
        env={**os.environ, **environment(history / "rate-100")},
        timeout=4 * TIMEOUT,
    )
    assert done.stdout.split() == ["True", "13", "13", "True", "100", "True"], done


def test_a_command_from_before_the_deployments_is_undone_under_each_code(history, tmp_path) -> None:
    undo = "--without", command_ids(history)[1], "--archived-code"
    done = run(history / "rate-100", "restore", history / "archive", *undo, "--to", tmp_path / "b")
    assert done.returncode == 0, done
    assert total_in(tmp_path / "b") == TOTALS[-1] - 2


def test_a_replay_compares_the_current_class_with_each_code_of_the_past(history) -> None:
    start = "--from", f"before {command_ids(history)[0]}"
    done = run(history / "rate-1", "history", "replay", "--in", history / "archive", *start, "--json")
    changed = [(each["was"], each["now"]) for each in json.loads(done.stdout)["changed"]]
    assert changed == [("13", "4"), ("33", "6"), ("34", "7"), ("36", "9"), ("136", "10"), ("336", "12")]


def test_a_salvage_replays_each_stretch_under_its_own_code(history, tmp_path) -> None:
    directory = shutil.copytree(history / "n1", tmp_path / "n1")
    for file in directory.glob("*.snap"):
        file.unlink()
    salvage = "salvage", directory, "--machine", "points:Points", "--replace", "--to", tmp_path / "b"
    # The class was never in force, as on a standby.
    done = run(with_rate(tmp_path, 7), *salvage)
    assert (done.returncode, "another state" in done.stderr, total_in(tmp_path / "b")) == (
        0,
        False,
        TOTALS[-1],
    )
    shutil.rmtree(directory / "code")
    done = run(history / "rate-100", *salvage)
    assert (done.returncode, "--unchecked" in done.stderr, total_in(tmp_path / "b")) == (1, True, TOTALS[-1])
    done = run(history / "rate-100", *salvage, "--unchecked")
    assert (done.returncode, "the backup has another state" in done.stderr) == (0, True), done
    assert "its sources were not found" in done.stderr


def test_a_backup_starts_with_other_code(history, tmp_path) -> None:
    succeed("restore", history / "backup", "--data-dir", tmp_path / "n1")
    with node_with(history / "rate-10", tmp_path / "n1") as node:
        initialise_cluster(node)
        with BlockingClient([address_of(node)], deadline=TIMEOUT) as client:
            assert client.call(Points.add, 1) == TOTALS[1] + 10


def test_all_tools_cope_with_a_standby_and_a_replay_notices_a_missing_variable(tmp_path) -> None:
    old, new, place = with_rate(tmp_path, 1), with_rate(tmp_path, 10), tmp_path / "archive"
    with ExitStack() as stack:
        runner, other = (
            stack.enter_context(node_with(old, tmp_path / name, "--name", name, POINTS_BONUS="5"))
            for name in ("n1", "n2")
        )
        addresses = [address_of(runner), standby := address_of(other)]
        succeed("init", *addresses)
        client = stack.enter_context(BlockingClient(addresses, deadline=TIMEOUT))
        client.call(Points.add, 1)
        other.process.kill()
        other.end()
        stack.enter_context(
            node_with(new, tmp_path / "n2", "--name", "n2", "--listen", standby, POINTS_BONUS="5")
        )

        async def refusal() -> str:
            async with Operator() as operator:
                [outcome] = await asyncio.gather(operator.read_class(standby, 0), return_exceptions=True)
            return str(outcome)

        wait_until(lambda: "its code is not in force" in asyncio.run(refusal()))
        succeed("archive", standby, "--to", place, "--once")
        assert client.call(Points.add, 1) == 2
        client.call(Points.add_bonus)
        assert "n1" in succeed("backup", standby, "--to", tmp_path / "backup")
        succeed("archive", standby, "--to", place, "--once")
    assert total_in(tmp_path / "backup") == 7
    salvage = "salvage", tmp_path / "n2", "--machine", "points:Points", "--to", tmp_path / "salvaged"
    done = run(new, *salvage, POINTS_BONUS="5")
    assert (done.returncode, "another state" in done.stderr) == (0, False), done
    assert total_in(tmp_path / "salvaged") == 7
    # A mark of the leader's may have followed the command by chance, and turns the warning into an error.
    done = run(old, "at", "latest", "--in", place, "call", "read")
    assert "Changed since: the environment variable POINTS_BONUS" in done.stderr, done
