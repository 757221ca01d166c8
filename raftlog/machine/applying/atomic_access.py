"""What a node does with an atomic state outside its calls. For any other class, these functions do nothing."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, TypeVar

from raftlog.machine.division import is_atomic, unwrapped_machine
from raftlog.machine.state_machine import StateMachine

if TYPE_CHECKING:
    from raftlog.machine.atomic.store import Store

M = TypeVar("M")


def find_store(machine: StateMachine) -> "Store | None":
    """Return the store of an atomic state machine, which a test may have wrapped."""
    inner: Any = unwrapped_machine(machine)
    return inner._raftlog_store if is_atomic(type(inner)) else None


def for_other_threads(machine: M) -> M:
    """Return an instance whose attributes may be read while a command runs.

    Reading an atomic instance would join the running transaction, which could then store an outdated value.
    """
    atomic: Any = machine
    if getattr(type(machine), "_raftlog_atomic", False):
        machine = atomic._detached_copy()
    return machine


def remove_tables(machine: StateMachine) -> None:
    """Delete the file of a discarded state now. A reference cycle could keep the file on a full disk for ever."""
    if (store := find_store(machine)) is not None and store.tables:
        store.file.close()


@contextmanager
def removing_tables_on_error(machine: StateMachine) -> Iterator[None]:
    """Delete the file of a half-built state if the block raises."""
    try:
        yield
    except BaseException:
        remove_tables(machine)
        raise
