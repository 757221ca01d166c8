"""Presents every streaming gRPC handler as an asynchronous generator.

gRPC also accepts a coroutine that calls `context.write`, as our handlers do. But OpenTelemetry's interceptor, which
instrumentation puts in front of ours, iterates over whatever a streaming handler returns.
"""

import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import grpc
import grpc.aio


class StreamGenerators(grpc.aio.ServerInterceptor):
    """Wraps streaming handlers in generators. This must be the first of the server's own interceptors."""

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[Any]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> Any:
        handler = await continuation(handler_call_details)
        if handler is None or not handler.response_streaming:
            return handler
        kind = "stream_stream" if handler.request_streaming else "unary_stream"
        if inspect.isasyncgenfunction(behaviour := getattr(handler, kind)):
            return handler

        async def generator(requests: Any, context: Any) -> AsyncIterator[bytes]:
            await behaviour(requests, context)
            for response in list[bytes]():  # the handler has written its responses itself
                yield response

        return handler._replace(**{kind: generator})
