"""The arguments of `raftlog at ... call`."""

import pytest

from raftlog.machine.as_json.json_form import BadJson
from raftlog.recovery.commands.past_queries import _read_arguments
from statemachines.counter import Counter
from statemachines.kv import KeyValue


@pytest.mark.parametrize(
    "method, text, arguments",
    [
        (Counter.add, b"[3]", (3,)),
        (Counter.add, b'{"amount": 3}', (3,)),
        (Counter.read, b"", ()),
        (KeyValue.scan, b'["a"]', ("a", None, 1_000)),
        (KeyValue.put, b'["dg==", {"base64": "dg=="}]', ("dg==", b"v")),
        (KeyValue.put, b'["k", "some text"]', ("k", b"some text")),
    ],
)
def test_arguments_are_a_json_array_or_object(method, text, arguments):
    assert _read_arguments(method, text) == arguments


@pytest.mark.parametrize(
    "method, text, problem",
    [
        (Counter.add, b"[]", "amount: missing"),
        (Counter.add, b"[1, 2]", "a JSON array, such as"),
        (KeyValue.put, b'["k", "dg=="]', "value: a string for bytes may be text or base64"),
    ],
)
def test_arguments_that_are_invalid_or_ambiguous_are_rejected(method, text, problem):
    with pytest.raises(BadJson, match=problem):
        _read_arguments(method, text)
