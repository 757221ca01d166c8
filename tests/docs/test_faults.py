"""The tests and the commands in docs/faults.md work as shown."""

import json
import re
import shlex
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.docs.pages import BLOCK
from tests.jepsen_like.user.pytest_subprocess import run_pytest
from tests.support import ROOT
from tests.support.processes import raftlog

pytestmark = [pytest.mark.real, pytest.mark.slow]
FAULTS = (ROOT / "docs" / "faults.md").read_text()
ERRORS = (ROOT / "examples" / "mistakes" / "test_errors.py").read_text()


@pytest.mark.parametrize(
    "files, count", [(BLOCK.findall(FAULTS), 8), ([("test_errors.py", ERRORS)], 17)], ids=["faults", "errors"]
)
def test_the_tests_of_the_guide_pass(tmp_path, files, count):
    for name, code in files:
        (tmp_path / name).write_text(code)
    printed = run_pytest(
        tmp_path,
        "-p",
        "pytest_asyncio.plugin",
        "-o",
        "asyncio_default_fixture_loop_scope=function",
        "--tb=short",
        "--strict-markers",
    )
    assert f"= {count} passed in" in printed, printed


def test_the_first_test_is_short_enough_for_a_newcomer_to_copy():
    _, code = BLOCK.findall(FAULTS)[0]
    assert len(code.partition("def ")[2].splitlines()) <= 10


def test_a_failure_shows_the_timeline_and_the_seed(tmp_path):
    code = dict(BLOCK.findall(FAULTS))["test_chaos.py"].replace(
        "chaos()", "chaos('lose_response', interval=60)"
    )
    (tmp_path / "test_chaos.py").write_text(re.sub(r"\.options\(.*?\)", "", code))
    printed = run_pytest(tmp_path, "--chaos-seed=4")
    assert re.search(r"next write\n.* increment\('visits', 1.*: ok, response lost", printed, re.DOTALL), (
        printed
    )
    assert re.findall(r"the same schedule again: .*", FAULTS)[0] in printed


@contextmanager
def local_cluster(*flags):
    command = [sys.executable, "-m", "raftlog", "cluster", "--dir", "demo", "--json", *flags]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline(), "the cluster has not started"
            yield
        finally:
            process.send_signal(signal.SIGTERM)
            process.communicate()


def test_the_commands_work_only_with_the_flag(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    _, commands = re.findall(r"^```sh\n(.*?)^```$", FAULTS, re.MULTILINE | re.DOTALL)
    commands += (
        "raftlog fault squall --jitter 20ms --loss 0.01 --dir demo\n"
        "raftlog fault lose_request --share 0.1 --seed 4 --dir demo  # prints seed 4\n"
        "raftlog fault heal --dir demo\n"
    )
    with local_cluster("--faults"):
        for line in commands.splitlines():
            result = raftlog(*shlex.split(line, comments=True)[1:])
            assert bool(result.code) == line.endswith("# fails"), (line, result)
            assert line.partition("# prints ")[2] in result.out, line
        assert json.loads(raftlog("fault", "wipe", "N2", "--dir", "demo", "--json").out)["active"] == [
            "wipe n2"
        ]
    with local_cluster():
        assert "hello" in raftlog("kv", "get", "greeting", "--dir", "demo").out
        assert "--faults" in raftlog("fault", "kill", "--dir", "demo").err
