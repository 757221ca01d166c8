"""The compose file, the Dockerfile and the command line agree; nothing here needs Docker."""

import re
from typing import Any

import pytest

from jepsen_like.cli.against import against
from raftlog.cli.commands import serve
from raftlog.server import ServeOptions, load_machine
from tests.integration.docker.compose_file import COMPOSE, NODES
from tests.support import ROOT
from tests.support.processes import parse_options

SPAN = re.compile(r"\A(\d+)s\Z")


DOCKERFILE = (ROOT / "Dockerfile").read_text(encoding="utf-8")


def seconds(text: str) -> int:
    found = SPAN.match(text)
    assert found is not None, f"{text!r} is not a number of seconds"
    return int(found[1])


@pytest.fixture(params=NODES)
def node(request: pytest.FixtureRequest) -> tuple[str, dict[str, Any]]:
    name: str = request.param
    return name, COMPOSE["services"][name]


def served(service: dict[str, Any]) -> dict[str, Any]:
    word, *flags = service["command"]
    assert word == "serve"
    return parse_options(serve.command, *flags)


def test_the_compose_file_starts_nodes_with_valid_options(node: tuple[str, dict[str, Any]]) -> None:
    name, service = node
    arguments = served(service)
    options = ServeOptions(
        data_dir=arguments["data_dir"],
        listen=arguments["listen"],
        advertise=arguments["advertise"],
        name=arguments["name"],
        machine=load_machine(*arguments["machine"]),
        insecure=arguments["insecure"],
    )
    assert options.display_name == name
    assert str(options.advertise) == f"{name}:{options.listen.port}"
    assert options.listen.wildcard, "the published port leads to the container's own address"


def test_each_node_has_a_volume_of_its_own_that_outlives_its_container(
    node: tuple[str, dict[str, Any]],
) -> None:
    name, service = node
    volume, _, place = service["volumes"][0].partition(":")
    assert (volume, len(service["volumes"])) == (name, 1)
    assert volume in COMPOSE["volumes"]
    assert served(service)["data_dir"].is_relative_to(place)
    assert f"install -d -o raftlog -g raftlog -m 0700 {place}" in DOCKERFILE


def test_ports_are_published_on_loopback_only_and_differ() -> None:
    published = [port for name in NODES for port in COMPOSE["services"][name]["ports"]]
    assert published == [
        port for n in (1, 2, 3) for port in (f"127.0.0.1:700{n}:7001", f"127.0.0.1:708{n}:7080")
    ]
    assert {served(COMPOSE["services"][name])["http"].port for name in NODES} == {7080}
    assert {served(COMPOSE["services"][name])["listen"].port for name in NODES} == {7001}


def test_the_grace_period_covers_the_drain_and_signals_reach_the_node(
    node: tuple[str, dict[str, Any]],
) -> None:
    _, service = node
    assert seconds(service["stop_grace_period"]) >= 2 * served(service)["drain_seconds"]
    assert service["init"] is True
    assert 'ENTRYPOINT ["raftlog"]' in DOCKERFILE
    assert "STOPSIGNAL SIGTERM" in DOCKERFILE


def test_a_release_needs_no_approval_and_has_time_for_its_snapshot(node: tuple[str, dict[str, Any]]) -> None:
    _, service = node
    assert served(service)["accept_code"] == "results,"
    assert service["environment"] == {"RAFTLOG_RELEASE": None}  # empty, unless the user sets it
    assert seconds(service["stop_grace_period"]) >= 300


def test_the_health_check_asks_the_node_whether_it_is_ready(node: tuple[str, dict[str, Any]]) -> None:
    _, service = node
    check = service["healthcheck"]
    *command, program = check["test"]
    assert command == ["CMD", "python", "-c"]
    compile(program, "health check", "exec")
    assert f'("127.0.0.1", {served(service)["http"].port})' in program
    assert '"/readyz"' in program
    assert seconds(check["timeout"]) < seconds(check["interval"])


def test_every_node_looks_for_the_cluster_at_all_nodes(node: tuple[str, dict[str, Any]]) -> None:
    assert f"--cluster={','.join(f'{name}:7001' for name in NODES)}" in node[1]["command"]


def test_the_runner_is_not_part_of_up_and_begins_with_a_healthy_cluster() -> None:
    service = COMPOSE["services"]["test"]
    assert service["profiles"] == ["test"]
    assert service["entrypoint"] == ["python", "-m", "jepsen_like"]
    word, *flags = service["command"]
    assert word == against.name
    assert parse_options(against, *flags)["addresses"] == tuple(f"{name}:7001" for name in NODES)
    conditions = {name: wanted["condition"] for name, wanted in service["depends_on"].items()}
    assert conditions == dict.fromkeys(NODES, "service_healthy")


def test_one_image_is_built_once_and_by_the_first_service() -> None:
    """Several builds of one name, side by side, are an error; and Compose 1.29 makes images in the file's order."""
    services = COMPOSE["services"]
    assert {service["image"] for service in services.values()} == {"raftlog"}
    assert [name for name, service in services.items() if "build" in service] == [next(iter(services))]
    assert {service["pull_policy"] for service in services.values()} == {"never"}


def test_the_image_contains_the_package_and_runs_without_privileges() -> None:
    copied = re.findall(r"^COPY (?!--from)(.+) \S+$", DOCKERFILE, re.MULTILINE)
    wanted = {name for line in copied for name in line.split()}
    sent = re.findall(r"^!(\S+)$", (ROOT / ".dockerignore").read_text(encoding="utf-8"), re.MULTILINE)
    assert wanted == set(sent)
    assert all((ROOT / name).exists() for name in wanted)
    user = re.findall(r"^USER (\S+)$", DOCKERFILE, re.MULTILINE)
    assert user == ["raftlog"]
    assert COMPOSE["services"]["n1"]["build"]["args"]["BASE"] == "python:3.15-slim"
    assert "ARG BASE=python:3.15-slim" in DOCKERFILE
    assert not re.search(r"^(VOLUME|ADD|ENV .*INSECURE)", DOCKERFILE, re.MULTILINE)


def test_the_compose_file_uses_only_features_of_the_oldest_supported_version() -> None:
    """Compose 1.29 refuses what it does not know; newer ones warn of `version`."""
    assert set(COMPOSE) == {"x-raftlog", "x-node", "services", "volumes"}
    known = {
        "image", "build", "init", "restart", "stop_grace_period", "healthcheck", "command", "ports", "volumes",
        "depends_on", "profiles", "entrypoint", "pull_policy", "environment",
    }  # fmt: skip
    for name, service in COMPOSE["services"].items():
        assert set(service) <= known, name
        assert set(service.get("healthcheck", {})) <= {
            "test",
            "interval",
            "timeout",
            "retries",
            "start_period",
        }
