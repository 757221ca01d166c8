"""The edit of `combined_edit` for the journals in tables, in its own module so that its fingerprint differs."""

from jepsen_like.sim.machines.combined import MigratedJournals
from jepsen_like.sim.machines.table_journals import TableJournals, WithFeeTable
from raftlog import Index


class DearerTableJournals(TableJournals):
    name = "Journals"
    fee = 2
    by_weight = Index("boxes", 0, "weight", 1)
    """Another index with the same order, which a deployment must build."""


class DearerMigratedTableJournals(WithFeeTable, predecessor=DearerTableJournals):
    name = "Journals"
    version = MigratedJournals.version
    fee = 2

    def migrate(self, old: DearerTableJournals) -> None:
        self._take_over(old)
