"""`Replay`: the reference for a group's states, which applies each committed entry with the code that the log names."""

from collections.abc import Callable, Mapping, Sequence

from jepsen_like.sim.machines.library import FIRST_VERSION, LIBRARY, library_of
from raftlog.core.deployment import Code, Switch, record_in
from raftlog.core.entry import Command, CommandId, Entry
from raftlog.core.ids import GroupId, Index
from raftlog.core.versions import Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.result import Result
from raftlog.machine.state_machine import StateMachine


class Replay(Applier):
    """An applier that changes its class and its library at each switch. It checks neither codes nor digests."""

    def __init__(
        self,
        make: Callable[[], StateMachine],
        class_for: Callable[[Code], Callable[[], StateMachine]],
        stand_ins: Mapping[Index, Code],
        group: GroupId,
        versions: Versions,
        skipped: Sequence[CommandId],
    ) -> None:
        """`make` is the class of the entries before the next switch. `stand_ins` overrules the log for some entries."""
        self._stand_ins = stand_ins
        self._class_for = class_for
        self._begin_with(make, FIRST_VERSION, group, versions, skipped)

    def _begin_with(
        self,
        make: Callable[[], StateMachine],
        library: str,
        group: GroupId,
        versions: Versions,
        skipped: Sequence[CommandId],
    ) -> None:
        self._library = library
        token = LIBRARY.set(
            library
        )  # commands run in a copy of the context in which their applier was created
        super().__init__(make, group=group, versions=versions, skipped=skipped, checks_code=False)
        LIBRARY.reset(token)

    def apply(self, entry: Entry, commands: Sequence[Command] | None = None) -> list[Result]:
        named = None if self.gate.deployment is None else self.gate.deployment.code
        switch = record_in(entry)
        code = switch.code if isinstance(switch, Switch) else self._stand_ins.get(entry.index, named)
        # Ready-made classes are all one code, so only a switch changes those.
        if code is not None and (code.id or isinstance(switch, Switch)):
            make, library = self._class_for(code), library_of(code)
            if make is not self.class_versions.make or library != self._library:
                pieces = list(self.write_shared(self.capture()))
                self._begin_with(make, library, self.group, self.first_versions, self.skipped)
                self.restore(pieces)
        return super().apply(entry, commands)
