"""`EntryClock`, which derives the time that commands, sessions and timers see from the log."""

from raftlog.core.entry import Entry
from raftlog.core.ids import EntryId, Micros
from raftlog.machine.applying.command_runner import CommandRunner
from raftlog.machine.optional.protocols import KeepsTimes
from raftlog.machine.state_kinds import run_hook
from raftlog.past.levels import RELEASE_0_2, RELEASE_0_5


class EntryClock:
    """Passes log time on to a group's state, except for the gaps between leaders and the duration of a seal."""

    def __init__(self, runner: CommandRunner) -> None:
        self._runner = runner
        self.offset: Micros = 0
        """The sum of the gaps in log time, which `Context.monotonic` excludes."""

    def advance(self, entry: Entry, previous: EntryId, elapsed: Micros, level: int) -> None:
        """Move to an entry whose log time is `elapsed` after that of the previous entry."""
        runner = self._runner
        context = runner.context
        # Log time only measures a duration within one term. Across terms the difference comes from two hosts'
        # clocks, so the gap must not expire sessions, leases or timers.
        if runner.seal is not None:
            pass  # lifting the seal skips its whole duration
        elif entry.term == previous.term:
            runner.sessions.time += elapsed
            if level >= RELEASE_0_5:  # results may contain data that was deleted since
                runner.sessions.keys.remove_expired(runner.sessions.time)
        elif previous.index:
            self.skip(elapsed, level)
        context.left_out = self.offset
        context.index = entry.index
        context.log_time = entry.log_time
        self.set(entry.log_time)

    def skip(self, gap: Micros, level: int) -> None:
        """Exclude a span of log time from all durations."""
        runner = self._runner
        if isinstance(runner.machine, KeepsTimes):
            run_hook(runner.machine, runner.context, runner.machine.shift_times, gap)
        if level >= RELEASE_0_2:
            self.offset += gap
            runner.tables.timers.left_out = self.offset

    def set(self, log_time: Micros) -> None:
        """Set the time of the last applied entry."""
        self._runner.log_clock.log_time = log_time
        self._runner.log_clock.monotonic = log_time - self.offset
