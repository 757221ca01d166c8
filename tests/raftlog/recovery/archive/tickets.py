"""Atomic classes that take part in an undo."""

from raftlog import Machine, MachineError, Table, command, query


class NoName(MachineError):
    pass


class AtomicTickets(Machine, atomic=True):
    after_undo = f"{__name__}:note_undo"
    owners: dict[int, str]
    last: int = 0

    def __init__(self):
        self.owners = {}

    @command(errors=[NoName])
    def sell(self, name: str) -> int:
        self.last += 1
        self.owners[self.last] = name
        if not name:
            raise NoName
        return self.last

    @query
    def read(self) -> dict[int, str]:
        return dict(self.owners)

    def keep_original_ids(self, undo, context):
        self.last = max(self.last, undo.original_id("ticket", self.last))


class TabledTickets(AtomicTickets):
    owners: Table[int, str]


def note_undo(name, tickets, undone):
    tickets.owners[0] = "undone"
