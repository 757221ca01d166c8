"""A rejected request is freed at once. `GcTuner` may freeze a reference cycle, which then stays for ever."""

import gc
import tracemalloc

import grpc
import pytest

from raftlog.transport.tls import TlsFiles
from tests.raftlog.server.entrances import ALL, entrances
from tests.support.polling import until

pytestmark = [pytest.mark.real, pytest.mark.slow]
SIZE = 1_500_000


def large_blocks():
    """Return the sizes of the large blocks that the node's code, or a library below it, has allocated."""
    traces = tracemalloc.take_snapshot().traces
    return [
        (trace.size, str(trace.traceback[-1]))
        for trace in traces
        if trace.size >= SIZE and "/tests/" not in trace.traceback[-1].filename
    ]


async def test_rejected_requests_leave_no_cycles_that_hold_their_bodies(tmp_path):
    async with entrances(tmp_path) as node:
        gc.disable()
        tracemalloc.start()
        try:
            for name in ALL:
                for caller in ("reader",) if name == "front_end" else ("reader", "writer"):
                    assert await getattr(node, name)("x" * SIZE, caller, None) in ("forbidden", "too large")
            for token in ("reader", "unknown"):
                credentials = TlsFiles(tmp_path / "ca.pem", token=token).channel_credentials()
                async with grpc.aio.secure_channel(node.server.advertised, credentials) as channel:
                    garbage = b"\xff" * SIZE
                    for call in (
                        channel.unary_unary("/raftlog.pb.Log/Call")(garbage),
                        channel.stream_stream("/raftlog.pb.Log/Stream")([garbage]),
                        channel.stream_stream("/raftlog.pb.Log/Subscribe")([garbage]),
                    ):
                        assert await call.code() is not grpc.StatusCode.OK
            await until(lambda: not large_blocks(), timeout=20, interval=0.5)
        finally:
            tracemalloc.stop()
            gc.enable()
