"""`Commit`: checks what one command has written, and adopts its new values. The cost follows the change.

A commit writes only through the undo log, so the command can still be rolled back until `finish`.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from sortedcontainers import SortedList

from raftlog.machine.tracking.container_trackers import Change, NodeTracker
from raftlog.machine.tracking.containers import Tracked, plain_class
from raftlog.machine.tracking.trackers import Tracker, Unstorable
from raftlog.machine.tracking.undo_log import CLOSED, Write
from raftlog.machine.tracking.value_tree import form_of, nodes_in, places_of
from raftlog.machine.values.object_fields import SCALAR_TYPES

if TYPE_CHECKING:
    from raftlog.machine.tracking.state import TrackedState


class Guard:
    """A value with a rule for its whole content, such as an object with `__post_init__`. Its nodes refer to the guard."""

    __slots__ = ("outer", "tracker", "value")

    def __init__(self, tracker: NodeTracker, outer: "Guard | None") -> None:
        self.tracker = tracker
        self.outer = outer
        self.value: Any = None


class Commit:
    """The end of one command, or the adoption of a whole state.

    Between calls, each node of the state has one reference from the state, and any other node has none. A commit adds
    the references that the command has made and subtracts those that it has removed. A node that ends with two is in
    two places, and a node that ends with none has left the state.
    """

    __slots__ = (
        "_counts", "_dead", "_orders", "aliases", "changes", "guard", "log", "objects", "state", "takes_restorable",
    )  # fmt: skip

    def __init__(self, state: "TrackedState", *, takes_restorable: bool = False) -> None:
        """With `takes_restorable`, accept the mistyped values that earlier feature levels have stored and restored."""
        self.state = state
        self.log = state.log
        self.objects = state.objects
        self.takes_restorable = takes_restorable
        self.guard: Guard | None = None
        """The innermost guard around the place whose value is being adopted."""
        self.aliases: dict[int, tuple[Any, Any]] = {}
        """Each unchecked node that was adopted, with its replacement."""
        self.changes: dict[int, tuple[Any, NodeTracker, Change]] = {}
        """Each node that the command has written, by id."""
        self._counts: dict[int, int] = {}
        self._dead: dict[int, Any] = {}
        self._orders: list[Any] = []

    # -- the steps

    def collect(self, writes: Sequence[Write]) -> None:
        """Sum up these writes by node."""
        grouped: dict[int, list[Write]] = {}
        for write in writes:
            grouped.setdefault(id(write[1]), []).append(write)
        for key, group in grouped.items():
            node = group[0][1]
            tracker = node._tracker if isinstance(node, Tracked) else self.state.tracker_of(node)
            self.changes[key] = node, tracker, tracker.change_of(node, group)

    def count_references(self, removed: list[Any], added: list[Any], roots: Mapping[str, Any]) -> None:
        """Find the nodes that have left the state. Raises TypeError if a node is in two places.

        `removed` and `added` are the old and new values of the attributes themselves.
        """
        for _, tracker, change in self.changes.values():
            if tracker.is_exclusive:
                removed += change.removed
                added += change.added
        if SCALAR_TYPES.issuperset(map(type, added)) and SCALAR_TYPES.issuperset(map(type, removed)):
            return
        # Additions go first, so that a node which only moves never seems to leave.
        repeated = self._count(added, 1)
        self._count(removed, -1)
        for node in repeated:
            if self._counts[id(node)] > 1:
                raise TypeError(_describe_sharing(node, self.state.named(roots)))

    def _count(self, waiting: list[Any], step: int) -> list[Any]:
        """Add `step` to the count of each node in these values, and return the nodes that have reached two."""
        counts, repeated = self._counts, []
        while waiting:
            if (cls := type(value := waiting.pop())) in SCALAR_TYPES or (form := form_of(cls)) is None:
                continue
            if form.is_node:
                key = id(value)
                if (before := counts.get(key)) is None:
                    before = int(self._is_stored(value))
                counts[key] = after = before + step
                if after == 2:
                    repeated.append(value)
                # The parts of a node count only while the node itself is in the state.
                if before + after != 1:
                    continue
                if after == 0:
                    self._dead[key] = value
                is_flat = (
                    isinstance(value, Tracked) and value._log is self.log and not value._tracker.holds_nodes
                )
                if is_flat and key not in self.changes:
                    continue
            waiting += form.parts(value)
        return repeated

    def _is_stored(self, node: Any) -> bool:
        if isinstance(node, Tracked):
            return node._log is self.log and node._tracker.is_exclusive
        return id(node) in self.objects

    def check_changes(self, roots: Mapping[str, Any]) -> None:
        """Adopt what the command has put into the nodes that remain. Raises TypeError."""
        due, node = dict[Guard, None](), None
        changes: Iterable[int] = self.changes
        if self._counts:  # a node that has moved may be copied for its new place, whose type then decides
            changes = sorted(changes, key=self._counts.__contains__)
        try:
            for key in changes:
                if key not in self._dead:
                    node, tracker, change = self.changes[key]
                    guard = self.guard = self._guard_of(node)
                    tracker.check(node, change, self)
                    while guard is not None:
                        due.pop(guard, None)  # an outer guard comes after all that it encloses
                        due[guard], guard = None, guard.outer
            for guard in due:
                if id(node := guard.value) not in self._dead:
                    self.guard = guard
                    guard.tracker.verify(node, self)
        except Unstorable as error:
            [place, *_] = *places_of(node, self.state.named(roots)), f"a stored {plain_class(node).__name__}"
            raise TypeError(f"{place}{error.path} {error.problem}") from None
        finally:
            self.guard = None

    def finish(self) -> None:
        """Stop tracking the nodes that have left the state, and empty the log. Nothing can fail any more."""
        for key, node in self._dead.items():
            if isinstance(node, Tracked):
                if node._log is self.log and node._tracker.is_exclusive:
                    node._log, node._guard = CLOSED, None
            else:
                self.state.forget(key)
        for node in self._orders:
            node._order = None
        self.log.writes.clear()

    # -- for the trackers

    def fits(self, tracker: Tracker, value: Any) -> bool:
        """Return whether a value without nodes can be stored as it is."""
        try:
            return tracker.adopt(value, self) is value
        except Unstorable:
            return False

    def adopt_if_possible(self, tracker: Tracker, value: Any) -> Any:
        """Adopt a value that is in the state already. One that no snapshot can hold stays as it is."""
        try:
            return tracker.adopt(value, self)
        except Unstorable:
            return value

    def register(self, record: Any, tracker: Tracker) -> None:
        """Let a new object log its writes."""
        self.log.writes.append((self._unregister, record))
        self.register_all((record,), tracker)
        if self.guard is not None:
            self.state.guards[id(record)] = self.guard

    def register_all(self, records: Sequence[Any], tracker: Tracker) -> None:
        """Let objects of one class log their writes. An undo does not revert this."""
        self.objects.update(zip(map(id, records), records, strict=True))
        if self.state.usual_trackers.setdefault(type(records[0]), tracker) is not tracker:
            self.state.unusual_trackers.update(dict.fromkeys(map(id, records), tracker))

    def _unregister(self, node: Any) -> None:
        self.state.forget(id(node))

    def retire(self, node: Any) -> None:
        """Note that a copy takes the place of a stored node."""
        self._dead[id(node)] = node

    def retire_all(self, value: Any) -> None:
        """Note that a copy takes the place of a value, and of all stored nodes within it."""
        if type(value) not in SCALAR_TYPES:
            self._dead.update((id(node), node) for node in nodes_in(value))

    def forget_order(self, node: Any) -> None:
        """Drop a dict's list of keys at the end."""
        self._orders.append(node)

    def open_guard(self, tracker: NodeTracker) -> None:
        """Begin the adoption of a guarded value. The caller resets `guard` afterwards."""
        self.guard = Guard(tracker, self.guard)

    def _guard_of(self, node: Any) -> Guard | None:
        guard: Guard | None = node._guard if isinstance(node, Tracked) else self.state.guards.get(id(node))
        return guard

    def has_same_guard(self, node: Any) -> bool:
        """Return whether a stored node is under the guard of the place that it moves to."""
        guard = self._guard_of(node)
        return (guard.outer if guard is not None and guard.value is node else guard) is self.guard

    def written_keys(self, container: Any) -> list[Any]:
        """Return the keys or members that the command has added to a container, or given another value."""
        if (found := self.changes.get(id(container))) is None:
            return []
        detail = found[2].detail
        if isinstance(container, dict):
            return [key for key, old in detail[0].items() if dict.get(container, key, old) != old]
        return list(detail) if isinstance(container, set | SortedList) else []


def _describe_sharing(node: Any, roots: Mapping[str, Any]) -> str:
    places = places_of(node, roots, 2)
    where = f"both in {places[0]} and in {places[1]}" if len(places) == 2 else "in two places"
    return (
        f"one {plain_class(node).__name__} would be {where}, and a restart would make two of it: keep it in one place "
        "and its key in the other, or store copy.deepcopy(...) of it"
    )
