"""`raftlog cert`: files that other TLS libraries accept, and keys that are never lost."""

import stat
import subprocess

import pytest

from raftlog.transport.tls import TlsFiles
from tests.raftlog.transport.certificates import openssl
from tests.support.processes import raftlog


def test_certificates_are_for_what_they_say_and_their_keys_for_the_owner(tmp_path):
    made = tmp_path / "made"
    assert raftlog("cert", made, "n1", "n2=10.0.0.2,db.example", "--client", "shop").code == 0
    for key in made.glob("*.key"):
        assert stat.S_IMODE(key.stat().st_mode) == 0o600
    TlsFiles(made / "ca.pem", made / "n2.pem", made / "n2.key").server_credentials()

    def verifies(name, *asked):
        command = [openssl(), "verify", "-x509_strict", "-CAfile", made / "ca.pem", *asked]
        return (
            subprocess.run([*command, made / f"{name}.pem"], capture_output=True, check=False).returncode == 0
        )

    assert verifies("n2", "-purpose", "sslserver", "-verify_ip", "10.0.0.2")
    assert verifies("n2", "-purpose", "sslclient", "-verify_hostname", "db.example")
    assert not verifies("n1", "-verify_ip", "10.0.0.2")
    assert verifies("shop", "-purpose", "sslclient")
    assert not verifies("shop", "-purpose", "sslserver"), "a client could pass for a node"


def test_a_repeated_command_renews_for_the_same_keys_and_hosts(tmp_path):
    assert raftlog("cert", tmp_path, "n1=10.0.0.1").code == 0
    before = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    again = raftlog("cert", tmp_path, "n1", "--client", "operator")
    after = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    assert "renewed, for 10.0.0.1" in again.out
    assert {name for name in before if before[name] != after[name]} == {"n1.pem"}
    assert after.keys() - before.keys() == {"operator.pem", "operator.key"}


def test_the_commands_that_it_prints_give_each_node_an_address(tmp_path):
    made = raftlog("cert", tmp_path / "made", "a=127.0.0.1", "b", "c=10.0.0.3", "d=127.0.0.1")
    assert "raftlog init 127.0.0.1:7001 127.0.0.1:7002 10.0.0.3:7001 127.0.0.1:7003" in made.out


def test_a_further_node_joins_those_that_have_certificates(tmp_path):
    assert raftlog("cert", str(tmp_path), "n1=10.0.0.1", "n2", "--client", "ops").code == 0
    made = raftlog("cert", str(tmp_path), "n4=10.0.0.4")
    assert "--listen 10.0.0.4:7001 --join 10.0.0.1:7001" in made.out
    assert "raftlog init" not in made.out
    assert "raftlog serve" not in raftlog("cert", str(tmp_path), "n4").out, "it is renewed"


def test_an_authority_without_its_key_is_not_replaced(tmp_path):
    assert raftlog("cert", tmp_path, "n1").code == 0
    (tmp_path / "ca.key").rename(tmp_path / "elsewhere")
    refused = raftlog("cert", tmp_path, "n2")
    assert refused.code == 1
    assert "is here without its key" in refused.error
    assert not (tmp_path / "n2.key").exists()


@pytest.mark.parametrize("node", ["ca", "n1=", "n1=a/b", "n1=a:b", "../n1"])
def test_names_that_make_no_certificate_are_refused(tmp_path, node):
    assert raftlog("cert", tmp_path / "made", node).code == 2
    assert not (tmp_path / "made").exists()


def test_a_wildcard_needs_a_domain_that_tls_accepts(tmp_path) -> None:
    done = raftlog("cert", tmp_path, "all=*.db.example.com")
    assert (done.code, "*.db.example.com" in done.out, "--listen" in done.out) == (0, True, False)
    for host in ("*.db", "*.0.0.1"):
        assert "wildcard" in raftlog("cert", tmp_path, f"all={host}").err
    assert raftlog("cert", tmp_path, "all=*.*.example.com").code == 2
