"""The interface of a workload for real runs: a state machine, a generator of operations, and history checkers.

A real run tests a cluster of real processes instead of a simulated cluster.

- `Workload` is the protocol: a workload generates and performs each `Request`, and checks the recorded history.
- `MachineWorkload` is the base class for workloads in which each operation calls one state machine method.
- `check_history` and `verdict_of` produce a `CheckerVerdict`, the result of one checker.
"""

from collections.abc import Iterable, Sequence
from random import Random
from time import monotonic
from typing import Any, Protocol

import msgspec

from jepsen_like.check import Finding, History, Value, Verdict
from jepsen_like.check.checkers import CHECKERS
from raftlog import Client, MachineError, encode_call
from raftlog.machine.method import CommandMethod

TIMEOUT = 300.0
"""The timeout of a checker in seconds, after which the verdict is UNKNOWN."""


class Request(msgspec.Struct, frozen=True):
    """An operation for a client to invoke, with the fields of its invocation event in the history."""

    f: str
    value: Value = None
    key: Value = None


class CheckerVerdict(msgspec.Struct, frozen=True):
    """The verdict of one checker on a history, with the reasons in sentences."""

    checker: str
    verdict: Verdict
    sentences: tuple[str, ...] = ()


class Workload(Protocol):
    """The generator, client and checker of one run, in Jepsen's terms.

    Every written value is unique within the run, so that a read identifies the write that it saw. `number` is the
    client's number, counted from 0. A client has one open operation at a time.
    """

    machine: str
    """The state machine that the nodes run, as `module:Class`."""

    def first(self) -> Iterable[Request]:
        """Return the operations that set up the initial state. They run one by one, before the history begins."""
        ...

    def next(self, random: Random, number: int) -> Request:
        """Generate the next operation for a client."""
        ...

    async def perform(self, client: Client, request: Request, number: int) -> Value:
        """Run the operation against the cluster, and return the result to record in the history.

        Raises:
            CallFailed: the operation certainly did not take effect.
            CallUnknown: the operation may have taken effect.
        """
        ...

    def command(self, request: Request) -> bytes | None:
        """Return the encoded command that the operation writes to the log, or None for a query."""
        ...

    def last(self) -> Iterable[Request]:
        """Return the final reads. They run one by one after all faults are healed, each retried until it succeeds."""
        ...

    def judge(self, history: History) -> Sequence[CheckerVerdict]:
        """Check the history, and return one verdict for each guarantee."""
        ...


class MachineWorkload:
    """The base class for a `Workload` in which each operation is one call of a state machine method.

    A subclass sets `machine` and `checker`, and implements `next` and `call`.

    Example:
        class Counters(MachineWorkload):
            machine = "statemachines.counter:Counter"
            checker = "counter-bounds"

            def next(self, random, number):
                return Request("read") if random.random() < 0.3 else Request("add", 1)

            def call(self, request):
                return (Counter.read,) if request.f == "read" else (Counter.add, request.value)
    """

    machine: str
    checker: str
    """The name of the checker, as `python -m jepsen_like check --model` takes it."""
    refusals: tuple[type[MachineError], ...] = ()
    """The state machine errors that are normal responses. The history records them as `ok` with the result False."""

    def first(self) -> Iterable[Request]:
        return ()

    def call(self, request: Request) -> tuple[Any, ...]:
        """Return the state machine method for an operation, followed by the method's arguments."""
        raise NotImplementedError

    def options(self, client: Client, request: Request) -> Any:
        """Return the client to use for an operation, with options such as a read level or a deadline."""
        return client

    def result(self, request: Request, answer: Any) -> Value:
        """Convert the state machine's response to the value to record in the history."""
        return answer

    async def perform(self, client: Client, request: Request, number: int) -> Value:
        method, *arguments = self.call(request)
        try:
            answer = await self.options(client, request).call(method, *arguments)
        except self.refusals:
            return False
        return self.result(request, answer)

    def command(self, request: Request) -> bytes | None:
        method, *arguments = self.call(request)
        return encode_call(method, *arguments) if isinstance(method, CommandMethod) else None

    def last(self) -> Iterable[Request]:
        return [Request("read")]

    def judge(self, history: History) -> Sequence[CheckerVerdict]:
        return [check_history(self.checker, history)]


def check_history(checker: str, history: History, initial: Value = None) -> CheckerVerdict:
    """Check a history with the checker that `python -m jepsen_like check --model` knows by this name."""
    deadline = monotonic() + TIMEOUT
    result = CHECKERS[checker](history, initial, False, lambda: monotonic() > deadline)
    return CheckerVerdict(checker, result.verdict, result.sentences)


def verdict_of(checker: str, finding: Finding) -> CheckerVerdict:
    """Convert a checker function's `Finding` to a `CheckerVerdict` with the given checker name."""
    return CheckerVerdict(checker, finding.verdict, tuple(str(anomaly) for anomaly in finding.anomalies))
