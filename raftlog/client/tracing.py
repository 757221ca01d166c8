"""Makes each call a span of the application's OpenTelemetry trace.

raftlog never imports OpenTelemetry first, so an application without it pays nothing. Spans have no arguments, results
or error messages, which may be secret.
"""

import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from raftlog.machine.method import Call
from raftlog.machine.result import Kind, Result

if TYPE_CHECKING:
    from opentelemetry.trace import Span

API_MODULE: Final = "opentelemetry.trace"


class _Thread(threading.local):
    is_untraced = False


_this_thread: Final = _Thread()


@contextmanager
def switched(*, is_on: bool) -> Iterator[None]:
    """Turn the spans of this thread's calls off, as in a simulation, or on again."""
    was_untraced, _this_thread.is_untraced = _this_thread.is_untraced, not is_on
    try:
        yield
    finally:
        _this_thread.is_untraced = was_untraced


def is_tracing() -> bool:
    """Return whether the application has set a tracer provider. That may happen after the client has opened."""
    api = sys.modules.get(API_MODULE)
    if (get_provider := getattr(api, "get_tracer_provider", None)) is None or _this_thread.is_untraced:
        return False
    return type(get_provider()).__module__ != API_MODULE  # the API's own providers record nothing


class CallSpan:
    """A context manager for the span of one call or batch, which does nothing unless the application is tracing.

    Example:
        with CallSpan(method) as span:
            span.record([result := await send()])
    """

    __slots__ = ("_span",)

    def __init__(self, method: Call | None, count: int = 1) -> None:
        """Start the span. `method` is None for a state machine that takes raw bytes."""
        self._span = _start(method, count) if is_tracing() else None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._span is not None:
            if kind is not None:
                self._fail(self._span, kind.__name__)
            self._span.end()

    def record(self, results: Iterable[Result]) -> None:
        """Record the worst of the results. A declared error is a response, and so no failure of the span."""
        if self._span is None:
            return
        kinds = {result.kind for result in results} - {Kind.OK}
        worst = max(kinds - {Kind.ERROR} or kinds or {Kind.OK})
        self._span.set_attribute("raftlog.result", worst.name.lower())
        if worst not in (Kind.OK, Kind.ERROR):
            self._fail(self._span, worst.name.lower())

    @staticmethod
    def _fail(span: "Span", error_type: str) -> None:
        from opentelemetry.trace import StatusCode

        span.set_attribute("error.type", error_type)
        span.set_status(StatusCode.ERROR)


def _start(method: Call | None, count: int) -> "Span":
    from opentelemetry.trace import SpanKind, get_tracer

    from raftlog.util.version import __version__

    name = "raftlog call" if method is None else method.where
    attributes: dict[str, str | int] = {"rpc.system.name": "raftlog", "rpc.method": name}
    if count != 1:
        attributes["raftlog.calls"] = count
    return get_tracer("raftlog", __version__).start_span(name, kind=SpanKind.CLIENT, attributes=attributes)
