"""A state machine whose one command runs any function, so that a test can state its change in place."""

from contextlib import contextmanager

import pytest

from raftlog import Context, Machine, MachineError, command, encode_call, query
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.result import Kind
from tests.support.logs import Log, sessionless, snapshot

_steps = []


class Rejected(MachineError):
    pass


def machine_with(base=Machine, /, **attributes):
    """Return a scripted class. Each attribute is a pair of its annotation and a function that makes its value."""

    def initialize(self):
        base.__init__(self)
        for name, (_, make) in attributes.items():
            setattr(self, name, make())

    @command(errors=[Rejected])
    def run(self, context: Context, step: int) -> None:
        function = _steps[step]
        function(*(self, context)[: function.__code__.co_argcount])

    @query
    def look(self, step: int) -> str:
        return repr(_steps[step](self))

    hints = {name: hint for name, (hint, _) in attributes.items()}
    return type("Shop", (base,), {"__annotations__": hints, "__init__": initialize, "run": run, "look": look})


@contextmanager
def _numbered(step):
    _steps.append(step)
    try:
        yield len(_steps) - 1
    finally:
        _steps.pop()


class Node:
    """An applier of a scripted class, with its log and its faults."""

    def __init__(self, cls, level=LEVEL):
        self.cls, self.log, self.faults = cls, Log(), []
        self.applier = Applier(cls, versions=Versions(level), on_fault=self.faults.append)

    @property
    def state(self):
        return self.applier.machine

    def call(self, method, *args):
        [result] = self.applier.apply(self.log.entry(sessionless(encode_call(method, *args))))
        return result.kind

    def run(self, step):
        with _numbered(step) as number:
            return self.call(self.cls.run, number)

    def commit(self, step):
        assert self.run(step) is Kind.OK, self.faults[-1:]

    def look(self, step):
        with _numbered(step) as number:
            result = self.applier.query(encode_call(self.cls.look, number))
        return self.cls.look.call.decode_result(result.body) if result.kind is Kind.OK else result.kind

    def saved(self):
        return b"".join(snapshot(self.state))

    def restart(self):
        self.applier.restore(snapshot(self.applier))

    def fails(self, step, match):
        """Assert that a command fails with such a message, and changes nothing."""
        before = self.saved()
        assert self.run(step) is Kind.FAULT
        with pytest.raises(TypeError, match=match):
            raise self.faults[-1].cause
        assert self.saved() == before
        assert self.applier.rolled_back == (0,)


def then_reject(step):
    def rejected(state, context):
        step(*(state, context)[: step.__code__.co_argcount])
        raise Rejected

    return rejected
