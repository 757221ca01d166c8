"""The `Codes` port for simulations, in which a helper is a second applier in the node's process."""

from collections.abc import Callable, Iterable

from msgspec.structs import replace

from raftlog.core.deployment import Code
from raftlog.core.ids import GroupId, Index
from raftlog.machine.code.sources import code_of
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.taking_over.old_state import OldCodeUnusable, Setup
from raftlog.node.codes import Helper, LocalHelper
from raftlog.testing.offload import InlineOffload


class SimCodes:
    """The classes that one host was started with. Tests change the attributes between starts."""

    def __init__(self) -> None:
        self.hosts_differ = False
        self.stored: dict[Code, Callable[[], StateMachine]] = {}
        self.modules: dict[str, int] = {}
        """The hashes of the host's settings modules."""
        self.dropped: list[bytes] = []

    def code_of(self, make: Callable[[], StateMachine]) -> Code:
        code = code_of(make if isinstance(make, type) else type(make()))
        code = replace(code, modules=tuple(sorted((*code.modules, *self.modules.items()))))
        self.stored[code] = make
        return code

    def is_accepted(self, code: Code) -> bool:
        return False

    def can_keep(self, make: Callable[[], StateMachine]) -> bool:
        return True

    async def open(self, setup: Setup) -> Helper:
        assert setup.code is not None, "a node runs its own class without the port"
        for code, make in self.stored.items():
            if code.spec == setup.code.spec and code.may_run(setup.code):
                return _SimHelper(make, setup, InlineOffload())
        raise OldCodeUnusable(f"this node has no sources of {setup.code}")

    async def on_in_force(self, group: GroupId) -> None:
        """Do nothing: no old sources need to be removed."""

    def keep_dropped(self, group: GroupId, index: Index, attributes: Iterable[bytes]) -> str:
        self.dropped.append(b"".join(attributes))
        return "no file, since the host is simulated"


class _SimHelper(LocalHelper):
    def close(self) -> None:
        """Remove the state's files at once, as a helper process does."""
        self._state.close()
