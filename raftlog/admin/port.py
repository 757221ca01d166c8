"""`AdminPort`, through which an `Operator` reaches nodes, with its errors and its gRPC adapter.

The in-memory adapter is `raftlog.testing.admin_port.SimAdminPort`.
"""

import asyncio
from typing import Any, Protocol

import grpc
import grpc.aio

from raftlog.admin.methods import AdminMethod
from raftlog.transport.grpc_errors import (
    DENIED,
    GRPC_FAILURES,
    HOST_NOT_IN_CERTIFICATE,
    connection_lost,
    end_reason,
)
from raftlog.transport.grpc_options import open_channel
from raftlog.transport.limits import TransportLimits
from raftlog.transport.tls import TlsFiles
from raftlog.transport.tls_reload import OutgoingTls, outgoing_tls
from raftlog.util.clock import grpc_timeout
from raftlog.util.picklable_error import Portable

_NO_ANSWER_CODES = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)
STILL_EXPORTING = "it is still exporting the rows"
"""How the reason for `StillExporting` begins. The protocol has no field for that error, so the words must stay."""


class Unreachable(Portable, Exception):
    """No node responds at an address. The message gives the address and, if known, the reason."""

    def __init__(self, address: str, reason: str) -> None:
        super().__init__(f"no node responds at {address}: {reason}")
        self.address = address
        self.reason = reason


class StillExporting(Unreachable):
    """A node has the requested snapshot, but needs more time for the copy without the files of tables."""


class Refused(Exception):
    """A node rejected the request. The message gives the node's reason."""


class Absent(Refused):
    """A node does not have the requested data, or no longer has it."""


class Forbidden(Refused):
    """The caller lacks the role that the request needs. Retrying does not help."""


class AdminPort(Protocol):
    """Carries encoded admin requests to nodes."""

    async def send(
        self, address: str, method: AdminMethod[Any, Any], request: bytes, timeout: float
    ) -> bytes:
        """Send one request, and return the encoded response.

        Raises:
            Unreachable: no response came within `timeout` seconds. The node may have executed the request.
            Refused: the node rejected the request.
        """
        ...

    async def close(self) -> None:
        """Close all connections."""
        ...


class GrpcAdminPort:
    """The `AdminPort` over gRPC, with one channel per address."""

    def __init__(self, tls: TlsFiles | OutgoingTls | None = None) -> None:
        self._tls = outgoing_tls(tls)
        self._channels: dict[str, grpc.aio.Channel] = {}

    async def send(
        self, address: str, method: AdminMethod[Any, Any], request: bytes, timeout: float
    ) -> bytes:
        """Send one request. Raises like `AdminPort.send`, and `BadTlsFiles` if a TLS file cannot be used."""
        stub: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = self._channel(address).unary_unary(method.path)
        call = stub(request, timeout=grpc_timeout(timeout))
        try:
            return await call
        except GRPC_FAILURES as error:
            reason = await end_reason(error, call)
            if connection_lost(error) and (channel := self._channels.pop(address, None)) is not None:
                await channel.close()  # the next connection may need newer certificates
            if isinstance(error, asyncio.CancelledError):  # a concurrent request has closed the channel
                raise Unreachable(address, "the connection was lost") from None
            code = error.code() if isinstance(error, grpc.aio.AioRpcError) else grpc.StatusCode.UNKNOWN
            raise error_for_status(address, code, reason) from None

    async def close(self) -> None:
        """Close all channels."""
        for channel in list(self._channels.values()):
            await channel.close()

    def _channel(self, address: str) -> grpc.aio.Channel:
        channel = self._channels.get(address)
        if channel is None:
            channel = self._channels[address] = open_channel(address, self._tls, TransportLimits())
        return channel


def error_for_status(address: str, code: grpc.StatusCode, reason: str) -> Unreachable | Refused:
    """Return the error that stands for the status with which a request to `address` failed."""
    if code in _NO_ANSWER_CODES or reason == HOST_NOT_IN_CERTIFICATE:
        return (StillExporting if STILL_EXPORTING in reason else Unreachable)(address, reason)
    if code is grpc.StatusCode.NOT_FOUND:
        return Absent(f"{address}: {reason}")
    return (Forbidden if code in DENIED else Refused)(f"{address} rejected the request: {reason}")
