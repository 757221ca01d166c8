"""A user's `timedelta` parameter takes text, and no bare number, in Python as in JSON."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import pytest

from raftlog import Context, encode_call
from statemachines.kv import KeyValue, Put
from statemachines.kv.values import Ttl
from tests.raftlog.machine.values.conversions import from_json, from_python
from tests.raftlog.machine.values.support import machine_for


@pytest.mark.parametrize("text", ["10min", "PT10M", "0:10:00"])
def test_a_text_is_a_timedelta_in_every_entrance(text):
    annotation, expected = list[timedelta | None], [timedelta(minutes=10), None]
    assert from_python(annotation, [text, None]) == from_json(annotation, [text, None]) == expected
    assert machine_for(annotation)().add([text, None]) == expected
    assert from_python(timedelta | str, text) == text


def test_a_bare_number_is_rejected():
    kind = machine_for(timedelta)
    with pytest.raises(TypeError, match="needs a unit"):
        encode_call(kind.add, 90)
    with pytest.raises(TypeError, match="needs a unit"):
        kind().add(90)


def test_a_context_takes_its_time_as_a_datetime():
    moment = datetime(2030, 1, 31, tzinfo=UTC)
    assert Context(log_time=moment).now == moment


@pytest.mark.parametrize("method, name", [(KeyValue.put_many, "puts"), (KeyValue.txn, "then")])
def test_a_raw_list_in_place_of_an_object_needs_units_too(method, name):
    with pytest.raises(TypeError, match="needs a unit"):
        encode_call(method, **{name: [["put", "k", b"v", 60]]})
    raw = encode_call(method, **{name: [["put", "k", b"v", "60s", None, False]]})
    assert raw == encode_call(method, **{name: [Put("k", b"v", "60s")]})


@dataclass
class Hold:
    ttl: Ttl


@pytest.mark.parametrize("annotation", [Hold, Hold | str])
def test_a_raw_dict_in_place_of_an_object_needs_units_too(annotation):
    add = machine_for(annotation).add
    with pytest.raises(TypeError, match="needs a unit"):
        encode_call(add, {"ttl": 60})
    assert encode_call(add, {"ttl": "60s"}) == encode_call(add, Hold("60s"))
