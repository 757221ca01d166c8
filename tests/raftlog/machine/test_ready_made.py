"""The table of the ready-made state machines' members is complete, and later members yield to users' classes."""

import pkgutil
import re
from importlib import import_module

import pytest

import statemachines
from raftlog import Event, Machine, query
from raftlog.core.ids import GroupId
from raftlog.machine.directory import MachineDirectory, ServedMachine, event_name
from raftlog.machine.ready_made import MEMBERS, ORIGINAL, added_in
from raftlog.machine.typed_machine import machine_methods
from raftlog.server.http.front_end import FrontEndRoute, _load
from statemachines.kv import KeyValue
from statemachines.lists import Lists
from statemachines.sql import Sql


def ready_made_classes() -> set[type[Machine]]:
    names = (module.name for module in pkgutil.walk_packages(statemachines.__path__, "statemachines."))
    modules = [import_module(name) for name in names if ".django" not in name]
    return {
        value
        for module in modules
        for value in vars(module).values()
        if isinstance(value, type) and Machine in value.__mro__ and value.__module__ == module.__name__
    }


@pytest.mark.medium
def test_the_table_has_exactly_the_members_of_the_ready_made_state_machines() -> None:
    found = set()
    for kind in ready_made_classes():
        found |= {
            (method.__module__, name) for method in machine_methods(kind).values() for name in method.call.ids
        }
        found |= {(event.__module__, event.__name__) for event in kind.emits}
        for key, entry in _load(kind).items():
            handler = entry.handler if isinstance(entry, FrontEndRoute) else entry[1]
            found.add((handler.__module__, re.sub(r"\{(\w+):[^{}]*\}", r"{\1}", ":".join(key))))
        assert kind.name == "Topics" or not kind.tcp_front_end, (
            "it would take the port from a user's front end"
        )
    listed = [
        (module, name) for module, rows in MEMBERS.items() for row in rows.values() for name in row.split()
    ]
    assert sorted(found) == sorted(listed), "list a new member in MEMBERS, under the release that adds it"


def test_a_member_that_was_forgotten_counts_as_the_newest() -> None:
    assert added_in("statemachines.kv", "unheard_of") > added_in("statemachines.kv", "increment") > ORIGINAL
    assert added_in("app", "increment") == added_in("statemachines.kv", "put") == ORIGINAL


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


def test_a_later_event_type_leaves_a_subscription_unambiguous() -> None:
    class BulkDeleted(Event):
        pass

    events = tuple(map(event_name, KeyValue.emits))
    store = ServedMachine(group=GroupId(0), name="kv", classes=("KeyValue",), events=events)
    own = ServedMachine(group=GroupId(1), name="shop", classes=("Shop",), events=(event_name(BulkDeleted),))
    directory = MachineDirectory((store, own), changes=1)
    assert directory.emitting(["__main__.BulkDeleted"]) == own
    assert directory.emitting(["statemachines.kv.BulkDeleted"]) == store
