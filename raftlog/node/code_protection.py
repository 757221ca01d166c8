"""`CodeProtection`, which warns that a change of a replica's class would not be a deployment."""

from collections.abc import Iterator

from raftlog.core.deployment import RELEASE
from raftlog.machine.applying.applier import Applier
from raftlog.machine.code.protection import why_unidentified
from raftlog.node.conditions import Condition, Notice


class CodeProtection:
    """Reports a class whose code cannot be read, unless the operator names its releases."""

    def __init__(self, applier: Applier) -> None:
        gate = applier.gate
        is_unnamed = gate.checks_code and RELEASE not in dict(gate.code.environment or ())
        self._reason = why_unidentified(applier.class_versions.newest) if is_unnamed else ""

    def conditions(self) -> Iterator[Condition]:
        if self._reason:
            yield Condition(
                Notice.CLASS_UNPROTECTED,
                f"its class is not protected, because {self._reason}. A change would replay old commands under "
                "new code: define the class in a file, or start the nodes with --release NAME, and change the name "
                "whenever the class changes",
            )
