"""A node serves bursts of TLS connections on every port while its certificate is renewed again and again."""

import asyncio
import ssl
import statistics
from collections import Counter
from pathlib import Path
from typing import NamedTuple

import pytest

from raftlog.admin import Operator
from raftlog.admin.bootstrap import initialise
from raftlog.admin.certificates import Authority
from raftlog.client import Client
from raftlog.core.ids import ClusterId
from raftlog.transport.address import Address
from raftlog.transport.tls import TlsFiles
from statemachines import counter
from tests.support.processes import TIMEOUT, running_node

pytestmark = [pytest.mark.real, pytest.mark.linux]

BURST = 32
DIRECT_BURST = 4
"""The direct port keeps only a few connections that have not yet shown a ticket."""
RELOADED = "certificates were read again"


class Usage(NamedTuple):
    descriptors: float
    threads: float
    mebibytes: float

    @classmethod
    def of(cls, pid):
        process = Path(f"/proc/{pid}")
        status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
        descriptors = len(list((process / "fd").iterdir()))
        return cls(descriptors, int(status["Threads"]), int(status["VmRSS"].split()[0]) / 1024)

    @classmethod
    def median(cls, samples):
        return cls(*map(statistics.median, zip(*samples, strict=True)))


async def burst(context, port, size):
    """Open `size` connections at once, and return the certificates that the node presented."""

    async def connect():
        _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
        certificate = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        writer.transport.abort()
        return certificate

    return set(await asyncio.gather(*(connect() for _ in range(size))))


@pytest.mark.parametrize(
    "connections, renewals",
    [pytest.param(2_000, 4, marks=pytest.mark.slow), pytest.param(100_000, 200, marks=pytest.mark.accept)],
)
async def test_a_node_survives_connection_storms_through_renewals(tmp_path, connections, renewals):
    authority = Authority(tmp_path)
    authority.certify_node("node", (), days=30)
    authority.certify_client("client", days=30)
    ca, cert, key = (tmp_path / name for name in ("ca.pem", "node.pem", "node.key"))
    tls = TlsFiles(ca, tmp_path / "client.pem", tmp_path / "client.key")
    context = tls.client_context()
    context.set_alpn_protocols(["h2", "http/1.1"])
    flags = ["--machine", "statemachines.counter:Counter", "--http", "127.0.0.1:0", "--direct-port", "0"]
    flags += ["--tls-mutual", f"--tls-ca={ca}", f"--tls-cert={cert}", f"--tls-key={key}"]
    # With this variable, glibc overwrites freed memory, so that a use-after-free crashes instead of going unnoticed.
    with running_node(tmp_path / "n1", *flags, environ={"MALLOC_PERTURB_": "165"}) as node:
        address = str(node.event("listening")["address"])
        async with Operator(tls) as operator:
            await initialise(operator, [address], ClusterId(5))
            status = await operator.status(address)
        node.event("serving")
        grpc_port = Address.parse(address).port
        other_ports = (int(status.http_url.rstrip("/").rpartition(":")[2]), status.direct.port)
        opened, samples = Counter(), []

        async def storm(port):
            size = DIRECT_BURST if port == status.direct.port else BURST
            opened[port] += size
            return await burst(context, port, size)

        async with Client([address], tls=tls) as client:
            for renewal in range(1, renewals + 1):
                authority.certify_node("node", (), days=30)
                # The storm goes on until the node has switched, so that every switch happens among connections.
                async with asyncio.timeout(TIMEOUT):
                    while (
                        sum(RELOADED in line for line in node.lines) < renewal
                        or opened[grpc_port] < connections * renewal / renewals
                    ):
                        await storm(grpc_port)
                for port in (grpc_port, *other_ports):
                    assert await storm(port) == {ssl.PEM_cert_to_DER_cert(cert.read_text())}
                assert await client.call(counter.Counter.add, 1) == renewal
                samples.append(Usage.of(node.process.pid))

        node.process.terminate()
        assert node.end() == 0, node.lines
    assert not [line for line in node.lines if not line.startswith("{") or "Traceback" in line]
    quarter = renewals // 4
    early, late = Usage.median(samples[quarter : 2 * quarter]), Usage.median(samples[-quarter:])
    print(f"{opened[grpc_port]} gRPC connections of {opened.total()}; early {early}, late {late}")  # noqa: T201
    assert late.descriptors <= early.descriptors + 2 * BURST
    assert late.threads <= early.threads + 8
    assert late.mebibytes <= early.mebibytes + 16
