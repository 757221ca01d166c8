"""A cache of single-node steps, so that the explorer runs each input on each node state only once.

Nodes share nothing except messages, so the result of an input does not depend on the rest of the cluster.
"""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass

from jepsen_like.sim.explore.action import Kind
from jepsen_like.sim.explore.nodes.node import Node
from jepsen_like.sim.explore.nodes.step import NodeInput
from jepsen_like.sim.explore.scope import Scope
from jepsen_like.sim.verdict import Violation
from raftlog.core.entry import Entry
from raftlog.core.ids import Index, RequestId
from raftlog.core.message import Message, PreVoteRequest, PreVoteResponse
from raftlog.core.ready import Fetch
from raftlog.core.roles.candidate import PreCandidate


class Interner[T]:
    """An interning table that numbers values from 0 on, and gives equal values the same number."""

    def __init__(self) -> None:
        self.values: list[T] = []
        self._numbers: dict[Hashable, int] = {}

    def number(self, value: T, name: Hashable) -> int:
        """Return the number of a value, adding the value if its key `name` is new."""
        number = self._numbers.get(name)
        if number is None:
            number = self._numbers[name] = len(self.values)
            self.values.append(value)
        return number


@dataclass(slots=True)
class StepResult:
    """The result of applying one input, such as a message or a timeout, to one node state."""

    node: int = 0
    """The number of the node's state after the step."""
    sent: tuple[int, ...] = ()
    """The numbers of the sent messages, without duplicates."""
    lost: tuple[int, ...] = ()
    """The numbers of the sent messages whose types never arrive in this scope."""
    leads: bool = False
    """Whether the node has become the leader."""
    commits: bool = False
    truncated: bool = False
    """Whether the node has dropped entries from its log or disk."""
    reads: tuple[tuple[RequestId, Index | None], ...] = ()
    read_begun: RequestId | None = None
    """The read that began in this step."""
    adds_history: bool = False
    problem: Violation | None = None
    is_no_op: bool = False
    """Whether the step changed nothing and sent no message."""

    def add(self, other: StepResult) -> int:
        """Merge a following step into this step, and return the number of the resulting node state."""
        self.node = other.node
        self.sent = tuple(dict.fromkeys(self.sent + other.sent))
        self.reads += other.reads
        self.leads |= other.leads
        self.commits |= other.commits
        self.truncated |= other.truncated
        self.adds_history |= other.adds_history
        self.problem = self.problem or other.problem
        return self.node


class StepCache:
    """A cache of the results of all inputs that were applied to the node states of a scope.

    `nodes` and `messages` hold every node state and every message reached so far, indexed by number.
    """

    def __init__(self, scope: Scope) -> None:
        self._scope = scope
        self._places = {id: place for place, id in enumerate(scope.nodes)}
        self._nodes = Interner[Node]()
        self._messages = Interner[Message]()
        self.nodes = self._nodes.values
        self.messages = self._messages.values
        self.receivers: list[int] = []
        """For each message number, the position of the receiver in the scope's nodes."""
        self._steps: dict[tuple[int, int], StepResult] = {}
        self._snapshots: dict[tuple[Entry, ...], int] = {(): 0}
        """The number of each fetched snapshot, keyed by its entries. 0 stands for a failed fetch."""

    def __len__(self) -> int:
        """Return the number of distinct steps that were executed."""
        return len(self._steps)

    def step(self, number: int, kind: Kind, argument: int) -> StepResult:
        """Return the result of an input to the node state `number`, from the cache if possible."""
        key = (number, kind << 32 | argument)
        step = self._steps.get(key)
        if step is None:
            step = self._steps[key] = self._run(number, kind, argument)
        return step

    def campaign(self, nodes: Sequence[int], place: int) -> StepResult:
        """Run an election timeout and the whole pre-vote as one step, delivering grants first."""
        whole = StepResult()
        number = nodes[place]
        # A leader needs one timeout to step down and a second one to campaign.
        if self.nodes[number].leads:
            number = whole.add(self.step(number, Kind.TIMEOUT, 0))
        number = whole.add(self.step(number, Kind.TIMEOUT, 0))
        requests = [sent for sent in whole.sent if isinstance(self.messages[sent], PreVoteRequest)]
        whole.sent = tuple(sent for sent in whole.sent if sent not in requests)
        answers: list[int] = []
        # A pre-vote request does not change the voter, so only the responses are kept.
        for request in requests:
            step = self.step(nodes[self.receivers[request]], Kind.DELIVER, request)
            whole.problem = whole.problem or step.problem
            answers += step.sent
        for answer in sorted(answers, key=self._is_rejection):
            if isinstance(self.nodes[number].core.role, PreCandidate):
                number = whole.add(self.step(number, Kind.DELIVER, answer))
        stuck = number == nodes[place] or isinstance(self.nodes[number].core.role, PreCandidate)
        whole.is_no_op = stuck and whole.problem is None
        return whole

    def _is_rejection(self, answer: int) -> bool:
        message = self.messages[answer]
        return not (isinstance(message, PreVoteResponse) and message.granted)

    def fetched(self, nodes: Sequence[int], fetch: Fetch | None) -> int:
        """Return the number of the snapshot that a fetch brings: the source's newest, or 0 if that is too old."""
        assert fetch is not None, "no fetch is in progress"
        newest = self.nodes[nodes[self._places[fetch.peer]]].store.snapshot
        snapshot = newest if len(newest) >= fetch.last.index else ()
        return self._snapshots.setdefault(snapshot, len(self._snapshots))

    # -- running one

    def _run(self, number: int, kind: Kind, argument: int) -> StepResult:
        before, step = self.nodes[number], StepResult()
        step.node = number
        turn = NodeInput(before, self._scope.disk)
        try:
            step.read_begun = self._apply_input(turn, kind, argument)
            after = turn.end()
        except Violation as violation:
            step.problem = violation
            return step
        except Exception as problem:  # noqa: BLE001 - whatever a core raises is a finding, an assertion above all
            step.problem = Violation("assertion", f"n{before.id}: {type(problem).__name__}: {problem}")
            return step
        step.node = self.add(after)
        sent = dict.fromkeys(map(self._message, turn.sent))
        step.sent = tuple(
            message for message in sent if not isinstance(self.messages[message], self._scope.lose)
        )
        step.lost = tuple(message for message in sent if message not in step.sent)
        step.reads = tuple(turn.reads)
        _set_change_flags(step, before, after)
        step.is_no_op = step.node == number and not step.sent and not step.adds_history
        return step

    def _apply_input(self, turn: NodeInput, kind: Kind, argument: int) -> RequestId | None:
        match kind:
            case Kind.DELIVER | Kind.AGAIN | Kind.DROP:
                turn.deliver(self.messages[argument])
            case Kind.TIMEOUT:
                turn.time_out()
            case Kind.HEARTBEAT:
                turn.heartbeat()
            case Kind.PROPOSE:
                turn.propose(payload(argument))
            case Kind.READ:
                return turn.read()
            case Kind.SYNC:
                turn.sync()
            case Kind.CRASH:
                turn.crash(argument)
            case Kind.CHANGE:
                turn.change(self._scope.changes[argument])
            case Kind.SNAPSHOT:
                turn.snapshot()
            case Kind.FETCH:
                turn.fetched(list(self._snapshots)[argument])
        return None

    def add(self, node: Node) -> int:
        """Intern a node state and return its number."""
        return self._nodes.number(node, node.fingerprint())

    def _message(self, message: Message) -> int:
        number = self._messages.number(message, message)
        if number == len(self.receivers):
            self.receivers.append(self._places[message.to])
        return number


def _set_change_flags(step: StepResult, before: Node, after: Node) -> None:
    """Set the flags of a step that say what changed between two node states."""
    step.leads = after.leads and not (before.leads and before.term == after.term)
    step.commits = after.committed > before.committed
    step.truncated = any(
        tuple(new[: len(old)]) != old for old, new in ((before.log, after.log), (before.disk, after.disk))
    )
    reset = before.boot != after.boot or before.store.snapshot != after.store.snapshot
    step.adds_history = bool(
        step.leads or step.commits or step.truncated or step.reads or step.read_begun or reset
    )


def payload(number: int) -> bytes:
    """Return the command of the n-th proposal: a, b, c, ..."""
    return bytes([ord("a") + number])
