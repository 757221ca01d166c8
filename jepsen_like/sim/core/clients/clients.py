"""The clients of the core tier, each of which runs one operation at a time and retries it where that is safe.

`Clients` drives all clients, whose state is in `Client` and `Operation`. `Outcomes` records the history and has the
client oracle check every result.
"""

from dataclasses import dataclass, field
from random import Random
from typing import Literal

from jepsen_like.check.history import History
from jepsen_like.sim.core.clients.oracle import ClientOracle
from jepsen_like.sim.core.clients.requests import (
    Busy,
    Done,
    OutcomeUnknown,
    Rejected,
    Replaced,
    Request,
    Response,
)
from jepsen_like.sim.core.clients.witnessed_reads import WitnessedReads
from jepsen_like.sim.core.context import CoreContext
from jepsen_like.sim.core.nodes.requests import RequestHandler
from jepsen_like.sim.core.registers import Command, encode
from raftlog.core.ids import Index, Micros, NodeId
from raftlog.core.witnesses import Witnesses

Verb = Literal["read", "write", "cas"]
BACKOFF: tuple[Micros, Micros] = (20_000, 100_000)
"""The min and max backoff between two attempts."""


@dataclass(slots=True)
class Operation:
    """A client operation in progress, across all its attempts."""

    serial: int
    verb: Verb
    key: str
    value: str | None
    expected: str | None
    sequence: int
    payload: bytes | None
    deadline: Micros
    floor: Index
    """The register's highest version that any client had seen when this operation began."""
    first_attempt: int
    retry_unknown: bool
    """Whether to retry even if an earlier attempt may have succeeded, relying on the session to filter duplicates."""
    never_retry: bool
    """Whether the operation is never retried."""
    lease: bool = False
    """Whether a leader may serve the read under its lease."""
    may_have_succeeded: bool = False
    """Whether an earlier attempt may have succeeded."""

    @property
    def text(self) -> str:
        """The operation as trace text, such as `read k1`, `write k1=c1.7` or `cas k1 c2.3 -> c1.8`."""
        match self.verb:
            case "read":
                return f"read {self.key}{' by lease' * self.lease}"
            case "write":
                return f"write {self.key}={self.value}"
            case "cas":
                return f"cas {self.key} {self.expected or 'nothing'} -> {self.value}"

    @property
    def argument(self) -> str | list[str | None] | None:
        """The argument in the history that is checked for linearizability."""
        match self.verb:
            case "read":
                return None
            case "write":
                return self.value
            case "cas":
                return [self.expected, self.value]


@dataclass(slots=True)
class Client:
    """The state of one simulated client.

    Invariants: attempts are numbered in order; commands have consecutive sequence numbers, and reads have none.
    """

    number: int
    random: Random
    home: NodeId | None = None
    """The node that gets the first attempt of each operation; None for any."""
    remaining: int | None = None
    """The number of operations still to begin; None for no limit."""
    succeeded: int = 0
    """The number of operations that succeeded."""
    sequence: int = 0
    attempts: int = 0
    due: Micros = 0
    """The time at which the next operation begins."""
    operation: Operation | None = None
    leader: NodeId | None = None
    """The node that the client believes to be the leader."""
    known: dict[str, str | None] = field(default_factory=dict)
    """The last value that the client saw in each register."""

    @property
    def name(self) -> str:
        """The client's name, such as `c1`."""
        return f"c{self.number}"


class Clients:
    """The driver of all simulated clients, which generates operations, routes requests and retries them.

    A client abandons an operation at its deadline.
    """

    def __init__(self, context: CoreContext, request_handler: RequestHandler, oracle: ClientOracle) -> None:
        self._context = context
        self._plan, self._timeline = context.plan, context.timeline
        self._counts, self._network = context.counts, context.network
        self._request_handler = request_handler
        self._oracle = oracle
        self._clients: dict[int, Client] = {}
        self._nodes = tuple(context.hosts)
        self._padding = b"." * context.plan.workload.size
        self._timeout = context.plan.settings.election_timeout
        self._levels = context.plan.random("levels")
        self._witnessed_reads = WitnessedReads(context, self._receive)
        self._serial = 0
        self._working = True
        self.outcomes = Outcomes(context, oracle)
        context.respond = self._send_response

    def start(self) -> None:
        """Start the plan's clients."""
        for number in range(1, self._plan.workload.clients + 1):
            client = Client(number, self._plan.random(f"c{number}"))
            self._clients[number] = client
            self._schedule_next(client)

    def add(self, client: Client) -> None:
        """Start an extra client whose operations follow each other without a pause."""
        self._clients[client.number] = client
        self._timeline.at(self._timeline.now, self._begin, client)

    def stop(self) -> None:
        """Stop the plan's clients from beginning new operations."""
        self._working = False

    @property
    def busy_clients(self) -> list[Client]:
        """The clients that have an operation in progress or still to begin."""
        return [
            client for client in self._clients.values() if client.operation is not None or client.remaining
        ]

    # -- the beginning of an operation

    def _schedule_next(self, client: Client) -> None:
        rate = self._plan.workload.rate
        client.due = max(
            self._timeline.now, client.due + 1 + round(client.random.expovariate(rate) * 1_000_000)
        )
        self._timeline.at(client.due, self._begin, client)

    def _begin(self, client: Client) -> None:
        if client.remaining is None and not self._working:
            return
        operation = client.operation = self._generate_operation(client)
        self.outcomes.record_start(client, operation)
        self._send_attempt(client, operation)

    def _generate_operation(self, client: Client) -> Operation:
        workload, random = self._plan.workload, client.random
        key = f"k{1 + int(random.random() * workload.keys)}"
        verb: Verb = "read"
        if client.remaining is not None:
            verb = "read" if client.remaining % 2 else "write"
            client.remaining -= 1
        elif random.random() >= workload.reads:
            verb = "cas" if random.random() < workload.swaps else "write"
        self._serial += 1
        payload = value = expected = None
        if verb != "read":
            client.sequence += 1
            value, expected = f"{client.name}.{client.sequence}", client.known.get(key)
            payload = encode(
                Command(client.number, client.sequence, key, value, verb == "cas", expected, self._padding)
            )
            if verb == "cas":
                self._counts["event/cas"] += 1
        return Operation(
            serial=self._serial,
            verb=verb,
            key=key,
            value=value,
            expected=expected,
            sequence=client.sequence,
            payload=payload,
            deadline=self._timeline.now + workload.deadline,
            floor=self._oracle.floor(key),
            first_attempt=client.attempts + 1,
            retry_unknown=client.remaining is not None or random.random() < 0.6,
            never_retry=client.remaining is None and random.random() < 0.2,
            lease=verb == "read" and self._levels.random() < workload.leases,
        )

    # -- its attempts

    def _send_attempt(self, client: Client, operation: Operation) -> None:
        if client.operation is not operation:
            return
        now = self._timeline.now
        client.attempts += 1
        witnesses = self._choose_witnesses(client, operation)
        node = self._choose_node(client, operation) if witnesses is None else witnesses.leader
        if client.attempts > operation.first_attempt:
            self._counts["event/retry" if operation.may_have_succeeded else "event/redirect"] += 1
        request = Request(
            client.number, client.attempts, node, operation.key, operation.payload, operation.lease, witnesses
        )
        if witnesses is not None:
            self._witnessed_reads.begin(request, witnesses)
        self._context.trace.note("try", client.number, client.attempts, node)
        link = self._network.link(client.name, self._context.hosts[node].name)
        if not link.cuts:
            self._timeline.at(now + self._network.client_delay(link), self._arrive, request)
        self._timeline.at(
            min(now + self._timeout, operation.deadline), self._timed_out, client, operation, client.attempts
        )

    def _choose_witnesses(self, client: Client, operation: Operation) -> Witnesses | None:
        """Return the witnesses for an attempt, if any. The recovery phase uses ordinary reads."""
        if operation.verb == "read" and not operation.lease and self._working:
            return self._witnessed_reads.choose(client.number)
        return None

    def _choose_node(self, client: Client, operation: Operation) -> NodeId:
        if client.home is not None and client.attempts == operation.first_attempt:
            return client.home
        if client.leader is not None and (operation.payload is not None or client.random.random() < 0.5):
            return client.leader
        return self._nodes[int(client.random.random() * len(self._nodes))]

    def _arrive(self, request: Request) -> None:
        link = self._network.link(f"c{request.client}", self._context.hosts[request.host].name)
        if not link.cuts:
            self._request_handler.receive(request)

    def _send_response(self, request: Request, answer: Response) -> None:
        """Send a node's response to the client, unless the link is cut."""
        link = self._network.link(self._context.hosts[request.host].name, f"c{request.client}")
        if not link.cuts:
            due = self._timeline.now + self._network.client_delay(link)
            self._timeline.at(due, self._witnessed_reads.receive, request, answer)

    def _receive(self, request: Request, answer: Response) -> None:
        client = self._clients[request.client]
        operation = client.operation
        if operation is None or request.number < operation.first_attempt:
            return
        # A success counts from any attempt of this operation, but a rejection only from the latest attempt.
        if isinstance(answer, Done):
            client.leader = request.host if operation.payload is not None else client.leader
            self.outcomes.record_success(client, operation, answer)
            self._finish_operation(client)
        elif request.number == client.attempts:
            self._handle_failure(client, operation, answer)

    def _handle_failure(self, client: Client, operation: Operation, answer: Response) -> None:
        low, high = BACKOFF
        pause = low + int(client.random.random() * (high - low))
        match answer:
            case Rejected(leader):
                if leader is not None and leader != client.leader:
                    pause = 0
                client.leader = leader
            case Busy(retry_after):
                pause = retry_after
            case OutcomeUnknown():
                client.leader = None
                operation.may_have_succeeded = True
            case Replaced() | Done():
                pass
        self._retry(client, operation, pause)

    def _timed_out(self, client: Client, operation: Operation, number: int) -> None:
        if client.operation is not operation or client.attempts != number:
            return
        client.leader = None
        operation.may_have_succeeded = True
        self._retry(client, operation, 0)

    def _retry(self, client: Client, operation: Operation, pause: Micros) -> None:
        """Retry the operation after `pause`, or abandon the operation if it must not be retried."""
        due = self._timeline.now + pause
        harmless = operation.payload is None or not operation.may_have_succeeded
        if due < operation.deadline and not operation.never_retry and (harmless or operation.retry_unknown):
            client.attempts += 1  # answers to the last attempt come too late now
            self._timeline.at(due, self._send_attempt, client, operation)
            return
        if client.remaining is not None:
            client.remaining += 1  # the recovery phase counts operations that succeed
        self.outcomes.record_abandoned(client, operation)
        self._finish_operation(client)

    def _finish_operation(self, client: Client) -> None:
        client.operation = None
        if client.remaining is None:
            self._schedule_next(client)
        elif client.remaining:
            self._begin(client)


class Outcomes:
    """The history of all operations, each of which ends as acknowledged, failed (certainly no effect) or unknown."""

    def __init__(self, context: CoreContext, oracle: ClientOracle) -> None:
        self._context = context
        self._oracle = oracle
        self.history = History()
        self.acknowledged = 0
        self.failed = 0
        self.unknown = 0

    @property
    def _time(self) -> int:
        return self._context.timeline.now * 1_000

    def record_start(self, client: Client, operation: Operation) -> None:
        """Record the start of an operation."""
        trace = self._context.trace
        trace.event("invoke", client.number, operation.verb, operation.key, operation.value)
        if trace.watch is not None:
            trace.describe(client.name, "invoke", operation.text, flight=operation.serial)
        self.history.invoke(
            client.number, operation.verb, operation.argument, time=self._time, key=operation.key
        )

    def record_success(self, client: Client, operation: Operation, answer: Done) -> None:
        """Check and record the result of a successful operation.

        A lease read is not checked if clocks drift more than leases allow, since the read may then be stale.

        Raises:
            Violation: the result contradicts the committed log or an earlier result.
        """
        if operation.lease and not self._context.plan.leases_hold:
            self.history.fail(client.number, time=self._time)
            text = f"{operation.text}: promised nothing"
        else:
            result = self._check_result(client, operation, answer)
            self.history.ok(client.number, result, time=self._time)
            text = f"{operation.text}: {result}" if operation.verb != "write" else operation.text
        self.acknowledged += 1
        client.succeeded += 1
        self._trace_end(client, operation, "ok", text)

    def _check_result(self, client: Client, operation: Operation, answer: Done) -> str | bool | None:
        oracle, name, key = self._oracle, client.name, operation.key
        if operation.verb == "read":
            oracle.check_read(name, key, answer.value, operation.floor)
            client.known[key] = answer.value
            return answer.value
        if answer.set:
            assert operation.value is not None, f"a {operation.verb} without a value"
            oracle.check_write(name, client.number, operation.sequence, key, operation.value, operation.floor)
            client.known[key] = operation.value
        else:
            oracle.check_failed_cas(name, client.number, operation.sequence)
            client.known.pop(key, None)
        return answer.set

    def record_abandoned(self, client: Client, operation: Operation) -> None:
        """Record an abandoned operation: as unknown if a command may have taken effect, and otherwise as failed."""
        if operation.payload is not None and operation.may_have_succeeded:
            self.unknown += 1
            self.history.info(client.number, time=self._time)
            self._trace_end(client, operation, "unknown", operation.text)
        else:
            self.failed += 1
            self.history.fail(client.number, time=self._time)
            self._trace_end(client, operation, "fail", operation.text)

    def _trace_end(
        self, client: Client, operation: Operation, outcome: Literal["ok", "fail", "unknown"], text: str
    ) -> None:
        trace = self._context.trace
        trace.event(outcome, client.number, operation.serial)
        if trace.watch is not None:
            trace.describe(client.name, outcome, text, flight=operation.serial)
