"""`Undo`, through which a replay without some commands gives out the same ids as the original run.

Later commands carry ids that their clients had received: versions, fencing tokens, claims and the numbers of timers. If
a missing command shifted those ids, the later commands would fail or hit something else. So a replay of all commands
records the ids (`OriginalRun`), and the replay that leaves commands out reuses them (`UndoneRun`). Nodes use neither.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterable
from typing import Final, TypeAlias

CommandIds: TypeAlias = dict[str, list[int]]
"""The ids that one command gave out, in order, by their purpose."""

_TIMER: Final = "raftlog.timers"
_NO_TIMER: Final = 0


class Undo(ABC):
    """One of the two replays of an undo, as commands see it in `Context.undo`."""

    @abstractmethod
    def original_id(self, purpose: str, id: int) -> int:
        """Return the next id that the current command originally gave out for `purpose`, or 0 if there was none.

        `id` is the id that the command would choose now.
        """

    @abstractmethod
    def end_command(self) -> None:
        """Continue with the next command. Called by raftlog."""

    def add_timer(self, number: int) -> None:
        """Note that the current command has set a timer without a name. Called by raftlog."""
        self.original_id(_TIMER, number)

    def timer_number(self, original: int) -> int:
        """Return the present number of the timer that the log calls `original`. Called by raftlog."""
        return original


class OriginalRun(Undo):
    """Records the ids of each command, and changes none."""

    def __init__(self) -> None:
        self._current: CommandIds = {}
        self._ended: list[CommandIds] = []

    def original_id(self, purpose: str, id: int) -> int:
        self._current.setdefault(purpose, []).append(id)
        return id

    def end_command(self) -> None:
        self._ended.append(self._current)
        self._current = {}

    def pop_ids(self) -> list[CommandIds]:
        """Return the ids of the commands since the last call."""
        ended, self._ended = self._ended, []
        return ended


class UndoneRun(Undo):
    """Gives each command the ids that an `OriginalRun` has recorded for that command."""

    def __init__(self) -> None:
        self._commands: deque[CommandIds] = deque()
        self._timer_numbers: dict[int, int] = {}

    def add_ids(self, commands: Iterable[CommandIds]) -> None:
        """Provide the ids of the next commands, before those commands run."""
        self._commands.extend(commands)

    def original_id(self, purpose: str, id: int) -> int:
        ids = self._commands[0].get(purpose)
        return ids.pop(0) if ids else 0

    def end_command(self) -> None:
        never_set = self._commands.popleft().get(_TIMER, ())
        self._timer_numbers.update(dict.fromkeys(never_set, _NO_TIMER))

    def add_timer(self, number: int) -> None:
        if original := self.original_id(_TIMER, number):
            self._timer_numbers[original] = number

    def timer_number(self, original: int) -> int:
        return self._timer_numbers.get(original, original)
