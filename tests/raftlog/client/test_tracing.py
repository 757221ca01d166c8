"""The spans of calls, as the OpenTelemetry SDK exports them."""

import asyncio
import sys
from itertools import permutations

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from raftlog import BlockingClient, CallFailed, MachineFault
from raftlog.client.tracing import CallSpan, is_tracing, switched
from raftlog.machine.result import Kind, Result
from raftlog.testing.determinism_guard import outside
from tests.raftlog.client.fake_cluster import FakeCluster, Register, Taken
from tests.support.cluster import client_of, cluster_test
from tests.support.processes import program_output


@pytest.fixture
def spans(monkeypatch):
    exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)  # the real one can be set only once
    return exporter.get_finished_spans


def outline(spans):
    return [
        (span.name, span.attributes.get("raftlog.result"), span.attributes.get("error.type"))
        for span in spans
    ]


@cluster_test(machine=Register)
async def test_each_call_is_one_child_span_with_its_result(world, spans):
    async with client_of(world, "user") as user:
        await user.call(Register.count)  # a simulation has no spans
        with (
            outside(),
            switched(is_on=True),
            trace.get_tracer("app").start_as_current_span("request") as request,
        ):
            await user.call(Register.add, "secret")
            await user.outcome(Register.add, "taken secret")
            with pytest.raises(MachineFault):
                await user.call(Register.add, "break secret")
            await user.outcomes(Register.add, [("a",), ("taken",)])
            await user.call_with_position(Register.count)
            await user.call_all_shards(Register.count)
            async with user.pipeline() as pipeline:
                await pipeline.call(Register.add, "b")
            for host in world.hosts:
                await host.crash()
            with pytest.raises(CallFailed):
                await user.call(Register.count)
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.1):
                    await user.call(Register.count)
    *calls, _ = spans()
    assert outline(calls) == [
        ("Register.add", "ok", None),
        ("Register.add", "error", None),
        ("Register.add", "fault", "fault"),
        ("Register.add", "error", None),
        ("Register.count", "ok", None),
        ("Register.count", "ok", None),
        ("Register.add", "ok", None),
        ("Register.count", "failed", "failed"),
        ("Register.count", None, "CancelledError"),
    ]
    assert {(span.parent.span_id, span.kind) for span in calls} == {
        (request.context.span_id, trace.SpanKind.CLIENT)
    }
    assert [span.status.is_ok for span in calls] == ["error.type" not in span.attributes for span in calls]
    assert calls[3].attributes["raftlog.calls"] == 2
    assert not any("secret" in span.to_json() for span in calls)


def test_a_blocking_call_belongs_to_the_trace_of_its_thread(spans):
    class Dialer(FakeCluster):
        async def close(self):
            await self.__aexit__()

    with (
        BlockingClient(["a"], dialer=Dialer) as client,
        trace.get_tracer("app").start_as_current_span("job") as job,
    ):
        client.call(Register.add, "a")
        with pytest.raises(Taken):
            client.call(Register.add, "taken")
        client.call_many(Register.add, [("b",)])
    *calls, _ = spans()
    assert [result for _, result, _ in outline(calls)] == ["ok", "error", "ok"]
    assert {span.parent.span_id for span in calls} == {job.context.span_id}


def test_a_batch_has_its_worst_result_in_any_order(spans):
    for kinds in permutations((Kind.OK, Kind.ERROR, Kind.FAULT)):
        with CallSpan(None, len(kinds)) as span:
            span.record(Result(kind, b"") for kind in kinds)
    assert outline(spans()) == [("raftlog call", "fault", "fault")] * 6


def test_the_api_alone_is_no_tracing():
    assert not is_tracing()


@pytest.mark.real
@pytest.mark.medium
@pytest.mark.new_interpreters
def test_a_client_does_not_import_opentelemetry():
    program = "import sys; from raftlog import BlockingClient; print('opentelemetry' in sys.modules)"
    assert program_output([sys.executable, "-c", program]) == "False\n"
