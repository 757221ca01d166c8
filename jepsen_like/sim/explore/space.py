"""The state space of an explored cluster: its states, and the actions that lead from each state to the next.

A `ClusterState` is a tuple of numbers: one for each node's state, one for the `History`, one that packs all
`Budget` counters, and then one for each message in flight, sorted. Equal parts have equal numbers, so a state is
small and quick to compare.
"""

from collections.abc import Iterator, Sequence
from typing import Final, TypeAlias

import msgspec

from jepsen_like.sim.explore.action import Action, Code, Kind, code_of, read_code
from jepsen_like.sim.explore.nodes import checks
from jepsen_like.sim.explore.nodes.node import Node
from jepsen_like.sim.explore.nodes.step import first_node
from jepsen_like.sim.explore.scope import Scope
from jepsen_like.sim.explore.steps import Interner, StepCache, StepResult
from jepsen_like.sim.explore.witnessed_reads import WitnessHistory, WitnessResponses
from jepsen_like.sim.invariants import safety
from jepsen_like.sim.verdict import Violation, violation
from raftlog.core.entry import Entry
from raftlog.core.ids import Index, NodeId, RequestId, Term
from raftlog.util.picklable_error import Portable

BITS: Final = 32
"""The number of bits available for all action counters together."""
ClusterState: TypeAlias = tuple[int, ...]
Read = tuple[RequestId, Index]
"""An open read, and the number of entries that were committed when the read began."""


class BrokenInvariant(Portable, Exception):
    """An action leads to a state that breaks an invariant."""

    def __init__(self, code: Code, violation: Violation) -> None:
        super().__init__(str(violation))
        self.code = code
        self.violation = violation


class History(msgspec.Struct, frozen=True):
    """The past that the invariants need in an explored state: each term's leader, committed entries and open reads."""

    leaders: tuple[int, ...]
    """The leader of each term, 0 for none."""
    committed: tuple[tuple[Entry, Term], ...] = ()
    """The committed entries, each with the term of the first node that knew of the commit."""
    reads: tuple[Read, ...] = ()
    witnesses: WitnessHistory = WitnessHistory()

    def after(self, step: StepResult, before: Node, node: Node, nodes: Sequence[Node]) -> History:
        """Check one node's handling of an input against the history, and return the new history.

        `nodes` are all nodes after the input.

        Raises:
            Violation: the node breaks I1, I4, I6, I7, I10, I13 or I14.
        """
        leaders, committed = self.leaders, self.committed
        if step.leads:
            self._check_leader(node)
            leaders = (*leaders[: node.term], node.id, *leaders[node.term + 1 :])
        if step.commits:
            for (entry, _), local in zip(committed, node.log[: node.committed], strict=False):
                safety.commits_agree(node.id, local.index, local.term, entry.id)
            committed += tuple((entry, node.term) for entry in node.log[len(committed) : node.committed])
        if step.truncated:
            self._check_truncation(before, node)
        if node.store.snapshot != before.store.snapshot:
            last = node.store.snapshot[-1].id
            committed_id = committed[last.index - 1][0].id if last.index <= len(committed) else None
            safety.snapshot_is_committed(node.id, last, committed_id)
        if step.commits:
            self._check_quorum(before, node, nodes)
        elif committed and step.truncated:
            _check_last_kept(committed[-1][0], nodes)
        return History(leaders, committed, self._reads_after(step, before, node), self.witnesses)

    def _check_leader(self, node: Node) -> None:
        """Check that a new leader is the first of its term and has all committed entries (I1, I4, I10)."""
        known = self.leaders[node.term]
        safety.one_leader_per_term(node.id, node.term, node.id if known == 0 else NodeId(known))
        if known:
            raise violation("I10", node.id, f"leads term {node.term} for a second time")
        committed = [(entry.id, term) for entry, term in self.committed]
        safety.leader_has_committed_entries(node.id, node.term, node.core.state.log, committed)

    def _check_truncation(self, before: Node, after: Node) -> None:
        """Check that a node that has truncated its log has kept the committed entries (I6)."""
        old_log = before.log if before.boot == after.boot else before.disk
        for (entry, term), local in zip(self.committed, old_log, strict=False):
            if local == entry and after.log[entry.index - 1 : entry.index] != (entry,):
                safety.committed_entry_stays(after.id, before.term, entry.id, term)

    def _check_quorum(self, before: Node, after: Node, nodes: Sequence[Node]) -> None:
        """Check that the entries that a step has committed are durable on a quorum (I7).

        The quorum belongs to the membership before the step, or to a later membership that the step has also
        committed. Such a later membership may commit earlier entries too, but none up to the first entry of the
        node's term.
        """
        log, known = after.log, len(self.committed)
        term_start = next((entry.index for entry in log if entry.term == after.term), 0)
        old = before.memberships[-1].membership
        newly_committed = [at for at in after.memberships if known < at.index <= after.committed]
        for entry in log[known : after.committed]:
            later = [
                at.membership for at in newly_committed if at.index <= entry.index or entry.index > term_start
            ]
            safety.committed_on_quorum(after.id, entry.id, [old, *later], _holders(entry, nodes))

    def _reads_after(self, step: StepResult, before: Node, node: Node) -> tuple[Read, ...]:
        """Check the reads that a step has released (I14), and return the open reads. A crash ends a node's reads."""
        reads = dict(self.reads)
        if before.boot != node.boot:
            reads = {id: floor for id, floor in reads.items() if id.boot // 1000 != node.id}
        if step.read_begun is not None:
            reads[step.read_begun] = len(self.committed)
        for id, index in step.reads:
            if id not in reads:
                raise violation("I14", node.id, f"answers read {id}, which is not open")
            floor = reads.pop(id)
            if index is not None:
                safety.read_sees_committed(node.id, id, index, floor)
        return tuple(reads.items())


class StateSpace:
    """The cluster states within a scope, generated on demand.

    Numbering is deterministic: two instances for the same scope agree if they get the same calls in the same order.
    """

    def __init__(self, scope: Scope) -> None:
        self.scope = scope
        self.count = len(scope.nodes)
        self.steps = StepCache(scope)
        self.bounds = BoundHits()
        self._histories = Interner[History]()
        self._checked_pairs: set[tuple[int, int]] = set()
        """The pairs of node states that have already passed the pairwise checks."""
        self._responses = Interner[WitnessResponses]()
        self._responses_of: dict[int, int] = {}
        """The number of each node state's `WitnessResponses`."""
        self._witnessed_histories: dict[tuple[int, ...], int] = {}
        """The next history, by the numbers of a history and of all nodes' responses."""
        self._budget = budgets(scope)
        self.opening_actions: list[Action] = []
        """The actions of the scope's opening."""

    def start(self) -> ClusterState:
        """Return the initial state of the scope, after its opening actions.

        Raises:
            LookupError: an opening action is not possible at its point in the sequence.
        """
        state = self._first()
        self.opening_actions.clear()
        for text in self.scope.opening:
            code, state = next(
                (successor for successor in self.successors(state) if str(self.action(successor[0])) == text),
                (0, ()),
            )
            if not state:
                raise LookupError(f"{self.scope.name} cannot open with {text!r}")
            self.opening_actions.append(self.action(code))
        return state

    def _first(self) -> ClusterState:
        nodes = [first_node(self.scope, id) for id in self.scope.nodes]
        leaders = [0] * (self.scope.max_term + 2)
        for past in self.scope.pasts:
            leaders[past.term] = leaders[past.term] or (past.vote or 0)
        longest = max(nodes, key=lambda node: node.committed)
        committed: tuple[tuple[Entry, Term], ...] = tuple(
            (entry, entry.term) for entry in longest.log[: longest.committed]
        )
        numbers = [self.steps.add(node) for node in nodes]
        return (*numbers, self._history(History(tuple(leaders), committed)), 0)

    def _history(self, history: History) -> int:
        return self._histories.number(history, history)

    # -- what can happen

    def successors(self, state: ClusterState) -> Iterator[tuple[Code, ClusterState]]:
        """Yield every action that changes the state, with the resulting state, in a fixed order.

        Raises:
            BrokenInvariant: an action leads to a state that breaks an invariant.
        """
        yield from self._deliveries(state)
        for place in range(self.count):
            yield from self._inputs(state, place)

    def _deliveries(self, state: ClusterState) -> Iterator[tuple[Code, ClusterState]]:
        head = self.count + 2
        spent, flights = state[head - 1], state[head:]
        again, drop = self._budget[Kind.AGAIN], self._budget[Kind.DROP]
        for at, message in enumerate(flights):
            rest = flights[:at] + flights[at + 1 :]
            place = self.steps.receivers[message]
            step = self.steps.step(state[place], Kind.DELIVER, message)
            if not step.is_no_op:
                code = code_of(Kind.DELIVER, message)
                after = self._state_after(state, place, step, spent, rest, code)
                if after is not None:
                    yield code, after
                if again.has_room(spent):
                    code = code_of(Kind.AGAIN, message)
                    after = self._state_after(state, place, step, spent + again.increment, flights, code)
                    if after is not None:
                        yield code, after
            if drop.has_room(spent):
                yield code_of(Kind.DROP, message), (*state[: head - 1], spent + drop.increment, *rest)

    def _inputs(self, state: ClusterState, place: int) -> Iterator[tuple[Code, ClusterState]]:
        node, spent = self.steps.nodes[state[place]], state[self.count + 1]
        for kind in self._kinds(node, spent):
            for count in self._variants(kind, node):
                step = self._step(state, place, kind, count)
                if step.is_no_op:
                    continue
                code = code_of(kind, place << 8 | count)
                after = self._state_after(
                    state, place, step, spent + self._budget[kind].increment, state[self.count + 2 :], code
                )
                if after is not None:
                    yield code, after

    def _kinds(self, node: Node, spent: int) -> Iterator[Kind]:
        """Yield the kinds of inputs, other than messages, that a node can receive within the remaining budget."""
        left = self._budget
        if left[Kind.TIMEOUT].has_room(spent):
            yield Kind.TIMEOUT
        if node.leads and left[Kind.HEARTBEAT].has_room(spent):
            yield Kind.HEARTBEAT
        if left[Kind.PROPOSE].has_room(spent):
            yield Kind.PROPOSE
        if left[Kind.READ].has_room(spent) and node.core.leader is not None:
            yield Kind.READ
        if node.pending:
            yield Kind.SYNC
        if left[Kind.CRASH].has_room(spent):
            yield Kind.CRASH
        if node.leads and left[Kind.CHANGE].has_room(spent):
            yield Kind.CHANGE
        if left[Kind.SNAPSHOT].has_room(spent) and node.core.state.applied > len(node.store.snapshot):
            yield Kind.SNAPSHOT
        if node.fetch is not None:
            yield Kind.FETCH

    def _variants(self, kind: Kind, node: Node) -> range:
        """Return the variants of an input: the number of surviving writes for a crash, or the choice of a change."""
        match kind:
            case Kind.CRASH:
                return range(len(node.pending) + 1)
            case Kind.CHANGE:
                return range(len(self.scope.changes))
            case _:
                return range(1)

    def _step(self, state: ClusterState, place: int, kind: Kind, count: int) -> StepResult:
        steps, number = self.steps, state[place]
        match kind:
            case Kind.TIMEOUT if self.scope.pre_vote == "at once":
                return steps.campaign(state, place)
            case Kind.FETCH:
                return steps.step(number, kind, steps.fetched(state, steps.nodes[number].fetch))
            case Kind.PROPOSE:
                return steps.step(number, kind, self._budget[kind].used(state[self.count + 1]))
            case _:
                return steps.step(number, kind, count)

    # -- what an action makes of a state

    def _state_after(
        self, state: ClusterState, place: int, step: StepResult, spent: int, rest: tuple[int, ...], code: Code
    ) -> ClusterState | None:
        """Return the cluster state after a step of the node at `place`, or None if that state is outside the scope."""
        if step.problem is not None:
            raise BrokenInvariant(code, step.problem)
        node = self.steps.nodes[step.node]
        if node.term > self.scope.max_term:
            self.bounds.term += 1
            return None
        # Check the invariants before the remaining bounds, so that a violation just outside the scope is still
        # found.
        nodes, history = (*state[:place], step.node, *state[place + 1 : self.count]), state[self.count]
        if step.node != state[place]:
            try:
                if step.adds_history:
                    history = self._history_after(history, self.steps.nodes[state[place]], node, step, nodes)
                self._check_pairs(step.node, nodes)
                if self.scope.witnessed_reads:
                    history = self._history_with_witnesses(history, nodes)
            except Violation as violation:
                raise BrokenInvariant(code, violation) from violation
        if len(node.log) > self.scope.max_log:
            self.bounds.log += 1
            return None
        flights = rest
        if step.sent:
            flights = self._messages_in_flight(nodes, {*rest, *step.sent})
            if len(flights) > self.scope.flights:
                self.bounds.flights += 1
                return None
        return (*nodes, history, spent, *flights)

    def _history_after(
        self, number: int, before: Node, node: Node, step: StepResult, nodes: tuple[int, ...]
    ) -> int:
        everyone = [self.steps.nodes[at] for at in nodes]
        return self._history(self._histories.values[number].after(step, before, node, everyone))

    def _history_with_witnesses(self, number: int, nodes: tuple[int, ...]) -> int:
        """Add the nodes' current responses to witnessed reads to a history, and check those reads."""
        for at in nodes:
            if at not in self._responses_of:
                responses = WitnessResponses.of(self.steps.nodes[at], self.scope.nodes)
                self._responses_of[at] = self._responses.number(responses, responses)
        key = (number, *(self._responses_of[at] for at in nodes))
        if key not in self._witnessed_histories:
            history = self._histories.values[number]
            current = [self._responses.values[at] for at in key[1:]]
            witnesses = history.witnesses.after(current, len(history.committed))
            self._witnessed_histories[key] = self._history(
                msgspec.structs.replace(history, witnesses=witnesses)
            )
        return self._witnessed_histories[key]

    def _check_pairs(self, number: int, nodes: tuple[int, ...]) -> None:
        """Check a changed node against every other node, skipping pairs that have passed before."""
        for peer in nodes:
            if number != peer and (number, peer) not in self._checked_pairs:
                checks.check_pair(self.steps.nodes[number], self.steps.nodes[peer])
                self._checked_pairs.add((number, peer))

    def _messages_in_flight(self, nodes: tuple[int, ...], under_way: set[int]) -> tuple[int, ...]:
        """Return the messages in flight, sorted. Above the limit, drop messages that would have no effect now."""
        flights = sorted(under_way)
        surplus = len(flights) - self.scope.flights
        for message in tuple(flights) if surplus > 0 else ():
            place = self.steps.receivers[message]
            if surplus and self.steps.step(nodes[place], Kind.DELIVER, message).is_no_op:
                flights.remove(message)
                surplus -= 1
        return tuple(flights)

    def action(self, code: Code) -> Action:
        """Decode an action from its code."""
        kind, argument = read_code(code)
        if kind in (Kind.DELIVER, Kind.AGAIN, Kind.DROP):
            message = self.steps.messages[argument]
            return Action(kind, message.to, message)
        node, count = self.scope.nodes[argument >> 8], argument & 0xFF
        if kind is Kind.CHANGE:
            return Action(kind, node, change=self.scope.changes[count])
        return Action(kind, node, None, count)


class Budget:
    """A counter of one kind of action, stored as a bit field of the integer `spent`. Add `one` to count an action."""

    __slots__ = ("_limit", "_mask", "_shift", "increment")

    def __init__(self, shift: int, limit: int) -> None:
        self._shift = shift
        self._limit = limit
        self._mask = (1 << limit.bit_length()) - 1
        self.increment = 1 << shift if limit else 0

    def used(self, spent: int) -> int:
        """Return how often the action has happened."""
        return spent >> self._shift & self._mask

    def has_room(self, spent: int) -> bool:
        """Return whether the action may happen again."""
        return (spent >> self._shift & self._mask) < self._limit


UNLIMITED: Final = Budget(0, 0)
"""The budget of actions without a limit."""


def budgets(scope: Scope) -> dict[Kind, Budget]:
    """Lay out a counter for every kind of action, with the limits of a scope."""
    limits = {
        Kind.AGAIN: scope.duplicates,
        Kind.DROP: scope.drops,
        Kind.TIMEOUT: scope.timeouts,
        Kind.HEARTBEAT: scope.heartbeats,
        Kind.PROPOSE: scope.proposals,
        Kind.READ: scope.reads,
        Kind.CRASH: scope.crashes,
        Kind.CHANGE: scope.asked,
        Kind.SNAPSHOT: scope.snapshots,
    }
    by_kind, shift = dict.fromkeys((Kind.DELIVER, Kind.SYNC, Kind.FETCH), UNLIMITED), 0
    for kind, limit in limits.items():
        by_kind[kind] = Budget(shift, limit)
        shift += limit.bit_length()
    assert shift <= BITS, f"the limits of {scope.name} take {shift} bits, a state has {BITS}"
    return by_kind


def _check_last_kept(entry: Entry, nodes: Sequence[Node]) -> None:
    """Check that the newest committed entry is still durable on a quorum of some node's membership (I7)."""
    known = dict.fromkeys(at.membership for node in nodes for at in node.memberships)
    safety.committed_on_quorum(None, entry.id, list(known), _holders(entry, nodes))


def _holders(entry: Entry, nodes: Sequence[Node]) -> list[NodeId]:
    """Return the nodes that have an entry on disk."""
    return [node.id for node in nodes if node.disk[entry.index - 1 : entry.index] == (entry,)]


class BoundHits:
    """Counters of the actions that were not followed because they exceeded the max term, log length or messages."""

    __slots__ = ("flights", "log", "term")

    def __init__(self) -> None:
        self.term = 0
        self.log = 0
        self.flights = 0
