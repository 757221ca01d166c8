"""The journals of combined plans after an edit, which has its own module so that its fingerprint differs."""

from jepsen_like.sim.machines.combined import CombinedJournals, MigratedJournals


class DearerJournals(CombinedJournals):
    """An edit that changes what commands and timers do, without a new version."""

    name = "Journals"
    fee = 2


class DearerMigratedJournals(CombinedJournals, predecessor=DearerJournals):
    """The same edit of the next version."""

    name = "Journals"
    version = MigratedJournals.version
    fee = 2

    def migrate(self, old: DearerJournals) -> None:
        self.restore(old.write(old.capture()), old.version)
