"""Compares the result of a call before a split with its results in the children."""

import math
from collections.abc import Iterable, Sequence
from typing import Any

from raftlog.machine.applying.applier import Applier
from raftlog.machine.method import Call
from raftlog.machine.result import Kind, Result
from raftlog.machine.routing.sharding import merge_results
from raftlog.machine.state_machine import AnswerBeside, AnswerLater
from raftlog.machine.values.object_fields import field_names
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.util.text import describe_error


def changed_values(
    call: Call, body: bytes, before: Result, after: Sequence[Result], *, is_merged: bool
) -> tuple[object, object] | None:
    """Return what the caller gets before and after a split, or None if the two are equivalent."""
    if is_merged:
        old, new = _merged(call, body, [before]), _merged(call, body, after)
        # The order of the shards may break a tie.
        orders = ([*after[at:], *after[:at]] for at, each in enumerate(after) if each == before)
        if isinstance(old, _Failure) or any(
            is_equivalent(old, _merged(call, body, order)) for order in orders
        ):
            return None
    elif after[0] == before:
        return None
    else:
        old, new = _value_of(call, before), _value_of(call, after[0])
    return None if is_equivalent(old, new) else (old, new)


def ask(applier: Applier, body: bytes) -> Result:
    """Run a query on a disposable state, without waiting for anything."""
    try:
        return applier.query(body)
    except AnswerBeside as slow:
        return slow.work()
    except AnswerLater:
        return Result(Kind.FAILED, b"")


class _Failure(str):
    """Describes a query that returned no value."""

    __slots__ = ()
    __repr__ = str.__str__


def _value_of(call: Call, result: Result) -> object:
    try:
        if result.kind is Kind.OK:
            return call.decode_result(result.body)
        return _Failure(repr(call.decode_error(result.body)) if result.kind is Kind.ERROR else "an exception")
    except ValueError as error:
        return _Failure(describe_error(error))


def _merged(call: Call, body: bytes, results: Sequence[Result]) -> object:
    try:
        return _value_of(call, merge_results(call, body, results))
    except USER_ERRORS as error:
        return _Failure(describe_error(error))


def is_equivalent(before: Any, after: Any, *, any_selection: bool = False) -> bool:
    """Compare results except for order and rounding. With `any_selection`, as many other items are accepted too."""

    def all_equivalent(pairs: Iterable[tuple[object, object]]) -> bool:
        return all(is_equivalent(*pair, any_selection=any_selection) for pair in pairs)

    if before == after or type(before) is not type(after):
        return bool(before == after)
    if isinstance(before, float):
        return math.isclose(before, after, abs_tol=1e-9) or (math.isnan(before) and math.isnan(after))
    if names := field_names(type(before)):
        return all_equivalent((getattr(before, name), getattr(after, name)) for name in names)
    if not isinstance(before, dict | list | tuple | set | frozenset) or len(before) != len(after):
        return False
    if isinstance(before, dict):
        if before.keys() != after.keys():
            return any_selection
        return all_equivalent((value, after[key]) for key, value in before.items())
    # A tuple is usually a record, such as a count and a sum.
    return (
        (any_selection and not isinstance(before, tuple))
        or all_equivalent(zip(before, after, strict=True))
        or all_equivalent(zip(sorted(before, key=repr), sorted(after, key=repr), strict=True))
    )
