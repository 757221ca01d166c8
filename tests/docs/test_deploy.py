"""The files for systemd and Kubernetes fit the command line, and the probes fit the routes."""

import re
from typing import Any

import yaml

from raftlog.cli.commands.serve import command
from raftlog.cli.exit_codes import Exit
from raftlog.server.http_app import probe_routes
from tests.support import ROOT
from tests.support.processes import parse_options

DEPLOY = ROOT / "docs/deploy"


def test_the_flags_of_the_kubernetes_pods_exist() -> None:
    documents = {each["kind"]: each for each in yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())}
    pods: dict[str, Any] = documents["StatefulSet"]["spec"]
    (container,) = pods["template"]["spec"]["containers"]
    variables = {"POD": "raftlog-0", "DOMAIN": "raftlog.shop.svc"}
    _, *flags = (re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], word) for word in container["args"])
    messages = parse_options(command, *flags)
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    assert (messages["listen"].port, messages["http"].port) == (ports["grpc"], ports["http"])
    nodes = [f"raftlog-{n}.{pods['serviceName']}.shop.svc:{ports['grpc']}" for n in range(pods["replicas"])]
    assert f"--cluster={','.join(nodes)}" in flags
    assert str(messages["advertise"]) in nodes
    paths = {route.path for route in probe_routes(lambda: None)}
    assert {container[probe]["httpGet"]["path"] for probe in ("livenessProbe", "readinessProbe")} <= paths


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
