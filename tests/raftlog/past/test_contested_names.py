"""A stored class keeps the methods with which its log was written."""

from raftlog import Machine, query
from statemachines.kv import KeyValue
from statemachines.lists import Lists
from statemachines.sql import Sql


def test_another_base_class_keeps_a_name_that_a_ready_made_base_took_later() -> None:
    class Door(Machine):
        @query
        def admit(self) -> bool:
            return True

    class Club(Sql, Door):
        pass

    class Store(KeyValue, Lists):
        pass

    assert Club.admit is Door.admit
    assert Store.txn is Lists.txn
