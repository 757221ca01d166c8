"""`CodeProtection`, which warns of the ways in which a replica's class can change without a deployment."""

from collections.abc import Iterator, Sequence

from raftlog.core.deployment import RELEASE, format_names
from raftlog.core.ids import Index
from raftlog.machine.applying.applier import Applier
from raftlog.machine.code.protection import why_unidentified
from raftlog.machine.code.stored_names import differing_defaults, stored_names
from raftlog.machine.state_kinds import unwrapped_class
from raftlog.node.reporting.conditions import Condition, Notice


class CodeProtection:
    """Reports a class whose code cannot be read, and a default that differs from the deployed one.

    A default may come from a module's constant, which no inspection shows to be random or to depend on the host.
    """

    def __init__(self, applier: Applier) -> None:
        self._gate = gate = applier.gate
        self._class = applier.class_versions.newest
        is_unnamed = gate.checks_code and RELEASE not in dict(gate.code.environment or ())
        self._reason = why_unidentified(unwrapped_class(self._class)) if is_unnamed else ""
        self._compared: tuple[Index, Sequence[str]] = 0, ()
        """The index of the last switch with which the defaults were compared, and the fields that differ."""

    def conditions(self) -> Iterator[Condition]:
        if self._reason:
            yield Condition(
                Notice.CLASS_UNPROTECTED,
                f"its class is not protected, because {self._reason}. A change would replay old commands under "
                "new code: define the class in a file, or start the nodes with --release NAME, and change the name "
                "whenever the class changes",
            )
        if fields := self._differing_defaults():
            yield Condition(
                Notice.DEFAULT_VARIES,
                f"its default of {format_names(fields)} differs from the one that was deployed, although the code is "
                "the same, so what lacks that field reads differently here. Make the default a constant",
            )

    def _differing_defaults(self) -> Sequence[str]:
        deployment = self._gate.deployment
        if deployment is None or not deployment.code.id or not self._gate.may_run(deployment.code):
            return ()
        if self._compared[0] != deployment.since:
            self._compared = deployment.since, differing_defaults(deployment.names, stored_names(self._class))
        return self._compared[1]
