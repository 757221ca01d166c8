"""How a node runs Python's garbage collector: in short steps that never walk the whole state."""

import gc
from collections.abc import Mapping

from raftlog.node.gc_tuning import YOUNG_THRESHOLDS, GcTuner


class SelfReference:
    """Holds itself."""

    alive = 0

    def __init__(self) -> None:
        self.me = self
        SelfReference.alive += 1

    def __del__(self) -> None:
        SelfReference.alive -= 1


class RecordedCollections:
    """Which generations were collected."""

    def __init__(self) -> None:
        self.seen: list[int] = []

    def __call__(self, phase: str, what: Mapping[str, int]) -> None:
        if phase == "start":
            self.seen.append(what["generation"])

    def __enter__(self) -> "RecordedCollections":
        gc.callbacks.append(self)
        return self

    def __exit__(self, *_: object) -> None:
        gc.callbacks.remove(self)


def fill_second_generation() -> list[list[int]]:
    """As many containers as make the second generation be walked once."""
    start = gc.get_count()[2]
    made: list[list[int]] = []
    while gc.get_count()[2] == start:
        made.append([])
    return made


async def test_automatic_collections_skip_the_oldest_generation() -> None:
    async with GcTuner():
        with RecordedCollections() as walks:
            state = [fill_second_generation() for _ in range(3)]
            assert 2 not in walks.seen
            GcTuner.freeze_survivors()
            assert 2 not in walks.seen, "three portions are too many to be walked"
        assert gc.get_freeze_count() > sum(map(len, state))
        assert gc.get_count()[2] == 0


async def test_survivors_are_collected_in_portions() -> None:
    async with GcTuner():
        SelfReference()
        assert SelfReference.alive == 1
        state = fill_second_generation()  # the young generations have it by now
        GcTuner.freeze_survivors()
        assert SelfReference.alive == 0
        frozen = gc.get_freeze_count()
        assert frozen > len(state) > YOUNG_THRESHOLDS[0]
        with RecordedCollections() as walks:
            GcTuner.freeze_survivors()
            assert walks.seen == [], "nothing new has grown old"


async def test_collector_settings_are_restored() -> None:
    before = gc.get_threshold()
    async with GcTuner():
        assert gc.get_threshold()[:2] == YOUNG_THRESHOLDS
    assert gc.get_threshold() == before
    assert gc.get_freeze_count() == 0
