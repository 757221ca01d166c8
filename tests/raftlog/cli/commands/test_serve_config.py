"""The TOML file of `raftlog serve` has a setting for each flag."""

from pathlib import Path

import click
import pytest

from raftlog.cli.commands.serve import command
from tests.support.processes import parse_options

SETTINGS = """
data-dir = "~/n1"
listen = "127.0.0.1:7003"
advertise = "[fe80::1]:7003"
direct-port = 7002
http = "127.0.0.1:8003"
front-end = "127.0.0.1:9092"
advertise-front-end = "localhost:9092"
machine-front-end = ["audit=127.0.0.1:9192"]
advertise-machine-front-end = ["audit=localhost:9192"]
name = "Zo\N{LATIN SMALL LETTER E WITH DIAERESIS}"
zone = "rack-1"
machine = "counter:Counter"
shards = ["kv=12"]
replicas = ["kv=3"]
join = ["127.0.0.1:7001", "127.0.0.1:7002"]
learner = true
replace = "n3"
initial-cluster = ["127.0.0.1:7001", "127.0.0.1:7002"]
initial-size = 2
cluster = ["127.0.0.1:7003", "127.0.0.1:7004"]
tls-ca = "~/ca.pem"
tls-cert = "n1.pem"
tls-key = "n1.key"
tls-mutual = true
tls-name = "n1"
token = "abc"
insecure = false
accept-code = "5f1d"
release = "2.0"
per-host = "settings"
access = "access.toml"
election-timeout = "500ms"
heartbeat = "50ms"
thrifty = true
snapshot-entries = 7
snapshot-bytes = "3 MiB"
snapshot-age = 10.5
keep-entries = 0
keep-bytes = 1024
keep-age = 0
most-bytes = "2 GiB"
event-bytes = "1 MiB"
drain = 2
log-json = true
parent-fd = 3
http-on-demand = true
http-fd = 4
check-seconds = 3
disk-factory = "module:factory"
"""


def as_flags() -> list[str]:
    """The same settings as a shell would hand them over."""
    flags: list[str] = []
    for line in SETTINGS.strip().splitlines():
        key, value = line.split(" = ")
        if value == "true":
            flags.append(f"--{key}")
        elif value != "false":
            for each in value.strip("[]").split(", ") if value.startswith('["') else [value]:
                flags += [f"--{key}", each.strip('"')]
    return flags


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_toml_file_equals_the_flags(encoding: str, tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text(SETTINGS.replace("\n", "\r\n"), encoding)
    assert parse_options(command, "--config", str(file)) == parse_options(command, *as_flags())
    assert parse_options(command, "--config", str(file))["data_dir"] == Path.home() / "n1"


def test_the_toml_file_of_these_tests_has_every_flag() -> None:
    flags = {flag for option in command.params if isinstance(option, click.Option) for flag in option.opts}
    tried = {"--" + line.split(" = ")[0] for line in SETTINGS.strip().splitlines()}
    assert flags - tried == {"--config"}


def test_one_address_to_join_needs_no_list(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text('data-dir = "n1"\njoin = "127.0.0.1:7001"')
    assert list(map(str, parse_options(command, "--config", str(file))["join"])) == ["127.0.0.1:7001"]
