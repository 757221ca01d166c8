"""Breadth-first search of a scope's states for the shortest path to a violation, and replay of such a path.

A scope defines a small cluster and limits how often each kind of action, such as a crash, may happen.

- `Search` visits the reachable states, and checks liveness from a sample of them. Its `SearchReport` holds a
  `Counterexample` if an invariant was violated.
- `replay` performs a path of actions given as text, and returns the violation that the path leads to, if any.
"""

from array import array
from collections.abc import Callable, Iterable, Iterator
from typing import Final

import msgspec
import xxhash

from jepsen_like.sim.explore.action import Action, Code
from jepsen_like.sim.explore.recovery import Recovery, quorums
from jepsen_like.sim.explore.scope import Scope
from jepsen_like.sim.explore.space import BrokenInvariant, ClusterState, StateSpace
from jepsen_like.sim.notation import node_text
from jepsen_like.sim.verdict import Violation

STATES_BETWEEN_REPORTS: Final = 4_096
"""The number of states between two progress reports."""


class Counterexample(msgspec.Struct, frozen=True):
    """A violated invariant, and the shortest path of actions that leads to the violation."""

    oracle: str
    problem: str
    path: tuple[Action, ...]


class Progress(msgspec.Struct, frozen=True):
    """The progress of a running search."""

    states: int
    depth: int
    """The current level of the search. Every state reachable in fewer actions has been expanded."""
    frontier: int
    steps: int
    """The number of distinct single-node steps that were executed."""


class SearchReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a search."""

    scope: str
    finding: Counterexample | None
    exhausted: bool
    """Whether every state of the scope was visited."""
    depth: int
    """The number of actions within which every reachable state was visited."""
    states: int
    transitions: int
    steps: int
    nodes: int
    messages: int
    recoveries: int
    """The number of liveness checks that continued a state without faults and committed a new command."""
    beyond: dict[str, int]
    """The number of actions that left the scope, by the bound that they exceeded."""


class _SearchEnded(Exception):
    """An exception that ends the search with a finding."""

    def __init__(self, finding: Counterexample) -> None:
        super().__init__(finding.problem)
        self.finding = finding


class Search:
    """A breadth-first search of the cluster states within one scope.

    Each state costs 20 bytes: 8 for its digest, and 12 for the link to its parent.
    """

    def __init__(self, scope: Scope, *, recover_each: int = 1_000) -> None:
        self.space = StateSpace(scope)
        self._recover_each = recover_each
        """The number of new states per liveness check; 0 disables liveness checks."""
        self._quorums = quorums(scope.membership)
        self._recoveries = 0
        self._seen: set[int] = set()
        self._parents = array("I")
        self._codes = array("Q")
        self._transitions = 0
        self._pause_at = 0
        self._deferred_finding: Counterexample | None = None
        """A safety violation found during a liveness check. It is reported unless the search finds a shorter path."""

    def run(self, *, max_states: int, go_on: Callable[[Progress], bool] = lambda _: True) -> SearchReport:
        """Search until an invariant breaks, the scope is exhausted, `max_states` were seen or `go_on` returns False."""
        depth = 0
        try:
            for progress in self._levels(max_states):
                depth = progress.depth
                if progress.states >= max_states or not go_on(progress):
                    return self._report(self._deferred_finding, depth, exhausted=False)
        except _SearchEnded as stop:
            return self._report(stop.finding, depth, exhausted=False)
        return self._report(self._deferred_finding, depth, exhausted=True)

    def _levels(self, max_states: int) -> Iterator[Progress]:
        """Expand the states level by level, and yield the progress periodically."""
        start = self.space.start()
        self._add(_packed(start), start, 0, 0)
        level, depth, first = [_packed(start)], 0, 0
        while level:
            following: list[bytes] = []
            for at, packed in enumerate(level):
                if at % STATES_BETWEEN_REPORTS == 0 or len(self._codes) >= self._pause_at:
                    self._pause_at = min(len(self._codes) + STATES_BETWEEN_REPORTS, max_states)
                    yield Progress(len(self._codes), depth, len(level), len(self.space.steps))
                self._expand(_unpacked(packed), first + at, following)
            first += len(level)
            level, depth = following, depth + 1

    def _expand(self, state: ClusterState, number: int, following: list[bytes]) -> None:
        try:
            for code, after in self.space.successors(state):
                self._transitions += 1
                packed = _packed(after)
                if self._add(packed, after, number, code):
                    following.append(packed)
        except BrokenInvariant as broken:
            way = (*self._path_to(number), self.space.action(broken.code))
            raise _SearchEnded(
                Counterexample(broken.violation.oracle, broken.violation.problem, way)
            ) from broken

    def _add(self, packed: bytes, state: ClusterState, parent: int, code: Code) -> bool:
        """Record a state and return whether it is new. A sample of new states is checked for liveness."""
        digest = xxhash.xxh3_64_intdigest(packed)
        if digest in self._seen:
            return False
        self._seen.add(digest)
        number = len(self._codes)
        self._parents.append(parent)
        self._codes.append(code)
        if self._recover_each and number % self._recover_each == 0:
            self._recover(state, number)
        return True

    def _recover(self, state: ClusterState, number: int) -> None:
        """Check liveness from a state: first with all nodes, then with one minimal quorum, chosen round-robin."""
        smallest = [] if self.space.scope.changes else self._quorums[1:]
        turn = number // self._recover_each
        node_sets = [self._quorums[0]]
        if smallest:
            node_sets.append(smallest[turn % len(smallest)])
        for alive in node_sets:
            try:
                Recovery(self.space, state, alive).run()
                self._recoveries += 1
            except Violation as violation:
                names = ", ".join(node_text(self.space.scope.nodes[place]) for place in alive)
                problem = f"without further faults, with {names}: {violation.problem}"
                self._recovery_failed(Counterexample(violation.oracle, problem, self._path_to(number)))
                return

    def _recovery_failed(self, finding: Counterexample) -> None:
        """End the search on a liveness violation. For any other violation, keep searching for a shorter path."""
        if finding.oracle == "liveness":
            raise _SearchEnded(finding)
        self._deferred_finding, self._recover_each = finding, 0

    def _path_to(self, number: int) -> tuple[Action, ...]:
        """Return the actions that lead from the start to the state with this number."""
        codes: list[Code] = []
        while number:
            codes.append(self._codes[number])
            number = self._parents[number]
        return tuple(self.space.action(code) for code in reversed(codes))

    def _report(self, finding: Counterexample | None, depth: int, *, exhausted: bool) -> SearchReport:
        bounds = self.space.bounds
        return SearchReport(
            scope=self.space.scope.name,
            finding=finding,
            exhausted=exhausted,
            depth=depth,
            states=len(self._codes),
            transitions=self._transitions,
            steps=len(self.space.steps),
            nodes=len(self.space.steps.nodes),
            messages=len(self.space.steps.messages),
            recoveries=self._recoveries,
            beyond={"term": bounds.term, "log": bounds.log, "flights": bounds.flights},
        )


def _packed(state: ClusterState) -> bytes:
    return array("I", state).tobytes()


def _unpacked(packed: bytes) -> ClusterState:
    return tuple(array("I", packed))


class NoSuchAction(ValueError):
    """A path contains an action that cannot happen at that point."""


def replay(scope: Scope, texts: Iterable[str]) -> Counterexample | None:
    """Replay a path of action texts, and return the violation that the path leads to, or None.

    Raises:
        NoSuchAction: an action is not possible at its point in the path. The message lists the possible actions.
    """
    space = StateSpace(scope)
    state, path = space.start(), list[Action]()
    for text in texts:
        try:
            action, state = _perform_action(space, state, text)
            path.append(action)
        except BrokenInvariant as broken:
            path.append(space.action(broken.code))
            return Counterexample(broken.violation.oracle, broken.violation.problem, tuple(path))
    return None


def _perform_action(space: StateSpace, state: ClusterState, text: str) -> tuple[Action, ClusterState]:
    offered: list[str] = []
    for code, after in space.successors(state):
        action = space.action(code)
        if str(action) == text:
            return action, after
        offered.append(str(action))
    raise NoSuchAction(f"{text!r} cannot happen here; what can: {', '.join(offered) or 'nothing'}")
