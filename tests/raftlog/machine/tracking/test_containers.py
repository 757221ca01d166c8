"""A tracked container looks and fails like the plain container. `test_state_generated` covers the writes."""

import copy
import dataclasses
import pickle  # noqa: TID251 - users may
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import suppress

import pytest
from sortedcontainers import SortedDict, SortedList

from raftlog.machine.tracking.containers import Tracked
from raftlog.machine.values.ordered_sets import OrderedSet
from tests.raftlog.machine.tracking.support import Node, machine_with

CONTAINERS = [
    *[(dict[int, int], cls({2: 1, 1: 2})) for cls in (dict, Counter, OrderedDict, SortedDict)],
    (dict[int, int], defaultdict(int, {2: 1})),
    *[(list[int], each) for each in ([2, 1], deque([2, 1], 2), SortedList([2, 1]))],
    (set[int], OrderedSet([2, 1])),
    # An undo must not confuse the stored 1.0 with the 1 that a call passes.
    *[(dict[float, int], cls({2.0: 1, 1.0: 2})) for cls in (dict, Counter, OrderedDict, SortedDict)],
    *[(list[float], each) for each in ([2.0, 1.0], deque([2.0, 1.0]), SortedList([2.0, 1.0]))],
    (list[float], SortedList([0, 1, 1.0, 1, 1, 2])),
    (set[float], OrderedSet([2.0, 1.0])),
]
EXPRESSIONS = [
    "repr(x)", "x.copy()", "copy.copy(x)", "copy.deepcopy(x)", "pickle.loads(pickle.dumps(x))", "x | x", "x + x",
    "x * 2", "x[:1]", "dataclasses.asdict(Holder(x)).keys()", "x.pop(7)", "x.pop(7, None)", "x.remove(7)", "x[7]",
    "x.__delitem__(7)", "x.__setitem__(7, 1)", "x.insert(9, 1)", "x.add([])", "x.update(x)", "x.extend(x)",
    "x.__imul__(2)", "x.__ior__([(1, 1)])", "x.clear() or x.pop()", "x.clear() or x.popitem()", "x.popitem()",
    "x.clear() or x.popleft()", "x.move_to_end(7)", "x.__setitem__(slice(None, None, 2), [5])", "x.setdefault(2)",
    "x.update(other=1, self=2)", "x.sort(reverse=True)", "x.rotate(7)", "x.most_common()", "x.fromkeys([1])",
    "x.add(1)", "x.append(1)", "x.update([1, 2, 1])", "x.update({1: 5})", "x.remove(1)", "x.discard(1)", "x.pop(1)",
    "x.move_to_end(2)", "x.move_to_end(1, last=False)", "x.__setitem__(slice(2, 1), [5])",
    "x.keys().__delitem__(slice(1))", "x.items().__delitem__(-1)", "x.values().__delitem__(7)", "x.pop(2)",
]  # fmt: skip


@dataclasses.dataclass
class Holder:
    value: object


def outcome(expression, container):
    names = {"x": container, "copy": copy, "pickle": pickle, "dataclasses": dataclasses, "Holder": Holder}
    try:
        result = eval(expression, names)  # noqa: S307
    except Exception as error:  # noqa: BLE001
        return type(error), repr(container)
    assert result is container or not isinstance(result, Tracked)
    return repr(result), repr(container)


@pytest.mark.parametrize(
    "hint, plain",
    CONTAINERS,
    ids=[repr(plain) for _, plain in CONTAINERS],
)
def test_a_tracked_container_acts_as_the_plain_container_and_is_restored_afterwards(hint, plain):
    node = Node(machine_with(value=(hint, lambda: copy.copy(plain))))
    assert isinstance(node.state.value, Tracked)
    for expression in EXPRESSIONS:
        got = node.look(lambda shop: outcome(expression, shop.value))  # noqa: B023
        assert got == repr(outcome(expression, copy.copy(plain))), expression
        assert repr(node.state.value) == repr(plain), expression


@pytest.mark.parametrize("hint, plain", CONTAINERS[:9], ids=[repr(plain) for _, plain in CONTAINERS[:9]])
def test_no_method_of_a_container_escapes_the_undo_log(hint, plain):
    def call_all(shop):
        for arguments in (
            (),
            (1,),
            (1, 3),
            ([1, 3],),
            ({1: 3, 4: 5},),
            ({1, 3},),
            (Counter({1: 3}),),
            (slice(1),),
        ):
            with suppress(Exception):
                getattr(shop.value, name)(*arguments)

    node = Node(machine_with(value=(hint, lambda: copy.copy(plain))))
    for name in dir(plain):
        if (name.startswith("__") or not name.startswith("_")) and name != "__init__":
            node.look(call_all)
            assert repr(node.state.value) == repr(plain), name
