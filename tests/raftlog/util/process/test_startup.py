"""Windows gets one sentence, and a container's first process ends on SIGTERM while it starts."""

import os
import signal
import sys
from pathlib import Path

import pytest

from tests.support.processes import run_program

pytestmark = [pytest.mark.medium, pytest.mark.real, pytest.mark.new_interpreters]

SCRIPT = str(Path(sys.executable).with_name("raftlog"))
SENTENCE = "raftlog needs Linux or macOS: on Windows, run it in WSL or in a Linux container\n"
SIGNAL_DURING_IMPORTS = """
import os, signal, sys
sys.addaudithook(lambda event, args: event == "import" and args[0] == "msgspec" and os.kill(1, signal.SIGTERM))
assert os.getpid() == 1 or os._exit(9)
"""
AS_PID_1 = ["unshare", "--user", "--map-root-user", "--pid", "--fork"]


def run(tmp_path, prelude, *command):
    (tmp_path / "sitecustomize.py").write_text(prelude)
    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    return run_program(command, env=environment)


@pytest.mark.parametrize("arguments", [[SCRIPT], ["-m", "raftlog", "status"], ["-u", "-m", "jepsen_like"]])
def test_a_command_on_windows_prints_one_sentence(tmp_path, arguments):
    done = run(tmp_path, "import sys; sys.platform = 'win32'", sys.executable, *arguments)
    assert (done.returncode, done.stderr) == (1, SENTENCE)


def test_an_import_on_windows_can_be_caught(tmp_path):
    done = run(tmp_path, "import sys; sys.platform = 'win32'", sys.executable, "-c", "import statemachines")
    assert done.stderr.endswith(f"ImportError: {SENTENCE}")


@pytest.mark.linux
@pytest.mark.parametrize(
    "arguments, code", [([SCRIPT, "version"], 128 + signal.SIGTERM), (["-c", "import raftlog"], 0)]
)
def test_only_our_own_command_handles_sigterm_as_pid_1(tmp_path, arguments, code):
    if run(tmp_path, "", "env", *AS_PID_1, "true").returncode:
        pytest.skip("it needs `unshare` and user namespaces")
    assert run(tmp_path, SIGNAL_DURING_IMPORTS, *AS_PID_1, sys.executable, *arguments).returncode == code
