"""The `Codes` port for simulations, in which a helper is a second applier in the node's process."""

from collections.abc import Callable, Iterable

from msgspec.structs import replace

from raftlog.core.deployment import Code
from raftlog.core.ids import GroupId, Index
from raftlog.deploy.codes import Helper, LocalHelper
from raftlog.deploy.taking_over.old_state import Setup
from raftlog.machine.applying.faults import OldCodeUnusable
from raftlog.machine.code.sources import code_of
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.stored_values.approvals import Approved, approved_by
from raftlog.testing.offload import InlineOffload


class SimCodes:
    """The classes that one host was started with. Tests change the attributes between starts."""

    def __init__(self) -> None:
        self.hosts_differ = False
        self.stored: dict[Code, Callable[[], StateMachine]] = {}
        self.modules: dict[str, int] = {}
        """The hashes of the host's settings modules."""
        self.environment: dict[str, str] = {}
        """The host's libraries and data files, and the name of its release."""
        self.per_host: tuple[str, ...] = ()
        self.accepted: list[str] = []
        """The values of `--accept-code` that approve losses."""
        self.dropped: list[bytes] = []

    def code_of(self, make: Callable[[], StateMachine]) -> Code:
        code = code_of(make if isinstance(make, type) else type(make()))
        code = replace(code, modules=tuple(sorted((*code.modules, *self.modules.items()))))
        self.stored[code] = make
        return self._on_host(code)

    def _on_host(self, code: Code) -> Code:
        environment = tuple(sorted(self.environment.items()))
        return replace(code, environment=environment, per_host=self.per_host) if code.id else code

    def is_accepted(self, code: Code) -> bool:
        return False

    def approved_losses(self, code: Code) -> Approved:
        return approved_by(self.accepted, code)

    async def open(self, setup: Setup) -> Helper:
        assert setup.code is not None, "a node runs its own class without the port"
        wanted = setup.code
        if not (
            alike := [code for code in self.stored if (code.spec, code.logic) == (wanted.spec, wanted.logic)]
        ):
            raise OldCodeUnusable(f"this node has no sources of {wanted}")
        code = next((code for code in alike if code.may_run(wanted)), alike[-1])
        helper = _SimHelper(self.stored[code], setup, InlineOffload())
        helper.code = self._on_host(code)
        return helper

    async def on_in_force(self, group: GroupId) -> None:
        """Do nothing: no old sources need to be removed."""

    def keep_dropped(self, group: GroupId, index: Index, attributes: Iterable[bytes]) -> str:
        self.dropped.append(b"".join(attributes))
        return "no file, since the host is simulated"


class _SimHelper(LocalHelper):
    def close(self) -> None:
        """Remove the state's files at once, as a helper process does."""
        self._state.close()
