"""The classes that a run's state machine is upgraded through, and which of them nodes have run.

A starting node learns here which class it may run.
"""

from collections.abc import Callable, Sequence

from jepsen_like.sim.invariants import Checker
from raftlog.machine.applying.generations import Generations
from raftlog.machine.contract import StateMachine


class MachineClasses:
    """A class is named by its place in `classes`."""

    def __init__(
        self, classes: Sequence[Callable[[], StateMachine]], checker: Checker, born_at: int = 0
    ) -> None:
        """`born_at`: the version that the group began with, if that is later than the first class's."""
        self.classes = classes
        self._generations = [Generations(make) for make in classes]
        self.used = {next(code for code, each in enumerate(self._generations) if each.version >= born_at)}
        """Classes that some node has run."""
        self._checker = checker

    @property
    def first(self) -> Generations:
        """The class that the cluster begins with."""
        return self._generations[0]

    @property
    def latest(self) -> Callable[[], StateMachine]:
        """The latest class that some node has run."""
        return self.classes[max(self.used)]

    @property
    def spoken(self) -> int:
        """The latest version of the machine that the group may use: every node has it."""
        return max(each.versions.command_version for each in self._checker.possible_memberships())

    def nearest(self, code: int) -> int:
        """The class in a node's installation of this number: machines have different numbers of classes."""
        return min(code, len(self.classes) - 1)

    def allowed(self, wanted: int) -> int:
        """The class that a node starts with: a later one than `wanted` where the upgrade cannot be taken back."""
        wanted = self.nearest(wanted)
        versions = [each.version for each in self._generations]
        if versions[wanted] == max(versions[code] for code in self.used) or versions[wanted] >= self.spoken:
            return wanted
        return versions.index(self.spoken)

    @property
    def edited(self) -> bool:
        """Whether nodes have run different code of one version: then their answers may differ."""
        return len({self._generations[code].version for code in self.used}) < len(self.used)
