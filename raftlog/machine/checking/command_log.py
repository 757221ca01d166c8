"""The commands of a test as a log: which of them share an entry, and at what time each entry is applied."""

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from raftlog.core.entry import Command, Entry, EntryKind, encode_commands, seal
from raftlog.core.ids import META_GROUP, EntryId, Micros
from raftlog.machine.contract import MACHINE

START: Final[Micros] = 1_700_000_000_000_000
"""The log time before the first entry: 14 November 2023."""
_SIZES: Final = (1, 2, 3)
"""Commands in each entry, in turn, where a test gives no times."""
_STEP: Final[Micros] = 1000


class CommandLog(msgspec.Struct, frozen=True):
    """Encoded commands, in their order."""

    commands: Sequence[bytes]
    times: Sequence[Micros] = ()
    """When each is applied, in microseconds since `START`. Those of one time share an entry. None: entries of one, two
    and three commands, a millisecond apart."""
    is_partly_shrunk: bool = False
    """Shrinking reached its time limit, so a shorter log may show the same failure."""

    def entries(self, version: int = 1) -> Iterator[Entry]:
        """The log; the calls are those of clients with this version of the class."""
        for index, (start, end, time) in enumerate(self._spans(), 1):
            yield entry_of(self.commands[start:end], index, START + time, version)

    def place(self, index: int, ordinal: int) -> str:
        """The place of a command in the list, for messages."""
        return f"command {next(start for at, (start, _, _) in enumerate(self._spans(), 1) if at == index) + ordinal}"

    def place_of_last(self, index: int) -> str:
        """The same of the last command of an entry."""
        return f"command {next(end for at, (_, end, _) in enumerate(self._spans(), 1) if at == index) - 1}"

    def _spans(self) -> Iterator[tuple[int, int, Micros]]:
        """Where each entry begins and ends in the list, and its time."""
        start = index = 0
        while start < len(self.commands):
            if self.times:
                time = self.times[start]
                end = start + next(
                    (n for n, each in enumerate(self.times[start:]) if each != time), len(self.times) - start
                )
            else:
                end = min(start + _SIZES[index % len(_SIZES)], len(self.commands))
                time = (index + 1) * _STEP
            yield start, end, time
            start, index = end, index + 1


def entry_of(commands: Sequence[bytes], index: int, log_time: Micros, version: int = 1) -> Entry:
    """An entry of a log without sessions."""
    return seal(
        group=META_GROUP,
        at=EntryId(1, index),
        kind=EntryKind.COMMANDS,
        log_time=log_time,
        payload=encode_commands([Command(0, 0, 0, MACHINE, version, body) for body in commands]),
    )
