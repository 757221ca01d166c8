"""The checks find the same mistakes in tables as in a dict, and no others."""

import inspect
import re

import pytest

from raftlog import CheckFailed, Machine, Table, check_machine, command, encode_call
from raftlog.checks.formatting import state_difference
from raftlog.checks.generate.logs import generate_log
from raftlog.checks.generate.values import KnownValues
from raftlog.checks.replay import state_chunks
from tests.raftlog.checks import table_twins as twins
from tests.raftlog.machine.atomic.conftest import _small_buffers  # noqa: F401

TWINS = [twins.Plain, twins.Tabled]
SHOPS = [twins.Shop, twins.TabledShop]


def finding(machine, method, hash_seeds=(), **options):
    calls = [encode_call(getattr(machine, method), "item-7")]
    with pytest.raises(CheckFailed) as failure:
        check_machine(machine, calls, hash_seeds=hash_seeds, **options)
    return str(failure.value)


def names_line(text, method, offset):
    line = inspect.getsourcelines(getattr(twins.Plain, method).function)[1] + 1 + offset
    return re.search(rf"table_twins.py(:|, line ){line}\b", text.partition("\n")[0])


@pytest.mark.parametrize("machine", TWINS)
@pytest.mark.parametrize(
    "method, line, words",
    [
        ("host", 1, "uses os.getpid"),
        ("outside", 2, "SEEN"),
        ("wrong_value", 1, "cannot be (saved|restored)"),
        ("wrong_key", 1, "cannot be (saved|restored)"),
        ("misspelt", 1, "cuont"),
        ("unannotated", 1, "last is set but not annotated"),
        ("wrong_result", 2, "does not match its annotation"),
        ("missing", 1, "raised KeyError"),
    ],
)
def test_a_mistake_is_found_with_its_line(machine, method, line, words):
    text = finding(machine, method, faults=method != "missing")
    assert re.search(words, text)
    assert names_line(text, method, line), text


@pytest.mark.parametrize("machine", TWINS)
def test_a_broken_invariant_is_traced_to_its_row(machine):
    text = finding(machine, "negative", invariant=twins.none_negative)
    assert "items['item-7'].count = -1, was 0" in text
    assert "self.tags" not in text


def test_findings_name_the_table_and_the_key():
    assert "items['item-7'] is Item(count=" in finding(twins.Tabled, "outside")
    assert re.search(r"Tabled.items\[.*the key is 'item-7'", finding(twins.Tabled, "wrong_value"))
    assert re.search(r"Tabled.items.*\b6\b", finding(twins.Tabled, "wrong_key"))
    full, lacking = twins.Tabled(), twins.Tabled()
    del lacking.items["item-3"]
    text = state_difference(full, state_chunks(lacking), state_chunks(full))
    assert text == ": items['item-3'] is missing here and Item(count=0, tags=[]) there"


@pytest.mark.medium
@pytest.mark.parametrize("machine, place", [(twins.Plain, "items"), (twins.Tabled, "items['item-7']")])
def test_hash_order_is_found(machine, place):
    text = finding(machine, "hash_order", hash_seeds=(1, 2))
    assert f"another hash seed: {place} is" in text
    assert names_line(text, "hash_order", 1)


@pytest.mark.medium
@pytest.mark.parametrize("machine", [twins.PlainLimit, twins.TabledLimit])
def test_a_default_from_the_environment_is_found(machine):
    with pytest.raises(CheckFailed, match=r"Limit\.limit"):
        check_machine(machine, [encode_call(machine.read)], hash_seeds=(1,))


@pytest.mark.parametrize("machine", TWINS)
def test_a_command_may_raise_after_a_change(machine):
    check_machine(machine, [encode_call(machine.raises_late, "item-7")], hash_seeds=())


def test_an_object_in_two_places_is_found_with_its_line():
    text = finding(twins.Plain, "shared", faults=True)
    assert "both in Plain.items['item-0'] and in Plain.items['item-7']" in text
    assert names_line(text, "shared", 1), text


@pytest.mark.parametrize("shop", SHOPS)
def test_aliases_limits_and_discarded_changes_are_no_findings(shop):
    keys = [*["item-1"] * 4, "item-19", "unknown", "long" * 2000]
    check_machine(
        shop,
        [encode_call(shop.sell, key) for key in keys],
        queries=[encode_call(shop.count, "new")],
        invariant=twins.is_balanced,
        hash_seeds=(),
    )


@pytest.mark.parametrize("shop", SHOPS)
def test_generated_calls_find_existing_keys(shop):
    reached = generate_log(shop, "a").reached
    assert reached.answered["sell"] > 5
    assert reached.warnings(shop) == []


def test_generated_calls_know_the_parts_of_keys_and_only_the_users_constants():
    class Seats(Machine):
        taken: Table[tuple[str, int], bool]

        def __init__(self):
            self.taken["hall", 417] = False

        @command
        def take(self, room: str, seat: int) -> None:
            self.taken[room, seat] = True

        def session_ended(self, session, context):
            self.taken.pop(("lobby", session), None)

    known = KnownValues(Seats)
    assert known.keys == {str: ["hall"], int: [417]}
    assert known.constants[str] == ["hall", "lobby"]
