"""Runs the commands of docs/http.md, and the wire protocol's request for grpcurl."""

import shlex
import shutil
from pathlib import Path

import pytest
from google.protobuf import json_format

from raftlog.pb import client_pb2 as pb
from raftlog.transport.client.grpc_link import GrpcDialer
from statemachines.kv import KeyValue
from tests.docs.reader import follow
from tests.support import ROOT
from tests.support.processes import TIMEOUT
from tests.support.servers import member

pytestmark = pytest.mark.real


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
def test_a_reader_gets_what_the_page_promises(tmp_path: Path) -> None:
    sections = [
        "call-a-method",
        "handle-errors-and-retries",
        "read-and-write-keys",
        "receive-events",
        "call-without-the-http-port",
    ]
    assert follow("docs/http.md", tmp_path, sections=sections) == 6


async def test_the_request_for_grpcurl_is_applied_each_time_that_it_is_sent(tmp_path: Path) -> None:
    """Sends the page's JSON as grpcurl would, so that the test does not need grpcurl."""
    lines = (ROOT / "docs/contributing/protocol.md").read_text(encoding="utf-8").splitlines()
    (line,) = (line for line in lines if line.startswith("grpcurl "))
    *_, body, _, method = shlex.split(line)
    request = json_format.Parse(body, pb.CallRequest()).SerializeToString()
    async with member(tmp_path, KeyValue) as server:
        dialer = GrpcDialer()
        try:
            for version in ("1", "2"):
                encoded = await dialer.call(server.advertised, f"/{method}", request, timeout=TIMEOUT)
                reply = pb.CallReply.FromString(encoded)
                assert (reply.outcome, reply.result_json) == (pb.OUTCOME_OK, version)
        finally:
            await dialer.close()
