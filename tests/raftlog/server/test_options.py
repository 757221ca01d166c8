"""The checks of addresses and server options, before anything is written or opened."""

from pathlib import Path

import pytest

from raftlog.server import Address, BadAddress, BadOptions, ServeOptions
from raftlog.transport.tls import TlsFiles
from statemachines.counter import Counter
from tests.raftlog.checks.careless import ClassBody, Unannotated


@pytest.mark.parametrize(
    "text, host, port",
    [("127.0.0.1:7001", "127.0.0.1", 7001), ("localhost:0", "localhost", 0), ("[::1]:65535", "::1", 65535)],
)
def test_a_parsed_address_is_formatted_as_it_was_written(text: str, host: str, port: int) -> None:
    assert Address.parse(text) == Address(host, port)
    assert str(Address.parse(text)) == text


@pytest.mark.parametrize(
    "text", ["", "host", "host:", ":7001", "host:65536", "host:-1", "::1:7001", "a b:1", "host:7001\n"]
)
def test_an_invalid_address_is_refused_and_quoted(text: str) -> None:
    with pytest.raises(BadAddress, match="is not a valid address: write host:port"):
        Address.parse(text)


@pytest.mark.parametrize(
    "host, loopback",
    [
        ("127.0.0.1", True),
        ("127.8.8.8", True),
        ("::1", True),
        ("localhost", True),
        ("0.0.0.0", False),
        ("::", False),
        ("10.0.0.1", False),
        ("example.org", False),
        ("localhost.example.org", False),
    ],
)
def test_only_localhost_and_loopback_ips_count_as_loopback(host: str, loopback: bool) -> None:
    assert Address(host, 1).loopback is loopback


def options(tmp_path: Path, **changes: object) -> ServeOptions:
    return ServeOptions(**{"data_dir": tmp_path / "n1", "machine": Counter, **changes})


def test_beyond_loopback_a_server_needs_tls_or_insecure(tmp_path: Path) -> None:
    outside = Address("10.0.0.1", 7001)
    with pytest.raises(BadOptions, match=r"--tls-ca.*--insecure"):
        options(tmp_path, listen=outside)
    assert options(tmp_path, listen=outside, insecure=True).listen == outside


@pytest.mark.parametrize("port", ["listen", "http", "front_end", "machine_front_ends"])
def test_beyond_loopback_every_port_needs_authenticated_clients(tmp_path: Path, port: str) -> None:
    outside, tls = Address("10.0.0.1", 7001), TlsFiles(Path("ca.pem"))
    ports = {port: {"topics": outside} if port == "machine_front_ends" else outside}
    with pytest.raises(BadOptions, match="--tls-mutual or --access, or --insecure"):
        options(tmp_path, **ports, tls=tls)
    for remedy in (
        {"tls": TlsFiles(Path("ca.pem"), mutual=True)},
        {"tls": tls, "access": Path("access.toml")},
        {"tls": tls, "insecure": True},
    ):
        assert getattr(options(tmp_path, **ports, **remedy), port) == ports[port]


def test_a_wildcard_address_cannot_be_advertised(tmp_path: Path) -> None:
    everywhere = Address("0.0.0.0", 7001)
    with pytest.raises(BadOptions, match="--advertise"):
        options(tmp_path, listen=everywhere, insecure=True)
    with pytest.raises(BadOptions, match="cannot be dialed"):
        options(tmp_path, advertise=everywhere)
    named = options(tmp_path, listen=everywhere, insecure=True, advertise=Address("db1", 7001))
    assert named.listen == everywhere


def test_the_node_name_defaults_to_that_of_the_directory(tmp_path: Path) -> None:
    assert options(tmp_path).display_name == "n1"
    assert options(tmp_path, name="left").display_name == "left"
    with pytest.raises(BadOptions, match="not usable"):
        options(tmp_path, name="a name")


def test_checking_options_creates_no_files(tmp_path: Path) -> None:
    options(tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_a_machines_name_must_fit_into_the_identity_file() -> None:
    class Long(Counter):
        name = "x" * 471

    with pytest.raises(BadOptions, match="longer than 470 bytes"):
        ServeOptions(data_dir=Path("n1"), machine=Long)


def test_a_machine_that_no_snapshot_can_hold_is_refused() -> None:
    with pytest.raises(BadOptions, match=r"Unannotated\.total is set but not annotated"):
        ServeOptions(data_dir=Path("n1"), machine=Unannotated)


@pytest.mark.parametrize(
    "classes", [{"machine": ClassBody}, {"machine": Counter, "further_machines": {"notes": ClassBody}}]
)
def test_a_class_whose_state_a_restart_would_lose_is_refused(classes) -> None:
    with pytest.raises(BadOptions, match=r"careless\.py:\d+: ClassBody\.texts belongs to the class"):
        ServeOptions(data_dir=Path("n1"), **classes)


def test_a_class_that_is_not_a_state_machine_is_refused() -> None:
    with pytest.raises(BadOptions, match="Path is no state machine: make it a subclass"):
        ServeOptions(data_dir=Path("n1"), machine=Path)
