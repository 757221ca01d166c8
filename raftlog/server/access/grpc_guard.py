"""A gRPC interceptor that enforces the access list, and ends open streams whose callers lose their role."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias

import grpc
import grpc.aio

from raftlog.admin.methods import METHODS, STATUS
from raftlog.pb.admin_pb2 import StatusReply
from raftlog.server.access import Access, AccessRole, Caller, Permit, identify_caller
from raftlog.server.access.redaction import visible_status
from raftlog.transport.grpc_errors import set_status

ROLES: Mapping[str, AccessRole] = {
    # READ only opens these. `Permit` then authorizes each call and subscription for its state machine.
    "/raftlog.pb.Log/Stream": AccessRole.READ,
    "/raftlog.pb.Log/Subscribe": AccessRole.READ,
    "/raftlog.pb.Log/Call": AccessRole.READ,
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo": AccessRole.READ,
    # Probes have neither certificate nor token.
    "/grpc.health.v1.Health/Check": AccessRole.NONE,
    "/grpc.health.v1.Health/Watch": AccessRole.NONE,
    **{method.path: AccessRole[method.role.upper()] for method in METHODS.values()},
}
"""The role that each gRPC method requires for at least one part of the cluster.

Methods that are not listed require `admin`: those for peers, and any that are added later.
"""

_RECANCEL_SECONDS = 0.5

_Context = grpc.aio.ServicerContext[Any, Any]
_Handler: TypeAlias = "grpc.RpcMethodHandler[Any, Any] | None"


@dataclass(eq=False, slots=True)
class _OpenStream:
    """An authorized stream that is still being served."""

    caller: Caller
    role: AccessRole
    task: asyncio.Task[object]
    refusal: str | None = None
    """Why the stream is being ended; None while its caller still has the role."""


class GrpcGuard(grpc.aio.ServerInterceptor):
    """Checks the caller's role before every gRPC method.

    A unary call that has started runs to completion even if its role is revoked, so that the caller learns the
    outcome.

    Invariant: `_streams` holds every authorized stream that has not ended.
    """

    def __init__(self, access: Access) -> None:
        self._access = access
        self._streams: set[_OpenStream] = set()

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[_Handler]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> _Handler:
        """Wrap the method's handler in a role check, unless the method is open to everyone."""
        handler: Any = await continuation(handler_call_details)
        role = ROLES.get(handler_call_details.method, AccessRole.ADMIN)
        if handler is None or role is AccessRole.NONE or not self._access.restricted:
            unchanged: _Handler = handler
            return unchanged
        guarded = self._stream if handler.response_streaming else self._unary
        kind = f"{_arity(handler.request_streaming)}_{_arity(handler.response_streaming)}"
        behaviour = getattr(handler, kind)
        if handler_call_details.method == STATUS.path:
            behaviour = self._redacting(behaviour)
        replaced: _Handler = handler._replace(**{kind: guarded(behaviour, role)})
        return replaced

    def cancel_revoked_streams(self) -> None:
        """Cancel the streams whose callers have lost their role. Call this after the access list changes."""
        for stream in self._streams:
            stream.refusal = stream.refusal or self._access.why_denied_within(stream.caller, stream.role)
            if stream.refusal is not None:
                stream.task.cancel()
        if any(stream.refusal for stream in self._streams):  # gRPC swallows a cancellation now and then
            asyncio.get_running_loop().call_later(_RECANCEL_SECONDS, self.cancel_revoked_streams)

    def _authorize(self, context: _Context, role: AccessRole) -> Caller | None:
        """Return the caller, or else set the call's error status and return None."""
        caller = caller_of(context)
        if (refusal := self._access.why_denied_within(caller, role)) is None:
            return caller
        _deny(context, caller, refusal)
        return None

    def _redacting(self, status: Callable[..., Awaitable[bytes]]) -> Callable[..., Awaitable[bytes]]:
        async def redacted(request: bytes, context: _Context) -> bytes:
            rights = self._access.rights(caller_of(context))
            reply = StatusReply.FromString(await status(request, context))
            return visible_status(reply, rights).SerializeToString()

        return redacted

    def _unary(self, behaviour: Callable[..., Any], role: AccessRole) -> Callable[..., Awaitable[Any]]:
        async def guarded(request: Any, context: _Context) -> Any:
            if self._authorize(context, role) is None:
                del (
                    request
                )  # see `set_status`; we cannot return, because only the method knows its response's type
                await context.abort(context.code(), context.details())
            return await behaviour(request, context)

        return guarded

    def _stream(self, behaviour: Callable[..., Any], role: AccessRole) -> Callable[..., Awaitable[None]]:
        async def guarded(requests: Any, context: _Context) -> None:
            if (caller := self._authorize(context, role)) is None:
                return
            task = asyncio.current_task()
            assert task is not None, "a stream is served by a task"
            stream = _OpenStream(caller, role, task)
            self._streams.add(stream)
            try:
                await _serve(behaviour, requests, context)
            except asyncio.CancelledError:
                if stream.refusal is None:
                    raise
                # The cancellation was ours. Undo it, so that the caller can be sent the reason.
                while task.cancelling():
                    task.uncancel()
            finally:
                self._streams.discard(stream)
            if stream.refusal is not None:
                _deny(context, caller, stream.refusal)

        return guarded


def caller_of(context: _Context) -> Caller:
    """Identify a gRPC caller by its connection's certificate and the call's token."""
    auth = context.auth_context()
    names = (*auth.get("x509_common_name", ()), *auth.get("x509_subject_alternative_name", ()))
    headers = dict(context.invocation_metadata() or ())
    return identify_caller(
        (name.decode(errors="replace") for name in names), str(headers.get("authorization", ""))
    )


def permit_of(access: Access, context: _Context) -> Permit | None:
    """Return the permit that authorizes a gRPC caller's requests, or None if there is no access list."""
    return Permit(access, caller_of(context)) if access.restricted else None


def _arity(streaming: bool) -> str:
    return "stream" if streaming else "unary"


async def _serve(behaviour: Callable[..., Any], requests: Any, context: _Context) -> None:
    """Run a gRPC stream handler, which is either a coroutine or an async generator of responses."""
    responses = behaviour(requests, context)
    if inspect.isasyncgen(responses):
        async for response in responses:
            await context.write(response)
    else:
        await responses


def _deny(context: _Context, caller: Caller, refusal: str) -> None:
    has_credentials = caller.names or caller.token
    set_status(
        context,
        grpc.StatusCode.PERMISSION_DENIED if has_credentials else grpc.StatusCode.UNAUTHENTICATED,
        refusal,
    )
