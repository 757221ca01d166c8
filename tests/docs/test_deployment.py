"""Follows docs/deployment.md on one host, without systemd."""

import re
from pathlib import Path

import pytest

from tests.docs.hosts import Hosts
from tests.docs.pages import blocks
from tests.support.processes import run_program


@pytest.mark.real
@pytest.mark.slow
def test_three_configured_nodes_form_a_cluster_with_mutual_tls(tmp_path: Path) -> None:
    hosts = Hosts(tmp_path)
    hosts.run(*blocks("deployment#1-create-certificates", "sh"))
    with hosts.serve(1), hosts.serve(2), hosts.serve(3):
        assert hosts.run(*blocks("deployment#5-check-the-cluster", "sh")).split()[-1] == "hello"


@pytest.mark.parametrize("failing", ["check-release", "may-stop", "nothing"])
@pytest.mark.parametrize(
    "section, update, count",
    [
        ("stop-and-restart-nodes", "systemctl stop", 3),
        ("docker", "compose up", 3),
        ("on-kubernetes", "apply", 1),
    ],
)
def test_a_loop_updates_nodes_only_after_both_checks(section, update, count, failing) -> None:
    (loop,) = (block for block in blocks(f"deployment#{section}", "sh") if "check-release" in block)
    # Shell functions stand in for the programs. The overrides of `kubectl run` hold its check.
    stand_in = f'{{ echo "$*"; case "$*" in docs*) ;; *{failing}*) return 1;; esac; }}'
    functions = "".join(f"{program}() {stand_in}\n" for program in ("raftlog", "ssh", "docker", "kubectl"))
    output = run_program(["sh", "-c", functions + loop]).stdout
    steps = re.findall(f"check-release|may-stop|{update}", output)
    expected = ["check-release", *["may-stop", update] * count]
    assert steps == (expected if failing == "nothing" else expected[: expected.index(failing) + 1])
