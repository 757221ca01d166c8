"""Bulk removal from a `SortedList`, against a plain list."""

from random import Random

import pytest
from sortedcontainers import SortedList

from statemachines.kv.state.index import cut_keys, cut_prefix


@pytest.mark.parametrize("seed", range(4))
def test_the_index_keeps_working_after_cuts(seed: int) -> None:
    random, index, model = Random(seed), SortedList[str](), set[str]()
    for _ in range(12):
        for key in sorted({str(random.randrange(20_000)) for _ in range(1500)} - model):
            index.add(key)
            model.add(key)
        if random.random() < 0.5:
            prefix = str(random.randrange(20))
            runs, gone = cut_prefix(index, prefix), {key for key in model if key.startswith(prefix)}
        else:
            wanted = {str(random.randrange(20_000)) for _ in range(random.choice((30, 5000)))}
            wanted |= set(index[500:2700]) if random.random() < 0.3 else set()
            runs, gone = cut_keys(index, sorted(wanted)), wanted & model
        assert [key for run in runs for key in run] == sorted(gone)
        model -= gone
        for key in random.sample(sorted(model), len(model) // 10):
            index.remove(key)
            model.remove(key)
        assert (list(index), len(index)) == (sorted(model), len(model))
        assert index.bisect_left("5") == sum(key < "5" for key in model)
