"""`Plan`: which attributes of a `Machine` class the write barrier tracks."""

from collections.abc import Collection, Mapping, Sequence
from functools import cached_property
from typing import Any, Final, get_origin

from msgspec import inspect as shapes

from raftlog.machine import inheritance
from raftlog.machine.tracking.record_trackers import HelperTracker
from raftlog.machine.tracking.tracker_builder import TrackerBuilder, unchecked_tracker
from raftlog.machine.tracking.trackers import Tracker, UncheckedTracker
from raftlog.machine.values.renames import StoredKeys
from raftlog.machine.values.type_tree import type_tree

HELPER_CLASSES: Final = "_helper_classes"
"""The class attribute by which a ready-made class that saves itself lets the calls of its subclasses be rolled back.

It lists the classes of the objects that the class changes in place. The rest of its state must be in dicts, lists,
sets, deques and `SortedList`s, and no result may depend on the order of a dict.
"""


class Plan:
    """The attributes of one class: those that snapshots save by type, and those of its ready-made bases."""

    def __init__(
        self, cls: Any, saving: Any, bases: Sequence[type], ignored: Collection[str], *, is_complete: bool
    ) -> None:
        """`saving` is the `ClassState` of the annotated attributes, or None."""
        self._class = cls
        self.saved_types: Mapping[str, Any] = {} if saving is None else saving.saved_types
        hints = self.hints = {name: saving.hints[name] for name in self.saved_types if name not in ignored}
        """The annotation of each attribute that is saved by its type."""
        self.keys: StoredKeys = StoredKeys() if saving is None else saving.keys
        self._bases = bases
        self.ignored = frozenset(ignored)
        """The members that something else rolls back, such as tables."""
        self.keyed: Sequence[str] = getattr(cls, "_keyed_state", ())
        """The attributes whose keys must belong to the shard."""
        self.is_complete = is_complete
        """Whether the class has no state that it saves with its own code. Only then is any other member a mistake."""
        self.slots = tuple(
            name for name in hints if type(getattr(cls, name, None)).__name__ == "member_descriptor"
        )

    @cached_property
    def ready_made(self) -> frozenset[str]:
        """The annotated attributes and tables of ready-made classes, whose layout any release may change."""
        bases = (base for base in self._class.__mro__ if base.__module__.startswith("statemachines."))
        return frozenset(
            name for base in bases if "_attributes" in vars(base) for name in base._attributes.names
        )

    @cached_property
    def _builder(self) -> TrackerBuilder:
        return TrackerBuilder()

    def tracker_for(self, name: str, prototype: Any) -> Tracker:
        """Return the tracker of an annotated attribute, whose initial value is like `prototype`."""
        node: Any = type_tree(self.saved_types[name])
        if prototype == () and get_origin(self.hints[name]) is Sequence:  # as `ClassState.assign` restores it
            node = shapes.VarTupleType(node.item_type)
        return self._builder.build(node, None if isinstance(prototype, tuple) else prototype)

    @cached_property
    def base_trackers(self) -> dict[str, Tracker]:
        """The tracker for each attribute of the ready-made bases."""
        if not self._bases:
            return {}
        helpers = [each for base in self._bases for each in vars(base)[HELPER_CLASSES]]
        probe = object.__new__(self._class)
        for base in self._bases:
            base.__init__(probe)  # type: ignore[misc]
        return dict.fromkeys(vars(probe), unchecked_tracker(helpers, keeps_order=False))

    @cached_property
    def helpers(self) -> HelperTracker:
        """The tracker of the objects in the attributes of the ready-made bases."""
        return HelperTracker(next(iter(self.base_trackers.values()), UncheckedTracker()))


def plan_for(cls: Any, root: type, snapshot_methods: Sequence[str], ignored: Collection[str]) -> Plan | None:
    """Return the plan of a subclass of `root`, which is `Machine`. None if the class answers for its whole state."""
    bases = [base for base in cls.__mro__[1:] if HELPER_CLASSES in vars(base)]
    saving = inheritance.saving_classes(cls, root, snapshot_methods)
    state = cls._state
    if state is None:  # it may still extend a ready-made class with annotated attributes, such as `Locks`
        owner = next(base for base in cls.__mro__ if "_attributes" in vars(base))
        state = cls._attributes if owner.__module__.startswith("statemachines.") else None
    plan = Plan(cls, state, bases, ignored, is_complete=all(part in bases for part in saving))
    return plan if plan.hints or bases or plan.is_complete else None
