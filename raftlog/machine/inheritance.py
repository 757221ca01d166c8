"""Multiple inheritance for state machines: combines the state, initializers and hooks of independent base classes.

`Machine.__init_subclass__` calls these functions. They must not use `issubclass`: on a class that is still being
created, that call corrupts the subclass cache of an `ABC` base.
"""

from collections.abc import Callable, Sequence
from typing import Any

from raftlog.util.annotations import annotations_of

HOOKS = ("session_ended", "shift_times", "begin_history")


def saving_classes(cls: type, root: type, methods: Sequence[str]) -> list[type]:
    """Return the most derived classes between `cls` and `root` that define any of the snapshot `methods` themselves."""
    classes = [base for base in _classes_below(cls, root) if "_composed" not in vars(base)]
    return most_derived([base for base in classes if any(name in vars(base) for name in methods)])


def attributes_outside(cls: type, parts: Sequence[type], root: type) -> list[str]:
    """Return the attributes annotated in `cls` and its bases, except in `parts` and the classes they inherit from."""
    others = [base for base in _classes_below(cls, root) if not any(base in part.__mro__ for part in parts)]
    return [name for base in others for name in annotations_of(base)]


def join_bases(cls: type, root: type) -> None:
    """Make instances of `cls` run the `__init__` and the hooks of every base state machine.

    This is needed because a class that was written to stand alone does not call `super()`.
    """
    first, *others = [base for base in cls.__bases__ if root in base.__mro__]
    if others:
        cls.__new__ = _combine_initial_state(first, others)  # type: ignore[method-assign, assignment]
    for name in HOOKS:
        owners = most_derived([base for base in _classes_below(cls, root) if name in vars(base)])
        # A hook that mentions its own name calls the other bases itself, so it must not be chained again.
        if len(owners) > 1 and not any(
            name in as_written(vars(owner)[name]).__code__.co_names for owner in owners
        ):
            setattr(cls, name, _call_all([vars(owner)[name] for owner in owners]))


def as_written(method: Any) -> Any:
    """Return a method without the transaction that an atomic class wraps around it."""
    return getattr(method, "_as_written", method)


def _combine_initial_state(first: Any, others: Sequence[Any]) -> Callable[..., object]:
    def new(cls: type, *args: object, **kwargs: object) -> object:
        machine = first.__new__(cls)
        for base in reversed(others):
            base.__init__(machine)
        return machine

    return new


def _call_all(hooks: Sequence[Callable[..., object]]) -> Callable[..., object]:
    def call(self: object, *args: object) -> bool:
        answers = [hook(self, *args) for hook in hooks]
        return any(answer is not False for answer in answers)

    return call


def conflicting_owners(cls: type, name: str, kind: type) -> list[type]:
    """Return the unrelated bases that each define `name` as an instance of `kind`, unless `cls` overrides the name."""
    owners = [base for base in cls.__mro__ if isinstance(vars(base).get(name), kind)]
    roots = [owner for owner in owners if not any(base in owner.__mro__[1:] for base in owners)]
    return roots if len(roots) > 1 and owners[0] is not cls else []


def _classes_below(cls: type, root: type) -> list[type]:
    return [base for base in cls.__mro__ if base not in root.__mro__]


def most_derived(classes: Sequence[type]) -> list[type]:
    return [base for base in classes if not any(base in subclass.__mro__[1:] for subclass in classes)]
