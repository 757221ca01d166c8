"""Describes the state machine of a node to the process that makes its snapshots."""

from collections.abc import Callable

import msgspec

from raftlog.core.entry import CommandId
from raftlog.core.versions import FIRST_RELEASE, Versions
from raftlog.machine.applying.isolation import Arithmetic
from raftlog.machine.contract import StateMachine
from raftlog.worker import Importable, NotImportable, describe_machine


class MachineSpec(Importable, frozen=True):
    """The machine, and with what its log began."""

    code: int = 0
    """Fingerprint of the code that the node runs: what lies on disk may be of its next start. 0: unknown."""
    versions: Versions = FIRST_RELEASE
    """The versions in force before the first entry."""
    skipped: tuple[CommandId, ...] = ()
    """Commands that operators have taken out."""
    arithmetic: Arithmetic | None = None
    """How the node computes with decimal numbers; None: as the machine's module has it."""


def spec_of(make: Callable[[], StateMachine]) -> MachineSpec:
    """The description by which another process makes the same machine.

    Raises:
        NotImportable: see `describe_machine`; also a class of the program itself, for that would start another node.
    """
    found = describe_machine(make)
    if found.module == "__main__":
        name = f"{found.module}.{found.path}"
        raise NotImportable(f"{name} lives in the program that was started: move it to a module of its own")
    return MachineSpec(**msgspec.structs.asdict(found), arithmetic=Arithmetic.of(found.module))
