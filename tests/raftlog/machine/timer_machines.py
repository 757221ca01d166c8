"""`Alarms`, a machine for tests of timers: it records when each one has run."""

from datetime import UTC, datetime, timedelta

from raftlog import Context, Event, Machine, MachineError, command, query


class Rang(Event):
    name: str


class Refused(MachineError):
    pass


class Alarms(Machine, emits=[Rang]):
    """Invariant, if timers are right: `rung` has each name at most as often as it was set."""

    rung: list[str]

    def __init__(self) -> None:
        self.rung = []

    @command
    def set(self, context: Context, name: str, delay: int) -> None:
        context.call_after(timedelta(microseconds=delay), self.ring, name, name=name)

    @command
    def set_for(self, context: Context, name: str, delay: int, trust_clock: bool = False) -> None:
        date = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=context.log_time + delay)
        context.call_at(date, Alarms.ring, name, name=name, trust_clock=trust_clock)

    @command
    def set_many(self, context: Context, count: int, delay: int) -> None:
        for number in range(count):
            context.call_after(timedelta(microseconds=delay), Alarms.ring, str(number))

    @command
    def cancel(self, context: Context, name: str) -> bool:
        """Returns whether it came in time."""
        context.cancel_timer(name)
        return name not in self.rung

    @command(errors=[Refused])
    def set_and_fail(self, context: Context, name: str, declared: bool) -> None:
        context.call_after(0, Alarms.ring, name, name=name)
        context.cancel_timer("other")
        raise Refused if declared else KeyError(name)

    @command
    def ring(self, context: Context, name: str) -> None:
        self.rung.append(name)
        context.emit(Rang(name))
        if name == "broken":
            raise KeyError(name)

    @query
    def read(self) -> list[str]:
        return self.rung


class Shuffled(Alarms):
    """Sets its timers in the order of a set, which differs between processes."""

    @command
    def set_all(self, context: Context, names: list[str]) -> None:
        for name in set(names):
            context.call_after(timedelta(hours=1), Alarms.ring, name)


class Ticker(Machine):
    """Repeats a timer every second. From its third run on, the delay is in microseconds, as 0.6.0 allowed."""

    ticks: int = 0
    is_corrected: bool = False

    @command
    def tick(self, context: Context) -> None:
        self.ticks += 1
        delay = timedelta(seconds=1) if self.is_corrected or self.ticks < 3 else 1_000_000
        context.call_after(delay, self.tick, name="tick")

    @command
    def correct(self) -> None:
        self.is_corrected = True
