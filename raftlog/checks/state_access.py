"""Reads the state of an instance for the checks, also if its class is atomic and so keeps only bytes between calls."""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain, islice
from traceback import walk_tb
from types import FrameType
from typing import Any, Final, TypeVar

from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine

T = TypeVar("T")

_ROWS_AT_EACH_END: Final = 100
_ATOMIC: Final = "raftlog.machine.atomic."
_CODECS: Final = (f"{_ATOMIC}transaction", f"{_ATOMIC}value_codec")
_STORING: Final = ("Store._store", "_reject_new_attributes", "Table.__setitem__")


def is_atomic(machine: StateMachine) -> bool:
    """Return whether a command that raises changes nothing, because of `atomic=True` or a `Table`."""
    return isinstance(machine, Machine) and machine._raftlog_atomic


def atomic_advice(machine: StateMachine) -> str:
    """Return the clause that suggests `atomic=True`, or "" for a class that saves its own state."""
    cls = type(machine)
    can_be_atomic = issubclass(cls, Machine) and cls.write is Machine.write
    return ", or add atomic=True to the class" if can_be_atomic else ""


def attribute_values(machine: StateMachine) -> dict[str, Any]:
    """Return an instance's attributes by name. A table becomes a dict of its first and last rows."""
    if (state := machine._state) is None or not is_atomic(machine):
        return vars(machine)
    values: dict[str, Any] = {name: getattr(machine, name, None) for name in state.names}
    for name in state.table_names:
        rows = values[name].items()
        last = list(islice(reversed(rows), _ROWS_AT_EACH_END)) if len(rows) > _ROWS_AT_EACH_END else []
        values[name] = dict(chain(islice(rows, _ROWS_AT_EACH_END), reversed(last)))
    return values


def read_states(machines: Sequence[StateMachine], read: Callable[[], T]) -> T:
    """Call `read` between two commands. Atomic state machines treat it as a query, and discard what it changes."""
    for machine in filter(is_atomic, machines):
        from raftlog.machine.atomic.store import STORE
        from raftlog.machine.atomic.transaction import Mode

        read = partial(getattr(machine, STORE).run, machine, Mode.QUERY, read)
    return read()


def check_storable(machine: StateMachine) -> None:
    """Raise TypeError if the running command of an atomic state machine could not store its values now."""
    from raftlog.machine.atomic.store import STORE

    store = getattr(machine, STORE)
    for name, value in attribute_values(machine).items():
        if name in store.tables:
            for row in value.values():
                store.tables[name].type.values.to_store(row, is_strict=True)
        else:
            store.encode_attribute(name, value, True)


def is_unstorable(error: BaseException | None) -> bool:
    """Return whether a command of an atomic class has failed because a key or value does not fit its annotation."""
    return isinstance(error, TypeError) and any(
        _module(frame).startswith(_ATOMIC) and frame.f_code.co_qualname in _STORING
        for frame, _ in walk_tb(error.__traceback__)
    )


def is_in_codec(frame: FrameType | None) -> bool:
    """Return whether a frame, such as that of a `__post_init__`, runs because a value is being fetched or stored."""
    while frame is not None and _module(frame) not in _CODECS:
        frame = frame.f_back
    return frame is not None


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))
