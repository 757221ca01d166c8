"""`Host`, a replica whose commands, queries and hooks run whatever function a test passes."""

from raftlog import Context, Machine, command, query
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.calls import encode_call
from raftlog.machine.result import Kind
from tests.support.logs import Log, sessionless

NOW = 1_700_000_000_123_456
"""The log time of the first entry: 2023-11-14 22:13:20.123456 UTC."""
_pending = []


class Runner(Machine):
    runs: int = 0

    @command
    def run(self) -> None:
        self.runs += 1
        _pending.pop(0)()

    @command
    def run_with(self, context: Context) -> None:
        _pending.pop(0)()

    @query
    def ask(self) -> None:
        _pending.pop(0)()


class Host:
    def __init__(self, *, secret=b"secret", level=LEVEL, group=0):
        self.log, self.faults, self._secret = Log(group), [], secret
        self.applier = Applier(Runner, group=group, versions=Versions(level), on_fault=self.faults.append)

    def entry(self, *works):
        """Apply one entry with a command for each function. Return what they return, or the command's exception."""
        outcomes = [None] * len(works)
        _pending[:] = [lambda n=n, work=work: outcomes.__setitem__(n, work()) for n, work in enumerate(works)]
        step = 10 if self.log.entries else NOW - 1_000_000
        self.applier._runner.context._secret = self._secret
        results = self.applier.apply(
            self.log.entry(*[sessionless(encode_call(Runner.run))] * len(works), step=step)
        )
        return [
            each if result.kind is Kind.OK else self.faults.pop(0).cause
            for each, result in zip(outcomes, results, strict=True)
        ]

    def command(self, work):
        return self.entry(work)[0]

    def query(self, work):
        outcome = []
        _pending[:] = [lambda: outcome.append(work())]
        self.applier.query(encode_call(Runner.ask))
        return outcome[0] if outcome else self.faults.pop(0).cause


def on_plain_instance(work, context=None, machine=None):
    """Return what a function returns within a direct call of a command."""
    outcome, machine = [], machine or Runner()
    _pending[:] = [lambda: outcome.append(work())]
    machine.run() if context is None else machine.run_with(context)
    return outcome[0]
