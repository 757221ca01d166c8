"""Reports of an applier to its node: commands that fail, commands that are slow, and the one that runs now."""

from dataclasses import dataclass
from typing import NamedTuple

from raftlog.core.ids import Index, Micros


@dataclass(frozen=True, slots=True)
class FaultReport:
    """A command or query raised something undeclared: logged on this node, never replicated."""

    index: Index
    """Index of the entry; for a query, the applied index."""
    ordinal: int | None
    """None for a query."""
    method: str
    cause: BaseException
    has_caller: bool = True
    """Whether a client waits for it: none does for a migration, or for the end of a session."""
    timer: str = ""
    """The timer that it ran for, in words; empty: none."""


class Running(NamedTuple):
    """A command by its entry and ordinal, or a query by its number."""

    entry: Index
    """0: it is a query."""
    number: int

    @property
    def is_command(self) -> bool:
        """Whether it changes the state."""
        return self.entry > 0


@dataclass(frozen=True, slots=True)
class SlowCommand:
    """A command that delayed all that came after it.

    Among quick commands, which are timed together, it is one of those named. The 64 commands after it are timed alone:
    one that comes again soon is named exactly.
    """

    index: Index
    ordinal: int
    """Number of the first command that was timed."""
    method: str
    """The names of all that were, each once."""
    took: Micros
    """All together."""
    count: int = 1
    """How many were timed together, from `ordinal` on."""
