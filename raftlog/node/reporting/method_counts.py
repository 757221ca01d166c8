"""The latency and the errors of each command and query that a node's clients call.

The metrics have a series for each declared method of a state machine, whatever clients send and however many shards the
state machine has. The calls of a batch share one duration, so a batch of one method is counted in one step.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine
from raftlog.node.reporting.histogram import Histogram

OTHER: Final = "(other)"
"""The label of calls that name no method of the class, which includes all calls of a byte-level state machine."""
_ARRAY_HEADS: Final = range(0x91, 0xA0)
_SHORT_TEXT_HEADS: Final = range(0xA1, 0xC0)
"""In MessagePack, the first byte of an array of 1 to 15 items, and that of a string of 1 to 31 bytes."""


class MethodCounts:
    """The durations and the errors of one method."""

    __slots__ = ("durations", "errors")

    def __init__(self) -> None:
        self.durations = Histogram()
        self.errors = Counter({Kind.ERROR: 0, Kind.FAULT: 0})
        """The results other than OK. The usual kinds start at 0, so that Prometheus sees their first increase."""


class MethodCounter:
    """Attributes the calls of one group to the methods of its class."""

    def __init__(self, machine: type[StateMachine], methods: dict[str, MethodCounts]) -> None:
        """`methods` receives the counts by method name. The shards of a state machine share that dict."""
        self._machine = machine if issubclass(machine, Machine) else None
        self._methods = methods
        self._by_head: dict[bytes, MethodCounts] = {}
        """The counts by the `_head_of` a call. Only declared methods are cached, which bounds the size."""

    def add(
        self, bodies: Sequence[bytes], results: Sequence[Result], seconds: float, *, all_ok: bool
    ) -> None:
        """Count calls that all took the same time. `results` is read only without `all_ok`."""
        if not bodies:
            return
        # Two calls with the same head enclose only calls with that head. `min` and `max` spare a loop in Python.
        first = min(bodies)
        if all_ok and (head := _head_of(first)) and max(bodies).startswith(head):
            self._counts_of(first).durations.observe(seconds, len(bodies))
            return
        methods = self._methods_of(bodies)
        for counts, number in Counter(methods).items():
            counts.durations.observe(seconds, number)
        if not all_ok:
            for counts, result in zip(methods, results, strict=True):
                if result.kind is not Kind.OK:
                    counts.errors[result.kind] += 1

    def _methods_of(self, bodies: Sequence[bytes]) -> list[MethodCounts]:
        if self._machine is None:
            return [self._named(OTHER)] * len(bodies)
        # Only a true head is in the cache, so this slice needs none of the checks of `_head_of`.
        cached = self._by_head.get
        return [
            (len(body) > 1 and cached(body[: body[1] - 0x9E])) or self._counts_of(body) for body in bodies
        ]

    def _counts_of(self, body: bytes) -> MethodCounts:
        if (counts := self._by_head.get(head := _head_of(body))) is not None:
            return counts
        if self._machine is None or (method := self._machine.method_in(body)) is None:
            return self._named(OTHER)
        counts = self._named(method.name)
        if head:
            self._by_head[head] = counts
        return counts

    def _named(self, name: str) -> MethodCounts:
        return self._methods.get(name) or self._methods.setdefault(name, MethodCounts())


def _head_of(body: bytes) -> bytes:
    """Return the bytes of a call up to the end of its method's name, or b"" unless both have short encodings."""
    is_short = len(body) > 1 and body[0] in _ARRAY_HEADS and body[1] in _SHORT_TEXT_HEADS
    return body[: body[1] - 0x9E] if is_short else b""
