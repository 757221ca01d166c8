"""The manual's examples yield configurations that stay on loopback and that `raftlog serve` accepts."""

import re
import tomllib
from pathlib import Path

from jepsen_like.real.rehearsal.configuration import nginx_config, node_config
from raftlog.cli.commands.serve import command
from tests.docs.pages import blocks


def test_the_proxy_differs_from_the_guide_only_in_addresses_and_paths() -> None:
    (site,) = blocks("deployment#put-http-behind-a-proxy", "nginx")
    config = nginx_config(20_000, [20_001, 20_002, 20_003], Path("/certs"))
    changed = [line.split()[0] for line in site.splitlines() if line not in config]
    assert set(changed) == {
        "server",
        "listen",
        "ssl_certificate",
        "ssl_certificate_key",
        "proxy_ssl_trusted_certificate",
    }
    assert set(re.findall(r"\d+\.\d+\.\d+\.\d+", config)) == {"127.0.0.1"}
    assert "/etc/" not in config


def test_a_node_keeps_the_guides_mutual_tls_on_loopback() -> None:
    config = node_config("n2", {"grpc": 1, "direct": 2, "http": 3, "kafka": 4, "blobs": 5}, ["127.0.0.1:1"])
    settings = tomllib.loads(config)
    assert settings["tls-mutual"] is True
    assert {f"--{key}" for key in settings} <= {flag for option in command.params for flag in option.opts}
    assert set(re.findall(r"\d+\.\d+\.\d+\.\d+", config)) == {"127.0.0.1"}
    assert '"/' not in config


def test_the_plain_node_has_no_tls_and_no_roles() -> None:
    ports = {"grpc": 1, "direct": 2, "http": 3, "kafka": 4, "blobs": 5}
    assert not re.search("tls|access", node_config("plain", ports, ["127.0.0.1:1"], tls=False))
