"""Probes on real connections: of asyncio clients, and from the threads of blocking callers."""

import asyncio
import gc
import weakref
from collections import deque
from contextlib import AsyncExitStack
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from raftlog import BlockingClient
from raftlog.admin import Operator
from raftlog.admin.bootstrap import initialise
from raftlog.client.engine.engine import Engine
from raftlog.client.engine.witnessed_reads import BlockingRound
from raftlog.client.probes import BlockingProbes
from raftlog.server import ServeOptions, Server
from raftlog.transport.client.frames import LeaderReport, Report, encode_report_frame
from raftlog.transport.client.grpc_link import GrpcDialer
from statemachines.kv import KeyValue
from tests.support.polling import wait_until
from tests.support.servers import HERE, member


def test_a_late_report_never_answers_a_later_probe():
    frames = deque()
    link = SimpleNamespace(send=len, receive=lambda _: frames.popleft() if frames else None, shut_down=None)
    probes = BlockingProbes(link, lambda: 0.0)
    for number in (1, 2, 3):
        assert probes.try_ask(0)
        assert not probes.try_ask(0)
        assert probes.receive(0) is None
        frames.append(encode_report_frame(Report(number, [LeaderReport(1, number)])))
    assert probes.try_ask(0)
    frames.append(encode_report_frame(Report(4, [LeaderReport(1, 4)])))
    assert probes.receive(0).term == 4


@pytest.mark.real
async def test_a_dialer_releases_a_closed_link_and_with_it_the_connection(tmp_path):
    async with member(tmp_path) as server:
        dialer = GrpcDialer()
        link = weakref.ref(await dialer.dial(server.advertised))
        await link().close()
        gc.collect()
        assert link() is None


@pytest.mark.real
@pytest.mark.medium
@pytest.mark.parametrize("direct_port", [None, 0])
async def test_blocking_callers_use_witnesses(tmp_path, direct_port):
    servers = []

    def witnessed():
        return sum(server.node.replica(0).counts.witnessed_reads for server in servers)

    def main():
        with BlockingClient([server.advertised for server in servers], deadline=60) as client:

            def read_until(condition):
                wait_until(lambda: client.call(KeyValue.get, "key").value and condition(), interval=0.001)

            client.call(KeyValue.put, "key", b"value")
            read_until(lambda: witnessed() > 20)
            if direct_port is None:
                return
            # An interrupted thread keeps its connection, so the next probe needs another connection.
            with (
                patch.object(BlockingProbes, "receive", side_effect=KeyboardInterrupt),
                pytest.raises(KeyboardInterrupt),
            ):
                read_until(lambda: False)
            with (
                patch.object(BlockingRound, "wait", return_value=False) as wait,
                patch.object(Engine, "resume", autospec=True, side_effect=Engine.resume) as resume,
            ):
                read_until(lambda: wait.called)
            assert resume.call_args.args[-1] is None, "the unconfirmed result is discarded"

    async with AsyncExitStack() as stack, Operator() as operator:
        for name in ("n1", "n2", "n3"):
            options = ServeOptions(
                data_dir=tmp_path / name, name=name, listen=HERE, machine=KeyValue, direct_port=direct_port
            )
            servers.append(await stack.enter_async_context(Server(options)))
        await initialise(operator, [server.advertised for server in servers], wait=60)
        await asyncio.to_thread(main)
