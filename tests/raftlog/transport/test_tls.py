"""TLS between nodes and for clients: trusted and refused certificates, and errors for unusable files."""

from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

import grpc
import pytest

from raftlog.transport.client.grpc_link import GrpcDialer, UnaryCallFailed
from raftlog.transport.limits import Lane
from raftlog.transport.tls import BadTlsFiles, TlsFiles
from tests.raftlog.transport.certificates import make_authority, make_certificate, openssl
from tests.raftlog.transport.peer.contract_environments import GrpcEnvironment, run_over_grpc
from tests.raftlog.transport.peer.transport_contract import (
    N1,
    N2,
    Scenario,
    a_peer_that_restarts_at_its_address_is_found_again,
    identity_of,
)
from tests.raftlog.transport.peer.transport_contract import (
    frames_arrive_in_order_within_a_lane as frames_arrive,
)
from tests.support.processes import program_output

pytestmark = pytest.mark.real


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("tls")
    ours = make_authority(folder, "ca")
    theirs = make_authority(folder, "other-ca")
    make_certificate(folder, "node", names="IP:127.0.0.1,DNS:n1.example", authority=ours)
    make_certificate(folder, "elsewhere", names="DNS:n9.example", authority=ours)
    make_certificate(folder, "foreign", names="IP:127.0.0.1", authority=theirs)
    return folder


def files(folder: Path, name: str = "node", *, ca: str = "ca", mutual: bool = False) -> TlsFiles:
    return TlsFiles(folder / f"{ca}.pem", folder / f"{name}.pem", folder / f"{name}.key", mutual=mutual)


@pytest.mark.medium
@pytest.mark.parametrize("mutual", [False, True], ids=["one-sided", "mutual"])
@pytest.mark.parametrize("scenario", [frames_arrive, a_peer_that_restarts_at_its_address_is_found_again])
async def test_the_contract_holds_over_tls(scenario: Scenario, folder: Path, mutual: bool) -> None:
    await run_over_grpc(scenario, tls=files(folder, mutual=mutual))


async def call(server: TlsFiles, client: TlsFiles | None) -> grpc.StatusCode:
    """How a call to a node ends; UNIMPLEMENTED when it got through, since nobody serves it."""
    async with AsyncExitStack() as stack:
        party = await GrpcEnvironment(stack, server).start(identity_of(N1))
        dialer = GrpcDialer(tls=client)
        try:
            await dialer.call(party.address, "/raftlog.pb.Nobody/Serves", b"", timeout=120)
        except UnaryCallFailed as failed:
            return failed.code
        raise AssertionError("nobody serves that call")


async def test_a_client_needs_the_authority_and_where_asked_a_certificate(folder: Path) -> None:
    ours, theirs = files(folder), files(folder, "foreign", ca="other-ca")
    bare = TlsFiles(folder / "ca.pem")
    mutual = replace(ours, mutual=True)
    through, refused = grpc.StatusCode.UNIMPLEMENTED, grpc.StatusCode.UNAVAILABLE
    for server, client, outcome in [
        (ours, ours, through),
        (ours, bare, through),
        (ours, theirs, refused),
        (ours, None, refused),
        (mutual, ours, through),
        (mutual, bare, refused),
        (mutual, TlsFiles(folder / "ca.pem", folder / "foreign.pem", folder / "foreign.key"), refused),
        (theirs, ours, refused),
    ]:
        assert await call(server, client) is outcome, (server, client)


async def test_the_certificate_must_name_the_host_that_was_dialed(folder: Path) -> None:
    elsewhere = files(folder, "elsewhere")
    assert await call(elsewhere, elsewhere) is grpc.StatusCode.UNAVAILABLE
    overridden = replace(elsewhere, name_override="n9.example")
    assert await call(elsewhere, overridden) is grpc.StatusCode.UNIMPLEMENTED


async def test_a_peer_without_tls_is_reported_and_not_reached(folder: Path) -> None:
    async with AsyncExitStack() as stack:
        safe, open_ = GrpcEnvironment(stack, files(folder)), GrpcEnvironment(stack)
        one, two = await safe.start(identity_of(N1)), await open_.start(identity_of(N2, boot=2))
        one.connect_to(two)
        two.connect_to(one)
        await one.events.until_reported(f"no stream to node {N2:016x}")
        await two.events.until_reported(f"no stream to node {N1:016x}")
        assert not one.transport.send(N2, Lane.URGENT, b"?")


def test_an_authority_file_may_hold_non_ascii_text(folder: Path) -> None:
    bundle = folder / "bundle.pem"
    bundle.write_text(
        "F\N{LATIN SMALL LETTER O WITH DOUBLE ACUTE}tan\u00fas\u00edtv\u00e1ny\n"
        + (folder / "ca.pem").read_text()
    )
    assert TlsFiles(bundle).channel_credentials()


def test_bad_files_are_named(folder: Path) -> None:
    good = files(folder)
    garbage = folder / "garbage.pem"
    garbage.write_text("no certificate at all")
    (folder / "empty.pem").write_text("\n")
    for name in ("ca.pem", "node.pem"):
        (folder / f"marked-{name}").write_text((folder / name).read_text(), "utf-8-sig")
    locked = folder / "locked.key"
    openssl()
    program_output(
        ["openssl", "ec", "-in", folder / "node.key", "-aes128", "-passout", "pass:x", "-out", locked]
    )
    for tls, words in [
        (
            replace(good, ca=folder / "none.pem"),
            "certificate authority .*none.pem cannot be read: No such file",
        ),
        (replace(good, cert=folder / "none.pem"), "TLS certificate .*none.pem cannot be read: No such file"),
        (replace(good, key=folder), "TLS key .* cannot be read: Is a directory"),
        (replace(good, ca=garbage), "garbage.pem holds no PEM certificate"),
        (replace(good, cert=garbage), "node.key is not the unencrypted key of .*garbage.pem"),
        (replace(good, key=folder / "foreign.key"), "foreign.key is not the unencrypted key of .*node.pem"),
        (replace(good, key=locked), "locked.key is not the unencrypted key of .*node.pem"),
        (replace(good, ca=folder / "empty.pem"), "certificate authority .*empty.pem is empty"),
        (replace(good, cert=folder / "empty.pem"), "TLS certificate .*empty.pem is empty"),
        (replace(good, ca=folder / "marked-ca.pem"), "marked-ca.pem begins with a byte-order mark"),
        (replace(good, cert=folder / "marked-node.pem"), "marked-node.pem begins with a byte-order mark"),
        (replace(good, ca=Path("/dev/zero")), "/dev/zero cannot be read: it is larger than"),
        (replace(good, key=None), "certificate comes without its key"),
        (replace(good, cert=None), "key comes without its certificate"),
    ]:
        with pytest.raises(BadTlsFiles, match=words):
            tls.server_credentials()
        with pytest.raises(BadTlsFiles, match=words):
            tls.channel_credentials()
    with pytest.raises(BadTlsFiles, match="needs its certificate and key"):
        TlsFiles(folder / "ca.pem").server_credentials()
