"""A running gRPC server receives a certificate only once, and only while its old handshaker factory is pinned."""

import asyncio
import ssl
from contextlib import asynccontextmanager

import grpc.aio
import pytest

from raftlog.admin.certificates import Authority
from raftlog.transport import tls_grpc
from raftlog.transport.grpc_options import server_options
from raftlog.transport.limits import TransportLimits
from raftlog.transport.tls import TlsFiles
from raftlog.transport.tls_grpc import CertificateNotReplaced, GrpcCertificate
from tests.support.polling import until

pytestmark = pytest.mark.real


class RecordingCertificate(GrpcCertificate):
    """Records how many of its own handshakes had received a ServerHello whenever gRPC got a certificate."""

    def __init__(self, files):
        self.pins_at_swaps = []
        super().__init__(files.server_certificate(), mutual=True)

    def _fetch(self):
        certificate = super()._fetch()
        if certificate is not None:
            pins = [each for each in tuple(self._handshakes) if each.get_protocol().first_byte]
            self.pins_at_swaps.append(len(pins))
        return certificate


@pytest.fixture
def files(tmp_path):
    Authority(tmp_path).certify_node("node", (), days=1)
    return TlsFiles(tmp_path / "ca.pem", tmp_path / "node.pem", tmp_path / "node.key", mutual=True)


def renew(files):
    Authority(files.ca.parent).certify_node("node", (), days=1)
    return files.server_certificate()


def on_disk(files):
    return ssl.PEM_cert_to_DER_cert(files.cert.read_text())


@asynccontextmanager
async def serving(files, host="127.0.0.1", connections=None):
    certificate = RecordingCertificate(files)
    server = grpc.aio.server(options=server_options(TransportLimits(), connections=connections))
    port = server.add_secure_port(f"{host}:0", certificate.credentials)
    certificate.set_address(host, port)
    await server.start()
    try:
        yield certificate, port
    finally:
        await server.stop(None)
        certificate.close()


async def presented(files, port):
    context = files.client_context()
    context.set_alpn_protocols(["h2"])
    _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    certificate = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
    writer.transport.abort()
    return certificate


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_a_certificate_is_handed_over_once_and_under_a_pin(files, host):
    async with serving(files, host) as (certificate, port):
        assert await presented(files, port) == on_disk(files)
        assert certificate.pins_at_swaps == []
        await certificate.replace(renew(files))
        assert certificate.pins_at_swaps == [1]
        assert [await presented(files, port) for _ in range(3)] == [on_disk(files)] * 3
        assert certificate.pins_at_swaps == [1]


async def test_without_room_for_the_pin_the_old_certificate_stays(files):
    old = on_disk(files)
    async with serving(files, connections=1) as (certificate, port):
        _, occupant = await asyncio.open_connection("127.0.0.1", port)
        with pytest.raises(CertificateNotReplaced, match="connection limit"):
            await certificate.replace(renew(files))
        occupant.close()

        async def presents_old():
            try:
                return await presented(files, port) == old
            except OSError:  # the server has not yet noticed that the occupant left
                return False

        await until(presents_old)
        assert certificate.pins_at_swaps == []


async def test_an_offer_expires_before_its_pin(files):
    certificate = GrpcCertificate(files.server_certificate(), mutual=True)
    certificate._offer = tls_grpc._Offer(renew(files), deadline=0.0)
    assert certificate._fetch() is None


@pytest.mark.parametrize("wildcard", ["0.0.0.0", "::"])
def test_a_wildcard_is_reached_over_loopback(wildcard):
    assert tls_grpc._local_addresses(wildcard) == ["127.0.0.1", "::1"]
