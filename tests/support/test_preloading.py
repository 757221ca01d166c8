"""A fork behaves like a child with its own hash seed, and unusual surroundings get a new interpreter."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import preloading
from tests.support.processes import process, run_program, running_node

pytestmark = [
    pytest.mark.medium,
    pytest.mark.real,
    pytest.mark.skipif(not preloading.IS_SUPPORTED, reason="it needs Linux and Python 3.15"),
]


@pytest.mark.parametrize(
    "environ, is_fork",
    [({}, True), ({"PYTHONUTF8": "0"}, False), pytest.param({}, False, marks=pytest.mark.new_interpreters)],
)
def test_a_node_has_its_process_id_and_exit_status(tmp_path, environ, is_fork):
    with running_node(tmp_path, environ=environ) as node:
        assert node.event("listening")["pid"] == node.process.pid
        assert (b"parents.py" in Path(f"/proc/{node.process.pid}/cmdline").read_bytes()) == is_fork
        assert node.process.poll() is None
        node.process.kill()
        assert node.end() == -signal.SIGKILL
        assert not Path(f"/proc/{node.process.pid}").exists()


def test_nodes_share_a_parent_and_other_programs_have_three_hash_seeds(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    (tmp_path / "seeded.py").write_text("print(hash('text'))")
    serve = "serve", "--data-dir", tmp_path / "data", "--machine", "seeded:Missing"
    convert = "backup", "import", tmp_path / "seeded.py", "--to", tmp_path / "new", *serve[3:]
    for command, count in (serve, 1), (convert, 3):
        runs = [process(*command, environ={"PYTHONPATH": str(tmp_path)}) for _ in range(3)]
        assert len({int(run.out) for run in runs}) == count


def test_a_module_that_shadows_a_preloaded_module_is_imported(tmp_path):
    (tmp_path / "msgspec.py").write_text("raise SystemExit(42)")
    assert process("version", environ={"PYTHONPATH": str(tmp_path)}).code == 42


def test_a_shell_gets_the_output_and_exit_code_of_a_fork(tmp_path):
    (tmp_path / "spy.py").write_text(
        "import os\nprint(input(), open('/proc/self/cmdline').read(), flush=True)\nos._exit(7)"
    )
    done = run_program(
        ["sh", "-c", "echo typed | raftlog serve --data-dir data --machine spy:Missing"],
        cwd=tmp_path,
        env={**os.environ, "PATH": preloading.shell_path()},
    )
    assert (done.returncode, done.stdout.split()[0]) == (7, "typed")
    assert "parents.py" in done.stdout


@pytest.mark.parametrize(
    "source, is_usable",
    [
        ("", True),
        ("import warnings; warnings.warn('w')", False),
        ("print('x' * 70_000)", False),
        ("exit('why')", False),
    ],
)
def test_a_parent_forks_only_if_its_imports_are_silent(tmp_path, source, is_usable):
    (tmp_path / "program.py").write_text(source)
    trial = "import forking, parents; forking.IMPORTS['program'] = (); exit(10 + parents._preloads_silently('program'))"
    done = subprocess.run(
        [sys.executable, "-c", trial],
        cwd=Path(preloading.__file__).parent,
        env={"PYTHONPATH": str(tmp_path), "PYTHONHASHSEED": "0"},
        check=False,
    )
    assert done.returncode == 10 + is_usable
