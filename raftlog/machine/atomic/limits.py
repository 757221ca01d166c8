"""The limits of tables. Results depend on these numbers, so a change needs a feature level."""

from typing import Final, Literal

from raftlog.machine.errors import MachineError

MAX_KEY_BYTES: Final = 4 << 10
MAX_ROW_BYTES: Final = 16 << 20
MAX_CHANGED_BYTES: Final = 64 << 20
ROW_OVERHEAD: Final = 200
"""The bytes that are charged for a changed row's objects in memory, in addition to its key and value."""


class TableLimitExceeded(MachineError):
    """A key, a row or all changes of a command are too large for a `Table`, so the command has changed nothing.

    With the `part` "disk", the command would grow the tables although the nodes' disks are nearly full. With "copy",
    `copy()` or `|` would load too large a table into memory.

    The other parts are "key" (4 KiB), "row" (16 MiB) and "changes" (64 MiB in all tables). A changed or removed row
    counts its key, its new value and 200 bytes, also in `clear()`, so a command can change about 300,000 rows at most.
    Migrations have no limit for their changes, and a full disk does not reject them. A timer waits for space. The files
    of removed rows go with the last snapshot that holds them, so run `raftlog snapshot` twice if other programs need
    that space.

    The commands of a class with tables need not declare this error. `size` and `limit` are in bytes. If the
    indexed fields of a row exceed 4 KiB together, `part` is "index", and `table` names the `Index`.
    """

    table: str
    part: Literal["key", "row", "changes", "disk", "copy", "index"]
    size: int
    limit: int

    def __str__(self) -> str:
        if self.part == "index":
            subject, remedy = f"a value in the index {self.table} has", "shorten it, or index a hash of it"
        elif self.part == "key":
            subject, remedy = f"a key of {self.table} has", "use a hash of it as the key"
        elif self.part == "row":
            subject, remedy = f"a row of {self.table} has", "spread it over several rows"
        elif self.part == "copy":
            subject, remedy = (
                f"a copy of {self.table} would have",
                "loop over the table, or over a range of it",
            )
        elif self.part == "disk":
            subject = f"the nodes' disks are nearly full: {self.table} and any other tables would have"
            remedy = "remove rows, or free some space on the nodes"
        else:
            subject = f"one command's changes to {self.table} and any other tables have at least"
            remedy = "change fewer rows, and continue in a timer or in another command"
        return f"{subject} {self.size:,} bytes, and the limit is {self.limit:,}: {remedy}"
