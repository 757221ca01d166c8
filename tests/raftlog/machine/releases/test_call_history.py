"""Switches remember what they have removed from calls."""

from dataclasses import make_dataclass
from typing import NamedTuple

import msgspec

from raftlog import Machine, command, encode_call
from raftlog.core.deployment import Deployment
from raftlog.machine.releases.call_history import call_history, removed_paths, replaced_paths
from raftlog.machine.releases.command_catalog import encode_catalog
from raftlog.machine.releases.remembered_results import RememberedResults
from raftlog.machine.result import Kind, Result
from tests.raftlog.machine.releases.deployments import deployment_after
from tests.support.codes import code_named


def till_with(fields: str) -> type[Machine]:
    payment = make_dataclass("Payment", [(name, int, 0) for name in fields])

    class Till(Machine):
        @command
        def pay(self, payments: list[payment]) -> None: ...

    return Till


def removed_after(*codes: str, catalog: bytes = b"") -> str:
    """Deploy codes whose names list their fields, before an optional dash, and return the removed fields."""
    deployment = None
    for name in codes:
        code = code_named(name)
        names = call_history(till_with(name.partition("-")[0]), code, deployment, catalog)
        deployment = Deployment(code, 1, 0, names=names)
    return "".join(sorted(path.removeprefix("pay/1.") for path in removed_paths(deployment)))


def test_a_field_stays_removed_until_a_code_has_it_again() -> None:
    assert removed_after("abc", "ab", "a", "ad") == "bc"
    assert removed_after("abc", "a", "ac") == "b"
    assert removed_after("ab", *(f"a-{number}" for number in range(110))) == "b"


def test_going_back_removes_no_field() -> None:
    assert removed_after("a", "ab", "a") == ""
    assert removed_after("a", "ab", "a-2") == "b"
    assert removed_after("ac", "a", "ab", "abd", "a") == "c"


def test_the_catalog_stands_in_for_a_code_without_a_history() -> None:
    assert removed_after("a", catalog=encode_catalog(till_with("ab"))) == "b"


def test_a_field_that_may_have_been_renamed_does_not_count_as_removed() -> None:
    assert removed_after("ab", "ac") == ""
    assert removed_after("ab", "a", "ab-2", "ac") == ""
    assert removed_after("ac", catalog=encode_catalog(till_with("ab"))) == ""


def till_returning(receipt: type) -> type[Machine]:
    class Till(Machine):
        @command
        def pay(self) -> receipt: ...

    return Till


def test_a_result_whose_fields_have_moved_counts_as_replaced() -> None:
    class Receipt(NamedTuple):
        net: int
        tax: int

    class Swapped(NamedTuple):
        tax: int
        net: int

    deployment = deployment_after(till_returning(Receipt), till_returning(Swapped))
    assert replaced_paths(deployment) == {"pay/result"}


def till_with_receipt(*fields: str) -> type[Machine]:
    return till_returning(make_dataclass("Receipt", [(name, int) for name in fields]))


def is_misread(receipt: dict[str, int], *machines: type[Machine]) -> bool:
    """Return whether the last of the deployed classes would misread a remembered result."""
    last, result = machines[-1], Result(Kind.OK, msgspec.msgpack.encode(receipt))
    return RememberedResults(deployment_after(*machines)).would_misread(last(), encode_call(last.pay), result)


def test_a_remembered_result_may_have_a_further_field_but_not_lack_a_required_field() -> None:
    short, long = till_with_receipt("net"), till_with_receipt("net", "tax")
    assert is_misread({"net": 5}, short, long)
    assert not is_misread({"net": 5, "tax": 1}, long, short)


def test_the_outline_of_the_oldest_result_outlasts_the_limit_of_eras() -> None:
    oldest, short, long = (till_with_receipt(*fields) for fields in (["sum"], ["net"], ["net", "tax"]))
    assert is_misread({"sum": 5}, oldest, *[long, short] * 55)
