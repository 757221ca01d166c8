"""The port through which a node identifies its classes and runs earlier code, and its adapter within the process.

Real nodes run earlier code in helper processes (`raftlog.deploy.old_code.stored_codes`).
"""

from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from functools import partial
from typing import Protocol

from raftlog.core.deployment import Code
from raftlog.core.entry import Entry
from raftlog.core.ids import GroupId, Index
from raftlog.deploy.taking_over.old_state import OldState, Progress, Setup
from raftlog.machine.applying.faults import OldCodeUnusable
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.stored_values.approvals import Approved
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.node.background.offload import Offload
from raftlog.util.text import describe_error


class Helper(Protocol):
    """An `OldState` that does not block the event loop. Each method may raise `OldCodeUnusable`."""

    code: Code | None
    """The code that really runs: the old code's logic, with the constants and the environment that it finds here."""

    async def restore(self, pieces: AsyncIterator[bytes | SharedFile], is_compared: bool = False) -> None: ...

    async def apply(self, entries: Sequence[Entry], digested: Sequence[Index]) -> Progress: ...

    def write(self) -> AsyncIterator[bytes | SharedFile]: ...

    def close(self) -> None:
        """Release the state, even if a command is still running. Never blocks or raises."""
        ...


class Codes(Protocol):
    """The code that a node has now, and the code that it was started with before."""

    hosts_differ: bool
    """Whether the operator has said that this node's constants are meant to differ from those of other hosts."""

    def code_of(self, make: Callable[[], StateMachine]) -> Code | None:
        """Return the identity of a class that the node runs; None if the class may run the entries of any code."""
        ...

    def is_accepted(self, code: Code) -> bool:
        """Return whether the operator lets this code take over even after an unverified replay."""
        ...

    def approved_losses(self, code: Code) -> Approved:
        """Return the losses with which the operator lets this code take over."""
        ...

    async def open(self, setup: Setup) -> Helper:
        """Start a helper with the logic of the code in `setup`. Raises OldCodeUnusable if the node never had that."""
        ...

    async def on_in_force(self, group: GroupId) -> None:
        """Note that the node's code runs a group now."""
        ...

    def keep_dropped(self, group: GroupId, index: Index, attributes: Iterable[bytes]) -> str:
        """Store the attributes from before a switch that drops some, and return where. Blocks, and raises OSError."""
        ...


class NoCodes:
    """The `Codes` of a node without a real data directory. The node names no code, and so never stands by."""

    hosts_differ = False

    def code_of(self, make: Callable[[], StateMachine]) -> None:
        return None

    def is_accepted(self, code: Code) -> bool:
        return False

    def approved_losses(self, code: Code) -> Approved:
        return frozenset()

    async def open(self, setup: Setup) -> Helper:
        raise OldCodeUnusable("this node keeps no sources")

    async def on_in_force(self, group: GroupId) -> None:
        """Do nothing: no sources are stored."""

    def keep_dropped(self, group: GroupId, index: Index, attributes: Iterable[bytes]) -> str:
        raise OSError("this node has no place for dropped attributes")


class LocalHelper:
    """A `Helper` in the node's own process, for a class that is imported there."""

    def __init__(self, make: Callable[[], StateMachine], setup: Setup, offload: Offload) -> None:
        self.code = setup.code
        self._offload = offload
        self._state = _guarded(OldState, make, setup)

    async def restore(self, pieces: AsyncIterator[bytes | SharedFile], is_compared: bool = False) -> None:
        await self._offload.feed(
            pieces, lambda arriving: _guarded(self._state.restore, arriving, is_compared)
        )

    async def apply(self, entries: Sequence[Entry], digested: Sequence[Index]) -> Progress:
        return await self._offload.run(partial(_guarded, self._state.apply, entries, digested))

    async def write(self) -> AsyncIterator[bytes | SharedFile]:
        pieces = await self._offload.run(partial(_guarded, self._state.write))
        while (piece := await self._offload.run(partial(_guarded, next, pieces, None))) is not None:
            yield piece

    def close(self) -> None:
        """Do nothing: a command may still use the state, whose files go with it."""


def _guarded[T](work: Callable[..., T], *arguments: object) -> T:
    try:
        return work(*arguments)
    except (*USER_ERRORS, LocalFailure) as error:
        raise OldCodeUnusable(describe_error(error)) from error
