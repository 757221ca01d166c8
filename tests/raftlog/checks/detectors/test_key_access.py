"""A watched container behaves like the original, and records the keys in use."""

from collections import Counter, OrderedDict, defaultdict
from functools import partial
from types import SimpleNamespace

import pytest
from sortedcontainers import SortedDict, SortedSet

from raftlog.checks.detectors.key_access import watching_keys
from raftlog.machine.values.ordered_sets import OrderedFrozenSet, OrderedSet

ALL = None
OF_ANY = {"r = 'b' in m.x": "b", "r = sorted(m.x)": ALL, "r = len(m.x)": ALL, "r = len(m.x.copy())": ALL}
OF_DICTS = {
    "m.x['a'] += 1": "aa",
    "del m.x['a']": "a",
    "r = m.x.setdefault('c', 2), m.x.pop('b'), m.x.get('d')": "cbd",
    "m.x.update({'c': 1})": "c",
    "r = 1 in m.x.values()": ALL,
    "r = {**m.x}": ALL,
}
OF_SETS = {"m.x |= {'c'}": "c", "m.x -= {'a'}": "a"}
DICTS = dict, OrderedDict, Counter, SortedDict, partial(defaultdict, int)


@pytest.mark.parametrize("make", [*DICTS, set, frozenset, OrderedSet, OrderedFrozenSet, SortedSet])
def test_operations_keep_their_effect_and_name_their_keys(make):
    for statement, keys in (OF_ANY | (OF_DICTS if make in DICTS else OF_SETS)).items():
        plain, watched = ({"m": SimpleNamespace(x=make({"a": 1, "b": 2}))} for _ in range(2))
        exec(statement, {}, plain)  # noqa: S102
        with watching_keys(watched["m"], ["x"]) as access:
            exec(statement, {}, watched)  # noqa: S102
        assert watched == plain, statement
        assert (ALL if access.scanned else "".join(key for _, key in access.keys)) == keys, statement
