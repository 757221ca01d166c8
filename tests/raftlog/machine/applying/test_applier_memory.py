"""An applier that is dropped frees its state machine, even if a finalizer closes that state machine's files."""

import gc
import weakref

import pytest

from raftlog import Machine, Table, command, encode_call
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.result import Kind
from statemachines.kv import KeyValue
from statemachines.sql import Sql, Statement
from statemachines.topics import Topics
from tests.support.logs import Log, sessionless

CREATE_TABLE = encode_call(Sql.execute, [Statement("create table t (n)")])


class Stock(Machine):
    rows: Table[str, int]

    @command
    def put(self, key: str) -> None:
        self.rows[key] = 1


class Greeter(Machine):
    @command
    def greet(self) -> str:
        return "hello"


class GreetingSql(Sql, Greeter):
    """Unrelated bases give the context a check of timer names."""


@pytest.mark.parametrize(
    "machine, call",
    [
        (Sql, CREATE_TABLE),
        (GreetingSql, CREATE_TABLE),
        (Stock, encode_call(Stock.put, "tea")),
        (KeyValue, encode_call(KeyValue.put, "tea", b"1")),
        (Topics, encode_call(Topics.create, "t", 1, {})),
    ],
    ids=["sql", "two bases", "table", "kv", "topics"],
)
def test_a_dropped_applier_frees_its_state_machine(machine, call):
    applier = Applier(machine, versions=Versions(LEVEL))
    assert [result.kind for result in applier.apply(Log().entry(sessionless(call)))] == [Kind.OK]
    reference = weakref.ref(applier.machine)
    del applier
    gc.collect()
    assert reference() is None
