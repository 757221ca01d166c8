"""A state machine on which every fault shows, its next versions, and state machines with timers."""

from datetime import timedelta

from raftlog import Context, Delivery, Event, Machine, command, handler, query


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


class Alarms(Machine):
    rung: list[tuple[str, int]]
    """Each alarm that has rung, with its delay in whole minutes."""

    def __init__(self) -> None:
        self.rung = []

    @command(shard_by="name")
    def set(self, context: Context, name: str, minutes: int, times: int = 1) -> None:
        context.call_after(timedelta(minutes=minutes), self.ring, name, minutes, times, context.monotonic)

    @command(shard_by="name")
    def ring(self, context: Context, name: str, minutes: int, times: int, since: int) -> None:
        self.rung.append((name, (context.monotonic - since) // 60_000_000))
        if times > 1:
            self.set(context, name, minutes, times - 1)

    @query(shard_by="name")
    def delays(self, name: str) -> list[int]:
        return [minutes for each, minutes in self.rung if each == name]

    @command(shard_by="name")
    def session_and_day(self, context: Context, name: str) -> tuple[int, float]:
        return context.session, context.log_time / 86_400e6


class Faulty(Machine):
    @command
    def set(self, context: Context) -> None:
        context.call_after(timedelta(hours=1), self.lapse)

    @command
    def lapse(self) -> None:
        raise KeyError("in the timer")

    def session_ended(self, session: int, context: Context) -> None:
        raise KeyError("in the cleanup")


class Mailer(Machine, emits=[Added]):
    @command
    def emit(self, context: Context) -> None:
        context.emit(Added(1))


@handler(Mailer)
async def mail(event: Added, delivery: Delivery) -> None:
    if delivery.attempt == 1:
        raise KeyError("in the handler")
