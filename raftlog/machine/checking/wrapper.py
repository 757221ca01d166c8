"""The base of wrappers that observe a user's machine.

`check_machine` records each step with one (`SteppedMachine`), the laboratory reports errors with another
(`MonitoredMachine`).
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, TypeVar

from raftlog.core.ids import Micros
from raftlog.machine.contract import Context, StateMachine
from raftlog.machine.protocols import KeepsTimes
from raftlog.machine.result import Result

W = TypeVar("W", bound="MachineWrapper")


class MachineWrapper(StateMachine):
    """Passes everything on to `inner`, except for commands, which are up to subclasses."""

    def __init__(self, inner: StateMachine) -> None:
        self.inner = inner

    def query(self, query: bytes) -> Result:
        """See `StateMachine.query`."""
        return self.inner.query(query)

    def session_ended(self, session: int, context: Context) -> bool | None:
        """See `StateMachine.session_ended`."""
        return self.inner.session_ended(session, context)

    def begin_history(self, context: Context) -> None:
        """See `StateMachine.begin_history`."""
        self.inner.begin_history(context)

    def shift_times(self, gap: Micros) -> None:
        """See `KeepsTimes`."""
        if isinstance(self.inner, KeepsTimes):
            self.inner.shift_times(gap)

    def capture(self) -> object:
        """See `StateMachine.capture`."""
        return self.inner.capture()

    def write(self, view: Any) -> Iterator[bytes]:
        """See `StateMachine.write`."""
        return self.inner.write(view)

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        """See `StateMachine.restore`."""
        self.inner.restore(chunks, version)

    def method_of(self, body: bytes) -> str:
        """See `StateMachine.method_of`."""
        return self.inner.method_of(body)


def subclass_for(machine: StateMachine, wrapper: type[W]) -> Callable[..., W]:
    """A subclass of `wrapper` that has the class attributes of this machine, such as its name and version."""
    attributes = ("name", "version", "checked_from", "emits")
    return type(wrapper.__name__, (wrapper,), {each: getattr(machine, each) for each in attributes})
