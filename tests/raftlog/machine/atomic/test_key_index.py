"""`KeyIndex`, against a model that compares every key with every read."""

from random import Random

import pytest

from raftlog.machine.atomic import key_index
from raftlog.machine.atomic.key_index import KeyIndex


@pytest.mark.parametrize("seed", range(12))
def test_it_finds_exactly_the_readers_of_the_keys(seed, monkeypatch):
    def key():
        return bytes(random.choices(b"\0abcd", k=random.randrange(5)))

    def key_range():
        start, stop = sorted((key(), key()))
        return start, (stop if random.random() < 0.2 else start) + random.choice((b"\0", b"c"))

    monkeypatch.setattr(key_index, "_MAX_BLOCK", (1, 4, 64)[seed % 3])
    random, index, model = Random(seed), KeyIndex(), {}
    for reader in range(200):
        model[reader] = {key() for _ in range(random.randrange(3))}, {key_range() for _ in range(3)}
        index.add(reader, *model[reader])
        while model and random.random() < 0.4:
            index.remove(gone := random.choice(list(model)), *model.pop(gone))
        changed = [key() for _ in range(random.choice((0, 1, 1, 5)))]
        assert set(index.readers_of(changed)) == {
            each
            for each, (keys, ranges) in model.items()
            if any(key in keys or any(start <= key < stop for start, stop in ranges) for key in changed)
        }
    for reader, reads in model.items():
        index.remove(reader, *reads)
    assert not any(vars(index).values())


def test_a_write_is_compared_with_few_of_many_ranges():
    class CountingKey(bytes):
        def __lt__(self, other):
            comparisons.append(other)
            return super().__lt__(other)

    index, comparisons = KeyIndex(), []
    for reader in range(5000):
        index.add(reader, (), [(b"%04da" % reader, b"%04db" % reader)])
    assert list(index.readers_of([CountingKey(b"2500c")])) == []
    assert 0 < len(comparisons) < 400
