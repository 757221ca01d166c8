"""What a class may and may not do to a state that it takes over from other code."""

from dataclasses import dataclass
from random import Random

import pytest

from raftlog import Machine
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.takeover import StateLost, Takeover
from raftlog.machine.saving.stream_format import SnapshotRefused


@dataclass
class Row:
    item: str
    count: int


@dataclass
class WiderRow(Row):
    note: str = "none"


@dataclass
class NarrowerRow:
    item: str


@dataclass
class CappedRow(Row):
    def __post_init__(self) -> None:
        self.count = min(self.count, 5)


def shop(**attributes: tuple[object, type]) -> type[Machine]:
    """Return a class with these attributes, each given by its annotation and its factory."""

    def initialise(self) -> None:
        for name, (_, make) in attributes.items():
            setattr(self, name, make())

    annotations = {name: annotation for name, (annotation, _) in attributes.items()}
    return type("Shop", (Machine,), {"__annotations__": annotations, "__init__": initialise})


def rows_of(row: type) -> type[Machine]:
    return shop(rows=(dict[str, row], dict), log=(list[int], list))


def snapshot(applier: Applier) -> list[bytes]:
    return list(applier.write(applier.capture()))


@pytest.fixture
def old() -> Applier:
    applier = Applier(rows_of(Row))
    applier.machine.rows["a"] = Row("tea", 9)
    applier.machine.log += [2, 1, 2]
    return applier


def take_over(old: Applier, machine: type[Machine], *, accepts_loss: bool = False):
    return Takeover(Applier(machine), accepts_loss=accepts_loss).restore(snapshot(old))


def test_a_new_field_gets_its_default(old):
    taken = take_over(old, rows_of(WiderRow))
    assert (taken.state.machine.rows, taken.dropped) == ({"a": WiderRow("tea", 9)}, [])


@pytest.mark.parametrize(
    "machine, dropped",
    [(rows_of(NarrowerRow), "Shop.rows[...].count"), (shop(rows=(dict[str, Row], dict)), "Shop.log")],
)
def test_a_removal_passes_and_is_reported_with_the_old_values(old, machine, dropped):
    taken = take_over(old, machine)
    assert taken.dropped == [dropped]
    assert b"count" in taken.old_attributes


@pytest.mark.parametrize(
    "machine, problem",
    [
        (rows_of(CappedRow), r"Shop.rows\[...\].count would change from 9 to 5"),
        (shop(rows=(dict[str, Row], dict), log=(set[int], set)), "Shop.log"),
    ],
)
def test_a_changed_value_needs_approval(old, machine, problem):
    with pytest.raises(StateLost, match=problem):
        take_over(old, machine)
    assert take_over(old, machine, accepts_loss=True).dropped


def test_an_unreadable_attribute_is_named(old):
    with pytest.raises(SnapshotRefused, match="log"):
        take_over(old, shop(rows=(dict[str, Row], dict), log=(dict[str, int], dict)), accepts_loss=True)


@pytest.mark.parametrize("seed", range(10))
def test_restoring_only_changed_rows_equals_a_whole_restore(old, seed):
    random, new = Random(seed), rows_of(WiderRow)
    takeover, state = Takeover(Applier(new), accepts_loss=False), old.machine
    for _ in range(6):
        for _ in range(random.randrange(8)):
            key = random.choice("abcdef")
            if random.random() < 0.4:
                state.rows.pop(key, None)
                del state.log[: random.randrange(2)]
            else:
                state.rows[key] = Row(key, random.randrange(3))
                state.log.insert(random.randrange(len(state.log) + 1), random.randrange(3))
        taken, whole = takeover.restore(snapshot(old)).state.machine, take_over(old, new).state.machine
        assert (list(taken.rows.items()), taken.log) == (list(whole.rows.items()), whole.log)


def test_a_loss_in_a_row_that_changed_after_the_rehearsal_is_found(old):
    takeover = Takeover(Applier(rows_of(CappedRow)), accepts_loss=False)
    old.machine.rows["a"].count = 1
    takeover.restore(snapshot(old))
    old.machine.rows["b"] = Row("jam", 9)
    with pytest.raises(StateLost):
        takeover.restore(snapshot(old))
