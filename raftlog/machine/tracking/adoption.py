"""`StoredNodes`, which knows the containers and objects of one state, and `Adoption`, which adds values to them."""

from collections.abc import Sequence
from typing import Any

from raftlog.machine.tracking.containers import Tracked
from raftlog.machine.tracking.undo_log import UndoLog
from raftlog.machine.tracking.value_tree import nodes_in
from raftlog.machine.values.object_fields import SCALAR_TYPES


class Guard:
    """A value with a rule for its whole content, such as an object with `__post_init__`. Its nodes refer to it."""

    __slots__ = ("outer", "tracker", "value")

    def __init__(self, tracker: Any, outer: Guard | None) -> None:
        self.tracker = tracker
        """The `NodeTracker` that verifies the rule."""
        self.outer = outer
        self.value: Any = None


class StoredNodes:
    """The nodes of one state. A container has slots for its log, tracker and guard, but an object must be listed."""

    __slots__ = ("_guards", "_unusual_trackers", "_usual_trackers", "log", "objects")

    def __init__(self) -> None:
        self.log = UndoLog()
        self.objects: dict[int, Any] = {}
        """The objects that can change, by id. These references keep the ids from being reused."""
        self._usual_trackers: dict[type, Any] = {}
        self._unusual_trackers: dict[int, Any] = {}
        """The objects whose tracker is not the usual one of their class, as with a generic class."""
        self._guards: dict[int, Guard] = {}

    def holds(self, node: Any) -> bool:
        """Return whether a container or object is part of this state."""
        return node._log is self.log if isinstance(node, Tracked) else id(node) in self.objects

    def tracker_of(self, record: Any) -> Any:
        """Return the `RecordTracker` of a stored object."""
        return self._unusual_trackers.get(id(record)) or self._usual_trackers[type(record)]

    def guard_of(self, node: Any) -> Guard | None:
        """Return the innermost guard around a stored node, which may be the node's own."""
        guard: Guard | None = node._guard if isinstance(node, Tracked) else self._guards.get(id(node))
        return guard

    def add(self, record: Any, tracker: Any, guard: Guard | None) -> None:
        """Let a new object log its writes, until the running call is rolled back."""
        self.log.writes.append((self.remove, record))
        self.objects[key := id(record)] = record
        if self._usual_trackers.setdefault(type(record), tracker) is not tracker:
            self._unusual_trackers[key] = tracker
        if guard is not None:
            self._guards[key] = guard

    def add_restored(self, records: Sequence[Any], tracker: Any) -> None:
        """Let objects of one class log their writes."""
        self.objects.update(zip(map(id, records), records, strict=True))
        if self._usual_trackers.setdefault(type(records[0]), tracker) is not tracker:
            self._unusual_trackers.update(dict.fromkeys(map(id, records), tracker))

    def remove(self, record: Any) -> None:
        if self.objects.pop(key := id(record), None) is not None and (self._guards or self._unusual_trackers):
            self._guards.pop(key, None)
            self._unusual_trackers.pop(key, None)


class Adoption:
    """What the trackers share while they adopt the values of one command, or a whole state."""

    __slots__ = ("aliases", "gone", "guard", "log", "nodes", "stale_orders", "takes_restorable")

    def __init__(self, nodes: StoredNodes, takes_restorable: bool = False) -> None:
        """With `takes_restorable`, accept the mistyped values that earlier feature levels have stored and restored."""
        self.nodes = nodes
        self.log = nodes.log
        self.takes_restorable = takes_restorable
        self.guard: Guard | None = None
        """The innermost guard around the place whose value is being adopted."""
        self.aliases: dict[int, tuple[Any, Any]] = {}
        """Each unchecked node that was adopted, with its replacement."""
        self.gone: dict[int, Any] = {}
        """The nodes that have left the state, or whose place a copy takes."""
        self.stale_orders: list[Any] = []
        """The dicts whose lists of keys are to be dropped once nothing can be undone."""

    def retire_all(self, value: Any) -> None:
        """Note that a copy takes the place of a value, and of all stored nodes within it."""
        if type(value) not in SCALAR_TYPES:
            self.gone.update((id(node), node) for node in nodes_in(value))

    def has_same_guard(self, node: Any) -> bool:
        """Return whether a stored node is under the guard of the place that it moves to."""
        guard = self.nodes.guard_of(node)
        return (guard.outer if guard is not None and guard.value is node else guard) is self.guard
