"""`Places`: where each node of a state is, so that a write to a node can be named by its path."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import chain, compress, repeat
from operator import is_
from typing import Any, Final

from raftlog.machine.tracking.value_tree import Form, form_of
from raftlog.machine.values.models import is_model
from raftlog.machine.values.object_fields import SCALAR_TYPES

_NEAR: Final = 32
"""How far from its last known index, and from the ends of its list, an item is searched."""
_are_scalars: Final = SCALAR_TYPES.issuperset


class Places:
    """The parent of each node, and of each immutable value that contains a node.

    The nodes do not refer to their parents, because only a full garbage collection could then free a replaced state.

    Invariant: a step is exact, except the index of an item, which is corrected when a path needs it.
    """

    __slots__ = ("_describe", "parents", "steps")

    def __init__(self, describe: Callable[[Any], Any]) -> None:
        """`describe` returns what a path has in place of a key that is no integer or string."""
        self._describe = describe
        self.parents: dict[int, Any] = {}
        """By a value's id, the value that holds it, or None for an attribute of the instance."""
        self.steps: dict[int, Any] = {}
        """By a value's id, its attribute name, key or index in its parent."""

    def add(self, value: Any, parent: Any, step: Any) -> bool:
        """Record the places in a value that has entered the state. Return whether it is or contains a node."""
        if (form := form_of(type(value))) is None:
            return False
        has_place = form.is_node
        if not _are_scalars(map(type, form.parts(value))):
            for part, inner in zip(form.parts(value), _steps_in(value, form)):  # noqa: B905 - a keyword is slow
                if type(part) not in SCALAR_TYPES and self.add(part, value, inner):
                    has_place = True
        if has_place:
            self.parents[key := id(value)] = parent
            self.steps[key] = step
        return has_place

    def add_all(self, values: list[Any], parents: Iterable[Any], steps: Iterable[Any]) -> None:
        """Do the work of `add` for many values, as after a restore. The nodes of one class are handled together."""
        classes = list(map(type, values))
        if not (forms := {cls: form for cls in set(classes) if (form := form_of(cls)) is not None}):
            return
        columns = values, list(parents), list(steps)
        for cls, form in forms.items():
            is_chosen = list(map(is_, classes, repeat(cls)))
            group, its_parents, its_steps = (list(compress(column, is_chosen)) for column in columns)
            if not form.is_node:
                list(map(self.add, group, its_parents, its_steps))
                continue
            self.parents.update(zip(keys := list(map(id, group)), its_parents, strict=True))
            self.steps.update(zip(keys, its_steps, strict=True))
            if form.names and not is_model(cls):
                for name in form.names:
                    self.add_all(
                        list(map(getattr, group, repeat(name), repeat(None))), group, [name] * len(group)
                    )
            else:
                self.add_all(
                    list(chain.from_iterable(map(form.parts, group))),
                    chain.from_iterable(repeat(each, len(form.names or each)) for each in group),
                    chain.from_iterable(_steps_in(each, form) for each in group),
                )

    def remove(self, value: Any) -> bool:
        """Forget the places in a value that has left its place. Return whether it had any."""
        if (key := id(value)) not in self.steps:
            return False
        del self.parents[key], self.steps[key]
        form: Any = form_of(type(value))
        for part in form.parts(value):
            if type(part) not in SCALAR_TYPES:
                self.remove(part)
        return True

    def path_of(self, node: Any) -> tuple[Any, ...]:
        """Return the attribute, and then the keys, indexes and fields that lead to a node."""
        parent, step = self.parents[key := id(node)], self.steps[key]
        if parent is None:
            return (step,)
        if type(step) is int:
            if not isinstance(parent, dict) and (step >= len(parent) or parent[step] is not node):
                step = self._find(node, parent, step)
        elif type(step) is not str:
            step = self._describe(step)
        return self.path_of(parent) + (step,)  # noqa: RUF005 - unpacking is slower

    def _find(self, item: Any, items: Any, last_known: int) -> int:
        """Return the index of an item that has shifted. In a queue, the items that change are mostly near an end."""
        for distance in range(_NEAR):
            for at in (distance, len(items) - 1 - distance, last_known - distance, last_known + distance):
                with suppress(IndexError):
                    if at >= 0 and items[at] is item:
                        self.steps[id(item)] = at
                        return at
        # Correcting all indexes keeps a loop over the items linear.
        self.steps.update((key, at) for at, key in enumerate(map(id, items)) if key in self.steps)
        found: int = self.steps[id(item)]
        return found


def _steps_in(value: Any, form: Form) -> Iterable[Any]:
    return form.names or (dict.keys(value) if isinstance(value, dict) else range(len(value)))
