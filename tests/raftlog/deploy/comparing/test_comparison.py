"""`check_upgrade` finds changes that give recorded commands another meaning, and accepts all others."""

from datetime import UTC, datetime
from pathlib import Path
from random import Random, SystemRandom

import msgspec
import pytest

from raftlog import CheckFailed, Context, Machine, check_upgrade, command, encode_call, query
from raftlog.deploy.checks.upgrade import UpgradeWarning
from statemachines.topics import Topics
from tests.raftlog.deploy.comparing.changed_classes import ALLOWED, REWRITES, Change, classes


@pytest.mark.medium
@pytest.mark.parametrize("name", REWRITES)
@pytest.mark.parametrize("drawn", [False, True])
def test_a_change_of_the_past_is_found_with_its_cause(
    name: str, drawn: bool, tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr("raftlog.deploy.checks.upgrade._SHRINK_SECONDS", 300.0)  # finish on a busy host too
    before, after, calls = classes(REWRITES[name], tmp_path)
    with pytest.raises(CheckFailed) as failed:
        check_upgrade(before.Shop, after.Shop, None if drawn else calls)
    message, _, fewest = str(failed.value).partition("the fewest calls that show it:")
    if drawn:
        assert 1 <= fewest.count("encode_call(") <= 4
    else:
        assert REWRITES[name].found in message


@pytest.mark.medium
def test_calls_recorded_before_a_parameter_was_added_have_its_default(tmp_path: Path) -> None:
    before, after, _ = classes(Change({"points: int = 1": "points: int = 2"}), tmp_path)
    with pytest.raises(CheckFailed, match=r"give.points has the default 2, which was 1"):
        check_upgrade(before.Shop, after.Shop)


@pytest.mark.slow
@pytest.mark.parametrize("name", ALLOWED)
@pytest.mark.parametrize("drawn", [False, True])
def test_other_changes_pass(name: str, drawn: bool, tmp_path: Path) -> None:
    before, after, calls = classes(ALLOWED[name], tmp_path)
    check_upgrade(before.Shop, after.Shop, None if drawn else calls)


OWN_GENERATOR = Random(0)


class OldDice(Machine):
    rolls: int = 0

    @command
    def roll(self, sides: int) -> int:
        self.rolls += 1
        return OWN_GENERATOR.getrandbits(60)

    @query
    def guess(self) -> int:
        return SystemRandom().getrandbits(60)


class Dice(OldDice):
    name = "Dice"


class Fair(Machine):
    rolls: int = 0

    @command
    def roll(self, sides: int) -> int:
        self.rolls += 1
        return sides

    @query
    def guess(self) -> int:
        return SystemRandom().getrandbits(60)


class Fairer(Fair):
    @command
    def reset(self) -> None:
        self.rolls = 0


@pytest.mark.medium
def test_a_machine_that_is_not_deterministic_is_called_so() -> None:
    with pytest.raises(CheckFailed, match="as it was before the change is not deterministic"):
        check_upgrade(OldDice, Dice, [encode_call(OldDice.roll, 6)])


@pytest.mark.medium
def test_queries_may_be_random_and_a_new_command_wants_a_version() -> None:
    with pytest.warns(UpgradeWarning, match=r"Fairer.reset is new, .* With `version = 2`"):
        check_upgrade(Fair, Fairer, [encode_call(Fair.roll, 6)])


class Strict(Machine):
    stock: dict[str, int]

    def __init__(self) -> None:
        self.stock = {}

    @command
    def take(self, item: str) -> int:
        self.stock[item] -= 1
        return self.stock[item]


class Lenient(Machine):
    stock: dict[str, int]

    def __init__(self) -> None:
        self.stock = {}

    @command
    def take(self, item: str) -> int:
        self.stock[item] = self.stock.get(item, 0) - 1
        return self.stock[item]


@pytest.mark.medium
def test_a_failure_that_is_mended_counts_only_if_it_was_recorded() -> None:
    check_upgrade(Strict, Lenient)
    with pytest.raises(CheckFailed, match=r"returned a fault \(KeyError: 'tea'\), and now returns -1"):
        check_upgrade(Strict, Lenient, [encode_call(Strict.take, "tea")])


class Feed(Topics):
    name = "Topics"

    @command
    def open(self, context: Context, customer: str) -> None:
        self.create(context, customer, 1, {})


class WiderFeed(Topics):
    name = "Topics"

    @command
    def open(self, context: Context, customer: str) -> None:
        self.create(context, customer, 2, {})


@pytest.mark.medium
def test_a_command_is_blamed_for_state_that_only_queries_show() -> None:
    with pytest.raises(
        CheckFailed, match=r"partitions returned 1, and now .* `@command\(revision=2\)` above open"
    ):
        check_upgrade(Feed, WiderFeed, [encode_call(Feed.open, "ann")])


def test_a_migration_that_fails_is_found(tmp_path: Path) -> None:
    change = ALLOWED["a migration"]
    edits = {each: text.replace("Decimal(cents)", "cents[0]") for each, text in change.edits.items()}
    before, after, calls = classes(change._replace(edits=edits), tmp_path)
    with pytest.raises(CheckFailed, match=r"the migration to version 2 .* TypeError"):
        check_upgrade(before.Shop, after.Shop, calls)


def test_a_timestamp_out_of_range_does_not_hide_a_difference() -> None:
    def diary(step: int) -> type[Machine]:
        class Diary(Machine):
            @command
            def note(self, at: datetime) -> int:
                return step

            @query
            def has(self, at: datetime) -> bool:
                return False

        return Diary

    old = diary(1)
    beyond_year_9999 = msgspec.msgpack.encode(
        ["note", msgspec.msgpack.Ext(-1, bytes(4) + (1 << 40).to_bytes(8))]
    )
    commands = [beyond_year_9999, encode_call(old.note, datetime(2020, 1, 1, tzinfo=UTC))]
    check_upgrade(old, diary(1), commands)
    with pytest.raises(CheckFailed, match="returned 1, and now returns 2"):
        check_upgrade(old, diary(2), commands)
