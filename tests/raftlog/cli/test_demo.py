"""`raftlog demo`: a complete run, the data that it writes, and the failures that it reports."""

import hashlib
import json
import os
import signal
import subprocess
import sys

import msgspec
import pytest

from raftlog.cli.demo import DemoReport, records
from tests.support.processes import process, raftlog

GOOD = DemoReport(
    keys=10,
    acknowledged=9,
    unknown=1,
    lost=0,
    seconds=1.0,
    writes_per_second=9.0,
    killed="n1",
    killed_after=5,
    leader="n2",
    silence=0.5,
    read_through=("n1", "n2", "n3"),
    equal=True,
)


@pytest.mark.medium
@pytest.mark.real
def test_the_demo_loses_its_leader_and_no_write(tmp_path):
    done = process("demo", "--json", "--keys", "3000", "--dir", tmp_path / "home")
    report = json.loads(done.out)
    assert (done.code, report["ok"], report["lost"], report["equal"]) == (0, True, 0, True)
    assert report["killed"] != report["leader"]
    assert 0.5 <= report["killed_after"] / report["keys"] < 0.9
    assert "SIGKILL to the leader" in done.err


@pytest.mark.medium
@pytest.mark.real
def test_sigterm_ends_the_demo_quietly_and_removes_its_files(tmp_path):
    command = [sys.executable, "-m", "raftlog", "demo", "--keys", "100000"]
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    with subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True) as demo:
        assert demo.stderr.readline()
        demo.terminate()
        assert "Traceback" not in demo.stderr.read()
    assert demo.returncode == -signal.SIGTERM
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "change,words",
    [
        ({"lost": 1}, "1 acknowledged writes are lost"),
        ({"equal": False}, "not in the same state"),
        ({"leader": "n1"}, "no other node took over"),
        ({"read_through": ("n1",)}, "only 1 of 3 nodes"),
    ],
)
def test_each_broken_promise_fails_the_run(change, words):
    assert not GOOD.failures
    (failure,) = msgspec.structs.replace(GOOD, **change).failures
    assert words in failure


def test_every_file_becomes_a_key_and_pieces_follow_until_there_are_enough(tmp_path):
    (tmp_path / "json").mkdir()
    (tmp_path / "json" / "decoder.py").write_bytes(b"x" * 5000)
    (tmp_path / "abc.py").write_bytes(b"y")
    (tmp_path / "__pycache__").mkdir()
    (tmp_path / "__pycache__" / "abc.pyc").write_bytes(b"z")
    whole = records(0, tmp_path)
    assert list(whole) == ["stdlib/abc.py", "stdlib/json/decoder.py"]
    digest = hashlib.sha256(b"x" * 5000).hexdigest()
    assert json.loads(whole["stdlib/json/decoder.py"]) == {"size": 5000, "sha256": digest}
    assert "stdlib/json/decoder.py#4096" in records(5, tmp_path)


def test_the_demo_refuses_a_directory_that_is_not_empty(tmp_path):
    (tmp_path / "mine").touch()
    assert raftlog("demo", "--dir", tmp_path).error.startswith(f"{tmp_path} is not empty")
