"""The journals of combined plans with the feature `tables`, in two versions."""

from typing import Annotated

from jepsen_like.sim.machines.combined import BilledJournals, CombinedJournals, MigratedJournals
from jepsen_like.sim.machines.journals import ROLLED_BACK
from jepsen_like.sim.machines.shelves import Shelves
from raftlog import ByKey, Context, Table


class TableJournals(BilledJournals, Shelves):
    """Journals and receipts in tables, so that the oracles of all other features check tables too."""

    name = "Journals"
    version = CombinedJournals.version
    journals: Annotated[Table[str, list[str]], ByKey]  # type: ignore[assignment]
    receipts: Annotated[Table[str, list[tuple[str, str]]], ByKey]  # type: ignore[assignment]

    def __init__(self) -> None:
        BilledJournals.__init__(self)
        Shelves.__init__(self)

    def _rows_between(self, start: str, stop: str) -> list[tuple[str, list[str]]]:
        """Read only a range, and not the number of rows, which would reveal every insertion to a watch."""
        return list(self.journals.range(start, stop))

    def _leave_traces(self, context: Context, key: str) -> None:
        """Append to the key's journal, now and in a timer. Readers, subscribers and the handler must not notice."""
        self._append(context, key, ROLLED_BACK)
        context.call_after(0, self.append_due, key, ROLLED_BACK, 0)


class WithFeeTable(TableJournals):
    """The next version, whose migration turns a dict into a table."""

    fees: Annotated[Table[str, list[int]], ByKey]  # type: ignore[assignment]

    def _take_over(self, old: TableJournals) -> None:
        assert self._state is not None, "a class with tables has annotated attributes"
        for name in self._state.names:
            setattr(self, name, getattr(old, name))


class MigratedTableJournals(WithFeeTable, predecessor=TableJournals):
    name = "Journals"
    version = MigratedJournals.version

    def migrate(self, old: TableJournals) -> None:
        self._take_over(old)
