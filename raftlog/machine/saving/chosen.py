"""Chooses how a class saves its state: its attributes by name, by itself, as a base class does, or all of these.

`Machine` calls it once for each class that is defined.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from raftlog.machine import inheritance
from raftlog.machine.saving.composed import ComposedState
from raftlog.machine.saving.state import ClassState
from raftlog.machine.wire import MachineRefused

_SAVING = ("capture", "write", "restore")


def choose_state(cls: Any, root: Any, hints: Callable[[Any], Mapping[str, Any]]) -> ClassState | None:
    """The state of a class below `root`; None: the class, or its only base class, saves it by itself.

    `hints` gives the types of all attributes.

    Raises:
        MachineRefused: a part of the state would be lost.
    """
    own = [name for name in _SAVING if getattr(cls, name) is not getattr(root, name)]
    if own and len(own) < len(_SAVING):
        raise MachineRefused(
            f"{cls.__name__} overrides {' and '.join(own)} only: capture, write and restore go together"
        )
    parts: list[Any] = inheritance.saving_classes(cls, root, _SAVING)
    if not parts:
        cls._attributes = state = ClassState(cls.__name__, hints(cls))
        return state
    cls._saving_bases = () if parts == [cls] else tuple(parts)
    if parts == [cls]:
        return None
    names = inheritance.attributes_beside(cls, parts, root)
    beside = {name: hint for name, hint in hints(cls).items() if name in names} if names else {}
    if not hasattr(cls, "use_scratch_folder"):
        return _compose(cls, ComposedState(cls.__name__, beside, parts))
    if len(parts) > 1 or (beside and hasattr(cls, "write_shared")):
        raise MachineRefused(
            f"{cls.__name__} keeps its state in files, which cannot be saved together with anything else: serve "
            f"{parts[0].__name__} in a cluster of its own"
        )
    return None


def _compose(cls: Any, state: ComposedState) -> ClassState | None:
    def capture(self: object) -> object:
        return state.view(self)

    def write(self: object, view: Any) -> Iterator[bytes]:
        return state.pieces(view)

    def restore(self: object, chunks: Iterable[bytes], version: int) -> None:
        state.restore(self, chunks, version)

    cls.capture, cls.write, cls.restore = capture, write, restore
    cls._composed = True
    return None if state.is_inherited else state
