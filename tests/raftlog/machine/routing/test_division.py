"""Marks and hooks: which classes are divisible, and what each copy keeps."""

from collections import defaultdict
from typing import Annotated

import pytest

from raftlog import ByKey, Copied, Machine, Owns, check_upgrade, command, encode_call
from raftlog.checks.replay import encoded_state
from raftlog.machine.applying.applier import Applier
from raftlog.machine.routing.division import declares_division, keep_keys, why_not_divisible
from raftlog.machine.typed_machine import machine_methods
from raftlog.shards.dividing.children import Division
from statemachines.kv import KeyValue

OWNS = Owns([1], [0, 1], 2)
KEPT = list(filter(OWNS, range(20)))


class Plain(Machine):
    lists: defaultdict[int, list[int]]
    members: set[int]
    frozen: frozenset[int]
    absent: dict[str, int] | None = None
    rates: dict[int, float]

    def __init__(self) -> None:
        self.lists = defaultdict(list, {key: [key] for key in range(20)})
        self.members, self.frozen, self.rates = (
            set(range(20)),
            frozenset(range(20)),
            dict.fromkeys(range(20), 1),
        )

    @command(shard_by="key")
    def add(self, key: int) -> None:
        self.lists[key].append(key)


class Marked(Plain):
    name = "Plain"
    lists: Annotated[defaultdict[int, list[int]], ByKey]
    members: Annotated[set[int], ByKey]
    frozen: Annotated[frozenset[int], ByKey()]
    absent: Annotated[dict[str, int] | None, ByKey] = None
    rates: Annotated[dict[int, float], Copied]


def test_marked_containers_keep_their_types_and_their_own_keys():
    keep_keys(machine := Marked(), OWNS)
    assert list(machine.lists) == sorted(machine.members) == sorted(machine.frozen) == KEPT
    assert (machine.lists.default_factory, machine.absent, len(machine.rates)) == (list, None, 20)


def test_marks_change_neither_snapshots_nor_upgrades():
    assert encoded_state(Marked()) == encoded_state(Plain())
    assert Marked._state.saved_types == Plain._state.saved_types
    check_upgrade(Plain, Marked, [encode_call(Plain.add, 1)])


@pytest.mark.parametrize("base", [Marked, KeyValue])
@pytest.mark.parametrize(
    "hint, problem",
    [
        (int, "mark 'extra' as"),
        (Annotated[list[str], ByKey], "extra is marked ByKey, but is no dict or set"),
        (Annotated[dict[float, int], ByKey], "extra is marked ByKey, but is no dict or set whose keys"),
        (Annotated[dict[str, int], ByKey, Copied], "extra is marked both"),
    ],
)
def test_an_attribute_is_rejected_by_name(base, hint, problem):
    assert problem in why_not_divisible(type("Sub", (base,), {"__annotations__": {"extra": hint}}))


def test_an_inherited_hook_does_not_cover_own_snapshots():
    class Saving(KeyValue):
        def capture(self):
            return super().capture()

    assert "Saving writes its own snapshots" in why_not_divisible(Saving)


def test_the_hook_of_each_base_runs_after_the_marks():
    class Counted(Marked):
        total: int = 20

        def keep_keys(self, owns) -> None:
            self.total = len(self.lists)

    class Both(KeyValue, Counted): ...

    items = (machine := Both())._items
    keep_keys(machine, OWNS)
    assert machine.total == len(KEPT)
    assert machine._items is not items


def test_a_command_with_the_name_of_the_hook_stays_a_command():
    class Ring(Machine):
        keys: int = 0

        @command
        def keep_keys(self, owns: int) -> None:
            self.keys = owns

    class Both(KeyValue, Ring): ...

    assert not declares_division(Ring)
    assert "mark 'keys'" in why_not_divisible(Both)
    assert machine_methods(Both)["keep_keys"] is Ring.keep_keys


def test_a_child_that_is_built_alone_equals_the_child_of_a_whole_division():
    class Rounds(Machine):
        history: str = ""

        def keep_keys(self, owns) -> None:
            self.history += f"{owns.is_first} {list(filter(owns, range(40)))}"

    parent, division = Applier(Rounds), Division({shard: shard + 1 for shard in range(18)}, 18)
    for child in division.of_snapshot(parent, list(parent.write(parent.capture()))):
        division.reduce_to(alone := Applier(Rounds), child.group - 1)
        assert (alone.digest, list(alone.write(alone.capture()))) == (child.digest, child.pieces)
