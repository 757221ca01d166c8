"""The state machine that the simulator splits: a list of values for each key, in which every repetition shows."""

from datetime import timedelta

from jepsen_like.sim.machines.kv_v1 import DIVISION_ERRORS, raise_local_error
from raftlog import Context, Event, Machine, command, query
from raftlog.machine.routing.division import Owns

NAME = "journals"
"""The state machine's name in the cluster, whether it is the first or was added."""
EARLY = "too early"
"""The value that a timer appends if it runs before its time."""
ROLLED_BACK = "rolled back"
"""The value that a query or a failing command appends, and which must be undone."""


class Appended(Event):
    key: str
    length: int
    value: str


class Journals(Machine, emits=[Appended]):
    """Append-only lists with everything that a split must carry over: timers, sessions and state without a key."""

    journals: dict[str, list[str]]
    holders: dict[str, int]
    marks: list[str]

    def __init__(self) -> None:
        self.journals = {}
        self.holders = {}
        self.marks = []

    @command(shard_by="key")
    def append(self, context: Context, key: str, value: str) -> int:
        """Append a value, and return the journal's new length."""
        return self._append(context, key, value)

    @command(shard_by="key")
    def append_later(self, context: Context, key: str, value: str, delay: int) -> None:
        context.call_after(
            timedelta(microseconds=delay), self.append_due, key, value, context.monotonic + delay
        )

    @command(shard_by="key")
    def append_due(self, context: Context, key: str, value: str, due: int) -> None:
        self._append(context, key, value if context.monotonic >= due else EARLY)

    @command(shard_by="key")
    def hold(self, context: Context, key: str) -> None:
        """Bind a key to the caller's session."""
        self.holders[key] = context.session

    @command
    def mark(self, value: str) -> None:
        self.marks.append(value)

    @query(shard_by="key")
    def read(self, key: str) -> list[str]:
        return self.journals.get(key, [])

    @query(shard_by="key")
    def is_held(self, key: str) -> bool:
        return key in self.holders

    @query(merge=lambda call, results: sorted(row for rows in results for row in rows))
    def read_all(self) -> list[tuple[str, list[str]]]:
        return sorted(self.journals.items())

    def session_ended(self, session: int, context: Context) -> None:
        self.holders = {key: holder for key, holder in self.holders.items() if holder != session}

    def keep_keys(self, owns: Owns) -> None:
        raise_local_error(DIVISION_ERRORS)
        self.journals = {key: values for key, values in self.journals.items() if owns(key)}
        self.holders = {key: holder for key, holder in self.holders.items() if owns(key)}

    def _append(self, context: Context, key: str, value: str) -> int:
        journal = self.journals.setdefault(key, [])
        journal.append(value)
        context.emit(Appended(key, len(journal), value), key=key)
        return len(journal)
