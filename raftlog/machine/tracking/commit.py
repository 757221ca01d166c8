"""`Commit`: checks what one command has written, and adopts its new values. The cost follows the change.

A commit writes only through the undo log, so the command can still be rolled back until `finish`.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from sortedcontainers import SortedList

from raftlog.machine.tracking.adoption import Adoption, Guard, StoredNodes
from raftlog.machine.tracking.container_trackers import Change, NodeTracker
from raftlog.machine.tracking.containers import Tracked, plain_class
from raftlog.machine.tracking.trackers import Unstorable
from raftlog.machine.tracking.undo_log import Write
from raftlog.machine.tracking.value_tree import form_of, places_of
from raftlog.machine.values.object_fields import SCALAR_TYPES

_are_scalars: Final = SCALAR_TYPES.issuperset


class Commit(Adoption):
    """The end of one command.

    Between calls, each node of the state has one reference from the state, and any other node has none. A commit adds
    the references that the command has made and subtracts those that it has removed. A node that ends with two is in
    two places, and a node that ends with none has left the state.
    """

    __slots__ = ("_counts", "changes")

    def __init__(self, nodes: StoredNodes, takes_restorable: bool = False) -> None:
        Adoption.__init__(self, nodes, takes_restorable)
        self.changes: dict[int, tuple[Any, NodeTracker, Change]] = {}
        """Each node that the command has written, by id."""
        self._counts: dict[int, int] = {}

    def collect(self, writes: Sequence[Write], helpers: NodeTracker) -> None:
        """Sum up these writes by node. `helpers` tracks the objects that are not listed, those of a ready-made base."""
        grouped: dict[int, list[Write]] = {}
        for write in writes:
            grouped.setdefault(id(write[1]), []).append(write)
        for key, group in grouped.items():
            node = group[0][1]
            if isinstance(node, Tracked):
                tracker = node._tracker
            else:
                tracker = self.nodes.tracker_of(node) if key in self.nodes.objects else helpers
            self.changes[key] = node, tracker, tracker.change_of(node, group)

    def count_references(
        self, removed: list[Any], added: list[Any], roots: Callable[[], Mapping[str, Any]]
    ) -> None:
        """Find the nodes that have left the state. Raises TypeError if a node is in two places.

        `removed` and `added` are the old and new values of the attributes themselves. `roots` returns all attributes,
        by their names in messages.
        """
        for _, tracker, change in self.changes.values():
            if tracker.is_exclusive:
                removed += change.removed
                added += change.added
        if _are_scalars(map(type, added)) and _are_scalars(map(type, removed)):
            return
        # Additions go first, so that a node which only moves never seems to leave.
        repeated = self._count(added, 1)
        self._count(removed, -1)
        for node in repeated:
            if self._counts[id(node)] > 1:
                raise TypeError(_describe_sharing(node, roots()))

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
                    self.gone[key] = value
                is_flat = (
                    isinstance(value, Tracked) and value._log is self.log and not value._tracker.holds_nodes
                )
                if is_flat and key not in self.changes:
                    continue
            parts = [*form.parts(value)]
            if not _are_scalars(map(type, parts)):
                waiting += parts
        return repeated

    def _is_stored(self, node: Any) -> bool:
        if isinstance(node, Tracked):
            return node._log is self.log and node._tracker.is_exclusive
        return id(node) in self.nodes.objects

    def check_changes(self, roots: Callable[[], Mapping[str, Any]]) -> None:
        """Adopt what the command has put into the nodes that remain. Raises TypeError."""
        due, node = dict[Guard, None](), None
        changes: Iterable[int] = self.changes
        if self._counts:  # a node that has moved may be copied for its new place, whose type then decides
            changes = sorted(changes, key=self._counts.__contains__)
        try:
            for key in changes:
                if key not in self.gone:
                    node, tracker, change = self.changes[key]
                    guard = self.guard = self.nodes.guard_of(node)
                    tracker.check(node, change, self)
                    while guard is not None:
                        due.pop(guard, None)  # an outer guard comes after all that it encloses
                        due[guard], guard = None, guard.outer
            for guard in due:
                if id(node := guard.value) not in self.gone:
                    self.guard = guard
                    guard.tracker.verify(node, self)
        except Unstorable as error:
            [place, *_] = *places_of(node, roots()), f"a stored {plain_class(node).__name__}"
            raise TypeError(f"{place}{error.path} {error.problem}") from None
        finally:
            self.guard = None

    def finish(self) -> None:
        """Stop tracking the nodes that have left the state. Nothing can fail any more."""
        for node in self.gone.values():
            if isinstance(node, Tracked):
                if node._log is self.log and node._tracker.is_exclusive:
                    node._release()
            else:
                self.nodes.remove(node)
        for node in self.stale_orders:
            node._order = None
        self.gone, self.stale_orders = {}, []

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
