"""A plain copy of a stored set has the same order on a replica that was restored and on one that was not."""
# ruff: noqa: PLW0108

from collections import OrderedDict
from concurrent import interpreters
from random import Random

import pytest

from raftlog import Machine, command
from raftlog.machine.applying.applier import Applier
from raftlog.machine.result import Kind
from tests.support.logs import Replica

OTHER = [f"tag {number}" for number in range(0, 600, 3)]


def changed(plain, method, *operands):
    getattr(plain, method)(*operands)
    return plain


COPIES = [
    lambda stored: set(stored),
    lambda stored: frozenset(stored),
    lambda stored: {*stored, "x"},
    lambda stored: set.copy(stored) if isinstance(stored, set) else frozenset.copy(stored),
    lambda stored: set().union(["x"], stored),
    lambda stored: set(OTHER).intersection(stored),
    lambda stored: frozenset(OTHER) | stored,
    lambda stored: set(OTHER) & stored,
    lambda stored: frozenset(OTHER) ^ stored,
    lambda stored: stored - {"tag 3": 0}.keys(),
    lambda stored: stored | dict.fromkeys(OTHER).keys(),
    lambda stored: stored ^ dict.fromkeys(OTHER).keys(),
    lambda stored: dict.fromkeys(OTHER).keys() | stored,
    lambda stored: dict.fromkeys(OTHER).keys() ^ stored,
    lambda stored: stored - OrderedDict(x=0).keys(),
    lambda stored: stored - {"x": 0}.items(),
    lambda stored: changed({"x"}, "update", ["y"], stored),
    lambda stored: changed({"x"}, "__ior__", stored),
    lambda stored: changed(set(OTHER), "__iand__", stored),
    lambda stored: changed(set(OTHER), "intersection_update", stored),
    lambda stored: changed(set(OTHER), "symmetric_difference_update", stored),
    lambda stored: changed(set(OTHER), "__ixor__", stored),
]


class Tags(Machine):
    tags: set[str]
    frozen: frozenset[str] = frozenset()

    def __init__(self):
        self.tags = set()

    @command
    def change(self, added: list[str], removed: list[str]) -> None:
        self.tags.update(added)
        self.tags.difference_update(removed)
        self.frozen = frozenset(added)

    @command
    def copy(self, number: int) -> list[list[str]]:
        copies = [COPIES[number](stored) for stored in (self.tags, self.frozen)]
        assert copies == [COPIES[number](set(iter(self.tags))), COPIES[number](frozenset(iter(self.frozen)))]
        return [*map(list, copies)]


@pytest.mark.parametrize("number", range(len(COPIES)))
def test_a_copy_does_not_depend_on_the_history_of_a_set(number):
    random, live = Random(number), Replica(Tags)
    for _ in range(8):
        added, removed = ([f"tag {random.randrange(400)}" for _ in range(size)] for size in (60, 200))
        live.call(Tags.change, added, removed)
        restored = Applier(Tags)
        restored.restore(live.applier.write(live.applier.capture()))
        result = live.call(Tags.copy, number)
        assert result.kind is Kind.OK
        assert restored.apply(live.log.entries[-1]) == [result]


def test_sets_outside_commands_behave_as_before():
    class Mine(frozenset):
        pass

    Replica(Tags)
    members = {1}
    members |= {2}
    assert (members | {3: 0}.keys(), type(Mine([1])), frozenset(), set("a")) == (
        {1, 2, 3},
        Mine,
        frozenset(()),
        {"a"},
    )
    for wrong in (lambda: members | [1], lambda: set(1), lambda: frozenset(members=[]), lambda: set([], [])):
        with pytest.raises(TypeError):
            wrong()


@pytest.mark.parametrize("other", [dict, 5])
def test_the_constructor_of_frozenset_still_rejects_other_classes(other):
    Replica(Tags)
    with pytest.raises(TypeError):
        frozenset.__new__(other, [1, 2])


def test_a_subinterpreter_is_rejected_because_it_would_crash():
    Replica(Tags)
    with pytest.raises(RuntimeError, match="use threads or processes"):
        interpreters.create()
