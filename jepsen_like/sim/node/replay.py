"""`Replay`: the reference for a group's states, which applies each committed entry with the code that the log names."""

from collections.abc import Callable, Sequence

from raftlog.core.deployment import Code, Switch, record_in
from raftlog.core.entry import Command, CommandId, Entry
from raftlog.core.ids import GroupId
from raftlog.core.versions import Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.result import Result
from raftlog.machine.state_machine import StateMachine


class Replay(Applier):
    """An applier that hands its state to another class at each switch. It checks neither codes nor digests."""

    def __init__(
        self,
        make: Callable[[], StateMachine],
        class_for: Callable[[Code], Callable[[], StateMachine]],
        group: GroupId,
        versions: Versions,
        skipped: Sequence[CommandId],
    ) -> None:
        """`make` is the class of the entries before the next switch."""
        self._class_for = class_for
        self._begin_with(make, group, versions, skipped)

    def _begin_with(
        self,
        make: Callable[[], StateMachine],
        group: GroupId,
        versions: Versions,
        skipped: Sequence[CommandId],
    ) -> None:
        super().__init__(make, group=group, versions=versions, skipped=skipped, checks_code=False)

    def apply(self, entry: Entry, commands: Sequence[Command] | None = None) -> list[Result]:
        if isinstance(switch := record_in(entry), Switch):
            if (make := self._class_for(switch.code)) is not self.class_versions.make:
                pieces = list(self.write_shared(self.capture()))
                self._begin_with(make, self.group, self.first_versions, self.skipped)
                self.restore(pieces)
        return super().apply(entry, commands)
