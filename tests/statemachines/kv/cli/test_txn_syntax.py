"""The words of `raftlog kv txn` arrive as they were typed."""

import pytest

from statemachines.kv import IfValue, Put
from statemachines.kv.cli.txn_syntax import parse_condition, parse_operation


@pytest.mark.parametrize(
    "typed, stored",
    [
        ('{"a":"b"}', b'{"a":"b"}'),
        (r"C:\dir\x", rb"C:\dir\x"),
        ("it's", b"it's"),
        (r'"a\nb \"c\""', b'a\nb "c"'),
        (r"""'{"a": "\n"}'""", rb'{"a": "\n"}'),
        ('""', b""),
        ("''", b""),
    ],
)
def test_a_value_is_stored_as_typed(typed, stored):
    assert parse_operation(f"put k {typed}") == Put("k", stored)
    assert parse_condition(f'value("k") = {typed}') == IfValue("k", "==", stored)


@pytest.mark.parametrize(
    "typed, message",
    [('"a', "unclosed"), ("'a'b", "closing quote"), (r'"C:\dir"', "escape"), ('{"a": "b"}', "closing quote")],
)
def test_an_ambiguous_value_is_rejected(typed, message):
    with pytest.raises(ValueError, match=message):
        parse_operation(f"put k {typed}")
