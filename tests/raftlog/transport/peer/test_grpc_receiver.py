"""A stream that is ended while its welcome is being written."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import grpc

from raftlog.transport.limits import TransportLimits
from raftlog.transport.peer import grpc_receiver


async def test_the_first_write_is_not_cancelled(monkeypatch):
    """gRPC would send the stream's headers a second time with its status, and fail: the sender learns no reason."""
    monkeypatch.setattr(grpc_receiver, "encode_welcome", lambda verdict: b"")
    service, written = (
        grpc_receiver.PeerService(Mock(), TransportLimits(), Mock(), Mock(), Mock(), Mock()),
        [],
    )

    async def write(packet):
        service.end_rejected_streams()  # the mock refuses
        await asyncio.sleep(0)
        written.append(packet)

    ended = await asyncio.create_task(service._admit_and_receive(Mock(), SimpleNamespace(write=write)))
    assert (written, ended.code) == ([b""], grpc.StatusCode.FAILED_PRECONDITION)
