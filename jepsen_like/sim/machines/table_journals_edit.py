"""The edit of `combined_edit` for the journals in tables, in its own module so that its fingerprint differs."""

from jepsen_like.sim.machines.combined import MigratedJournals
from jepsen_like.sim.machines.table_journals import TableJournals, WithFeeTable


class DearerTableJournals(TableJournals):
    name = "Journals"
    fee = 2


class DearerMigratedTableJournals(WithFeeTable, predecessor=DearerTableJournals):
    name = "Journals"
    version = MigratedJournals.version
    fee = 2

    def migrate(self, old: DearerTableJournals) -> None:
        self._take_over(old)
