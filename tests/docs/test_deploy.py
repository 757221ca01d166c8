"""The files for systemd and Kubernetes fit the command line, and the probes fit the routes."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from raftlog.cli.commands.serve import command
from raftlog.cli.exit_codes import Exit
from raftlog.deploy.commands import check_release
from raftlog.server import ServeOptions
from raftlog.server.http_app import probe_routes
from statemachines.kv import KeyValue
from tests.support import ROOT
from tests.support.processes import parse_options, run_program

DEPLOY = ROOT / "docs/deploy"


def stateful_set() -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the specification of the StatefulSet, and that of its container."""
    documents = {each["kind"]: each for each in yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())}
    pods = documents["StatefulSet"]["spec"]
    (container,) = pods["template"]["spec"]["containers"]
    return pods, container


def test_the_flags_of_the_kubernetes_pods_exist() -> None:
    pods, container = stateful_set()
    variables = {"POD": "raftlog-0", "DOMAIN": "raftlog.shop.svc"}
    _, *flags = (re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], word) for word in container["args"])
    messages = parse_options(command, *flags)
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    assert (messages["listen"].port, messages["http"].port) == (ports["grpc"], ports["http"])
    nodes = [f"raftlog-{n}.{pods['serviceName']}.shop.svc:{ports['grpc']}" for n in range(pods["replicas"])]
    assert f"--cluster={','.join(nodes)}" in flags
    assert str(messages["advertise"]) in nodes
    assert messages["accept_code"] == "results"
    paths = {route.path for route in probe_routes(lambda: None)}
    assert {container[probe]["httpGet"]["path"] for probe in ("livenessProbe", "readinessProbe")} <= paths


@pytest.mark.parametrize(
    "pod, asked", [("raftlog-0", ""), ("raftlog-1", "raftlog-0"), ("my-log-10", "my-log-9")]
)
def test_a_pod_has_started_once_the_next_pod_of_an_update_may_stop(pod: str, asked: str) -> None:
    *shell, script = stateful_set()[1]["startupProbe"]["exec"]["command"]
    refusing = 'raftlog() { echo "$@"; return 1; }; '
    done = run_program([*shell, f"POD={pod}; {refusing}{script}"])
    assert (done.returncode, done.stdout) == ((1, f"may-stop {asked}\n") if asked else (0, ""))


def test_the_pod_that_checks_a_release_has_the_files_rights_and_approvals_of_a_node() -> None:
    pods, node = stateful_set()
    pod = json.loads((DEPLOY / "check-release.json").read_text())["spec"]
    (container,) = pod.pop("containers")
    assert pod.items() <= pods["template"]["spec"].items()
    assert container["securityContext"] == node["securityContext"]
    assert container["resources"]["limits"] == node["resources"]["limits"]
    assert all(item in node[key] for key in ("env", "volumeMounts") for item in container[key])
    name, address, *flags = container["args"]
    assert {"name": "DOMAIN", "value": address.removesuffix(":7001")} in node["env"]
    assert parse_options(check_release.command, *flags)["accept_code"] == "results"
    assert name == check_release.command.name


def test_a_hung_pod_restarts_within_two_minutes() -> None:
    probe = stateful_set()[1]["livenessProbe"]
    assert probe["periodSeconds"] * probe["failureThreshold"] + probe["terminationGracePeriodSeconds"] <= 120


def test_the_hook_of_a_pod_leaves_five_minutes_for_the_snapshot() -> None:
    pods, container = stateful_set()
    wait = re.search(r"--wait (\d+)s$", container["lifecycle"]["preStop"]["exec"]["command"][-1])
    assert pods["template"]["spec"]["terminationGracePeriodSeconds"] - int(wait[1]) >= 300


def test_the_memory_of_a_pod_holds_what_its_comment_promises() -> None:
    text = " ".join((DEPLOY / "kubernetes.yaml").read_text().replace("#", "").split())
    sizes = re.search(r"up to (\d+) MB in memory.* three copies of the state, plus (\d+) MiB", text)
    resources = stateful_set()[1]["resources"]
    assert resources["requests"]["memory"] == resources["limits"]["memory"]
    limit = int(resources["limits"]["memory"].removesuffix("Gi")) << 30
    assert 3 * int(sizes[1]) * 10**6 + (int(sizes[2]) << 20) <= limit


@pytest.mark.parametrize("variable, accepted", [("", ["results"]), ("3f2a", ["results", "3f2a"])])
def test_systemd_approves_changed_results_and_what_the_operator_adds(
    variable: str, accepted: list[str]
) -> None:
    unit = (DEPLOY / "raftlog.service").read_text().replace("${RAFTLOG_ACCEPT}", variable)
    *_, flag, value = re.search(r"^ExecStart=(.*)$", unit, re.MULTILINE)[1].split()
    code = parse_options(command, "--data-dir=node", flag, value)["accept_code"]
    assert ServeOptions(data_dir=Path("node"), machine=KeyValue, accept_code=code).accepted_codes == accepted


def test_systemd_lets_a_stopping_node_write_its_snapshot() -> None:
    assert {"KillMode=mixed", "TimeoutStopSec=300"} <= set(
        (DEPLOY / "raftlog.service").read_text().splitlines()
    )


def test_systemd_leaves_a_node_running_whose_snapshot_process_was_killed() -> None:
    assert "OOMPolicy=continue" in (DEPLOY / "raftlog.service").read_text().splitlines()


def test_systemd_starts_a_node_after_the_clock_is_set() -> None:
    unit = (DEPLOY / "raftlog.service").read_text()
    for setting in ("Wants", "After"):
        assert re.search(rf"^{setting}=.*\btime-sync\.target\b", unit, re.MULTILINE)


def test_systemd_does_not_restart_a_node_that_needs_an_operator() -> None:
    unit = (DEPLOY / "raftlog.service").read_text()
    never = re.search(r"^RestartPreventExitStatus=(.*)$", unit, re.MULTILINE)
    assert {int(code) for code in never[1].split()} == {Exit.DAMAGED, Exit.DISK_FAILED, Exit.REMOVED}
