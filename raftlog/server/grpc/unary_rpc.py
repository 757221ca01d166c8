"""Answers unary gRPC calls of clients and operators: error replies become status codes, a defect ends the server."""

from collections.abc import Awaitable, Callable
from typing import Never

import grpc
import grpc.aio

from raftlog.node.replicas import NoSuchGroup
from raftlog.server.services import CallRefused, Code
from raftlog.shortage import shortage
from raftlog.storage import DiskError, DiskFull

_Context = grpc.aio.ServicerContext[bytes, bytes]
_Unary = Callable[[bytes], Awaitable[bytes]]

_CODES = {
    Code.INVALID_ARGUMENT: grpc.StatusCode.INVALID_ARGUMENT,
    Code.FAILED_PRECONDITION: grpc.StatusCode.FAILED_PRECONDITION,
    Code.UNAVAILABLE: grpc.StatusCode.UNAVAILABLE,
    Code.NOT_FOUND: grpc.StatusCode.NOT_FOUND,
    Code.PERMISSION_DENIED: grpc.StatusCode.PERMISSION_DENIED,
}


async def answer_unary(
    method: _Unary, request: bytes, context: _Context, fail: Callable[[BaseException], None]
) -> bytes:
    """Answer one unary call, or end it with the status code of its refusal."""
    try:
        return await method(request)
    except CallRefused as refused:
        await _abort(context, _CODES[refused.code], refused)
    except NoSuchGroup as refused:  # it has ended meanwhile
        await _abort(context, grpc.StatusCode.FAILED_PRECONDITION, refused)
    except DiskError as refused:
        full = isinstance(refused, DiskFull)
        await _abort(
            context, grpc.StatusCode.RESOURCE_EXHAUSTED if full else grpc.StatusCode.INTERNAL, refused
        )
    except Exception as error:  # noqa: BLE001 - a defect must stop the node, not end as a line in gRPC's log
        if (short := shortage(error)) is not None:
            await context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, short)
        fail(error)
        await context.abort(grpc.StatusCode.INTERNAL, "the node failed; its log says why")
    raise AssertionError("abort raises")


async def _abort(context: _Context, code: grpc.StatusCode, why: Exception) -> Never:
    await context.abort(code, str(why))
    raise AssertionError("abort raises")
