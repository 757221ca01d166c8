"""Which calls a fault can never match."""

import pytest

from jepsen_like.injection.call_names import CallNames
from statemachines.kv import KeyValue
from tests.jepsen_like.injection.machines import Tally


@pytest.mark.parametrize("call", ["incremnt", "Incremetn", "inccrement"])
def test_a_slip_is_impossible_at_once(call):
    assert CallNames([KeyValue]).why_impossible(call).endswith("of KeyValue (did you mean 'increment'?)")


@pytest.mark.parametrize("call", ["increments", "decrement", "increment_by", "total_at_migration"])
def test_a_name_that_a_deployment_may_add_is_only_unknown(call):
    names = CallNames([KeyValue, Tally])
    assert not names.why_impossible(call)
    assert "no method of KeyValue or Tally" in names.why_unknown(call)


def test_a_method_of_another_class_is_no_slip():
    assert not CallNames([Tally], requests=["seet"]).why_impossible("set")
    assert CallNames([Tally], requests=["sseet"]).why_impossible("seset")


@pytest.mark.parametrize("call", ["", "INCREMENT", "get", "commit", "POST", "PUT /kv/a", "/kv/a b", "EndTxn"])
def test_known_calls(call):
    names = CallNames([KeyValue], has_http=True, requests=["EndTxn"])
    assert names.why_impossible(call) == names.why_unknown(call) == ""


def test_routes():
    assert "http=True" in CallNames([KeyValue]).why_impossible("PUT /kv/a")
    assert "did you mean 'PUT'" in CallNames([KeyValue], has_http=True).why_impossible("PTU /kv/a")
