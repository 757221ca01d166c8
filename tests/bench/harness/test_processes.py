"""A benchmark reports why its child process has failed."""

import os

import pytest

from bench.harness.processes import Child, ChildFailed


def test_writing_to_a_dead_child_reports_its_error(tmp_path):
    with Child("a client", ["sh", "-c", "echo no driver >&2"], tmp_path / "errors") as child:
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        with pytest.raises(ChildFailed, match=r"(?s)a client exited.*no driver"):
            child.write_line("begin")
