"""A state machine on which every fault shows, and its next version."""

from raftlog import Context, Event, Machine, command, query


class Added(Event):
    amount: int


class Tally(Machine, emits=[Added]):
    total: int = 0
    session: int = 0

    @command
    def add(self, context: Context, amount: int) -> int:
        self.total += amount
        context.emit(Added(amount))
        return self.total

    @command
    def bind(self, context: Context) -> None:
        self.session = context.session

    @command
    def time(self, context: Context) -> int:
        return context.log_time // 1_000_000

    @query
    def read(self) -> int:
        return self.total

    def session_ended(self, session: int, context: Context) -> bool:
        return session == self.session


class NewTally(Tally, predecessor=Tally):
    name = "Tally"
    version = 2
    migrated: int = -1

    def migrate(self, old: Tally) -> None:
        self.migrated = old.total

    @command
    def total_at_migration(self) -> int:
        return self.migrated


class DoubledTally(Tally):
    name = "Tally"

    @command
    def add(self, context: Context, amount: int) -> int:
        return super().add(context, 2 * amount)
