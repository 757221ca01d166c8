"""A node switches only to TLS files with which nodes can connect, and otherwise serves and dials as before."""

import shutil
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from unittest.mock import AsyncMock, Mock

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519
from cryptography.x509.oid import ExtendedKeyUsageOID as Use

from raftlog.admin.certificates import Authority
from raftlog.server import Server
from raftlog.server.runtime import certificate_renewal
from raftlog.server.runtime.certificate_renewal import CertificateRenewal
from raftlog.transport import tls_credentials
from raftlog.transport.address import Address
from raftlog.transport.tls import BadTlsFiles, TlsFiles
from raftlog.transport.tls_grpc import CertificateNotReplaced, CertificateUnusable
from raftlog.transport.tls_reload import ServerTls
from tests.support.servers import options

pytestmark = pytest.mark.real
PEM = serialization.Encoding.PEM
HOST = "n1.example"


def files_in(folder):
    Authority(folder).certify_node("node", (HOST,), days=30)
    return TlsFiles(folder / "ca.pem", folder / "node.pem", folder / "node.key", mutual=True)


@pytest.fixture
def files(tmp_path):
    return files_in(tmp_path / "used")


def issue(folder, name="node", *, by="ca", days=(-1, 30), hosts=(HOST,), uses=None, key=None):
    """Write a key and a certificate. Without `hosts`, the certificate is an intermediate authority's."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    builder = x509.CertificateBuilder(
        x509.load_pem_x509_certificate((folder / f"{by}.pem").read_bytes()).subject,
        x509.Name.from_rfc4514_string(f"CN={name}"),
        key.public_key(),
        x509.random_serial_number(),
        *(datetime.now(UTC) + timedelta(days=day) for day in days),
    ).add_extension(x509.BasicConstraints(ca=not hosts, path_length=None), critical=True)
    if hosts:
        builder = builder.add_extension(x509.SubjectAlternativeName(map(x509.DNSName, hosts)), critical=False)
    if uses:
        builder = builder.add_extension(x509.ExtendedKeyUsage(uses), critical=False)
    (folder / f"{name}.key").write_bytes(
        key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    signer = serialization.load_pem_private_key((folder / f"{by}.key").read_bytes(), None)
    (folder / f"{name}.pem").write_bytes(builder.sign(signer, hashes.SHA256()).public_bytes(PEM))


class Node:
    """The credentials of a node without ports."""

    def __init__(self, files, peers=(), host=HOST):
        self.tls = ServerTls(files)
        self.tls.grpc.replace = AsyncMock()
        self.dialer = self.tls.outgoing()
        self.skipped = Mock()
        self.renewal = CertificateRenewal(self.tls, self.skipped, hosts=lambda: [host], peers=lambda: peers)

    def in_use(self):
        dialing = self.dialer.credentials(), self.dialer.ssl_context()
        return *dialing, self.tls.http_context.latest, self.tls.grpc.replace.call_count

    async def assert_accepts(self):
        before = self.in_use()
        await self.renewal.reload()
        assert all(old != new for old, new in zip(before, self.in_use(), strict=True))

    async def assert_rejects(self, reason):
        before = self.in_use()
        with pytest.raises((BadTlsFiles, CertificateNotReplaced), match=reason):
            await self.renewal.reload()
        assert self.in_use() == before


@pytest.mark.parametrize(
    "mistake, reason",
    [
        ({"days": (-9, -1)}, "has expired"),
        ({"days": (1, 9)}, "not yet valid"),
        ({"uses": [Use.SERVER_AUTH]}, "as a client's certificate"),
        ({"uses": [Use.CLIENT_AUTH]}, "as a server's certificate"),
        ({"hosts": ["n2.example", "localhost"]}, f"not valid for '{HOST}'"),
    ],
)
async def test_a_certificate_that_peers_would_reject_is_not_used(files, mistake, reason):
    node = Node(files)
    issue(files.ca.parent, **mistake)
    await node.assert_rejects(reason)
    issue(files.ca.parent)
    await node.assert_accepts()


@pytest.mark.parametrize(
    "mistake, mutual, reason",
    [
        ({"days": (-9, -1)}, True, "has expired"),
        ({"uses": [Use.SERVER_AUTH]}, True, "as a client's certificate"),
        ({"uses": [Use.CLIENT_AUTH]}, False, "as a server's certificate"),
        ({"uses": [Use.SERVER_AUTH]}, False, None),
        ({}, True, None),
    ],
)
async def test_a_starting_node_says_why_peers_will_reject_its_certificate(
    files, tmp_path, mistake, mutual, reason
):
    issue(files.ca.parent, hosts=("." + HOST, "localhost"), **mistake)
    settings = options(tmp_path / "n1", tls=replace(files, mutual=mutual), listen=Address("localhost", 0))
    logged = []
    async with Server(settings, on_event=lambda text, fields: logged.append((text, fields.get("level")))):
        rejections = [(text, level) for text, level in logged if "would reject" in text]
    assert [(reason in text, level) for text, level in rejections] == ([(True, "warning")] if reason else [])


@pytest.mark.parametrize("name", ["*.example", "a" * 64 + ".example"])
def test_the_startup_trial_ignores_names(files, name):
    issue(files.ca.parent, hosts=(name,))
    assert tls_credentials.NodeCredentials(files).why_rejected() is None


async def test_a_certificate_needs_its_chain(files):
    folder = files.ca.parent
    node = Node(files)
    issue(folder, "intermediate", hosts=())
    issue(folder, by="intermediate")
    await node.assert_rejects("issuer")
    files.cert.write_bytes(files.cert.read_bytes() + (folder / "intermediate.pem").read_bytes())
    await node.assert_rejects("path length")


@pytest.mark.parametrize("copied", [["ca.pem"], ["node.pem", "node.key"]])
async def test_the_authorities_must_match_the_certificate(files, tmp_path, copied):
    node, other = Node(files), files_in(tmp_path / "other").ca.parent
    for name in copied:
        shutil.copy(other / name, files.ca.parent)
    await node.assert_rejects("would reject")
    shutil.copytree(other, files.ca.parent, dirs_exist_ok=True)
    await node.assert_accepts()


@pytest.mark.parametrize("can_dial_itself", [True, False])
@pytest.mark.parametrize("kind", [ed25519.Ed25519PrivateKey, ed448.Ed448PrivateKey])
async def test_a_key_that_grpc_cannot_use_is_rejected(files, tmp_path, kind, can_dial_itself):
    node = Node(files if can_dial_itself else replace(files, ca=files_in(tmp_path / "clients").ca))
    issue(files.ca.parent, key=kind.generate())
    await node.assert_rejects("gRPC supports keys")
    issue(files.ca.parent)
    await node.assert_accepts()


async def test_a_renewal_needs_no_purpose_or_name_that_the_node_does_without(files):
    node = Node(replace(files, mutual=False), host="192.0.2.1")
    issue(files.ca.parent, uses=[Use.SERVER_AUTH], hosts=["*.db.example"])
    await node.assert_accepts()
    assert [node.tls.current.covers(host) for host in ("A.db.example", "a.b.db.example", HOST)] == [
        True,
        False,
        False,
    ]


async def test_a_trial_that_cannot_run_has_not_passed(files, monkeypatch):
    node = Node(files)
    with monkeypatch.context() as patch:
        patch.setattr(tls_credentials, "_TRIAL_SECONDS", -1.0)
        await node.assert_rejects("timed out")
    await node.assert_accepts()


async def test_unusable_files_are_tried_again_at_once_only_if_they_change(files, monkeypatch):
    node, check = Node(files), AsyncMock(side_effect=CertificateUnusable("an odd key"))
    monkeypatch.setattr(certificate_renewal, "check_renewal", check)
    for attempts in (1, 2):
        issue(files.ca.parent)
        for _ in range(2):
            await node.assert_rejects("an odd key")
        assert check.call_count == attempts


@pytest.mark.medium
async def test_a_running_peer_must_trust_the_new_authority(files, tmp_path, monkeypatch):
    monkeypatch.setattr(certificate_renewal, "_PEER_RETRY_SECONDS", 0.0)
    of_peer = files_in(shutil.copytree(files.ca.parent, tmp_path / "peer"))
    async with Server(options(tmp_path / "n2", tls=of_peer)) as peer:
        node, new = Node(files, [str(peer.address)]), files_in(tmp_path / "new")
        shutil.copytree(new.ca.parent, files.ca.parent, dirs_exist_ok=True)
        files.ca.write_bytes(of_peer.ca.read_bytes() + new.ca.read_bytes())
        await node.assert_rejects("would cut this node off")
    await node.assert_rejects("would cut this node off")  # its outage does not overturn its verdict
    issue(new.ca.parent)
    for name in ("node.pem", "node.key"):
        shutil.copy(new.ca.parent / name, files.ca.parent)
    await node.assert_accepts()


@pytest.mark.parametrize("lifetimes, days", [([1], 1), ([1, 9], 9), ([90], 30)])
def test_a_certificate_expires_with_its_longest_path(files, lifetimes, days):
    folder, key, issuers = files.ca.parent, ec.generate_private_key(ec.SECP256R1()), b""
    for lifetime in lifetimes:
        issue(folder, "middle", days=(-1, lifetime), hosts=(), key=key)
        issuers += (folder / "middle.pem").read_bytes()
    issue(folder, by="middle")
    files.cert.write_bytes(files.cert.read_bytes() + issuers)
    assert round((files.certificate_ends() - datetime.now(UTC).timestamp()) / 86_400) == days


def test_an_expiry_that_cannot_be_read_is_reported(files, monkeypatch):
    assert not Node(files).skipped.report.called
    monkeypatch.setattr(x509, "load_pem_x509_certificate", Mock(side_effect=ValueError))
    assert Node(files).skipped.report.call_args.args[0] == "certificate_expiry"
