"""A node serves behind an interceptor that iterates over its streaming handlers, as OpenTelemetry's does."""

from functools import partial

import grpc.aio
import pytest
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest

from tests.support.servers import member

pytestmark = pytest.mark.real


class Tracer(grpc.aio.ServerInterceptor):
    async def intercept_service(self, continuation, details):
        handler = await continuation(details)
        kind = "stream_stream" if handler.request_streaming else "unary_stream"

        async def traced(requests, context):
            async for response in getattr(handler, kind)(requests, context):
                yield response

        return handler._replace(**{kind: traced})


def traced_server(make, *, interceptors, **options):
    return make(interceptors=[Tracer(), *interceptors], **options)


async def test_every_kind_of_stream_works_behind_a_tracer(tmp_path, monkeypatch):
    monkeypatch.setattr(grpc.aio, "server", partial(traced_server, grpc.aio.server))
    async with member(tmp_path) as server, grpc.aio.insecure_channel(server.advertised) as channel:
        request = HealthCheckRequest(service="other").SerializeToString()
        watch = channel.unary_stream("/grpc.health.v1.Health/Watch")(request)
        response = HealthCheckResponse.FromString(await watch.read())
        assert response.status == HealthCheckResponse.SERVICE_UNKNOWN
        watch.cancel()

        reflect = channel.stream_stream("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo")
        request = ServerReflectionRequest(list_services="").SerializeToString()
        assert b"raftlog.pb.Log" in await reflect(iter([request])).read()

        for method in "Log/Stream", "Log/Subscribe", "Peer/Deliver":
            call = channel.stream_stream(f"/raftlog.pb.{method}")(iter(()))
            assert await call.code() is grpc.StatusCode.OK, method
