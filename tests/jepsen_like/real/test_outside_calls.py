"""Calls from a node's stub to the replacement in the test's process."""

import sys
from datetime import date
from io import StringIO
from unittest.mock import Mock

import pytest

from jepsen_like.real.outside_calls import _OutsideFunction, serve_outside_calls


def charge(day: date, items: set[str], note=None, *, key: str = "") -> date: ...
def upload(file: StringIO) -> None: ...


def test_arguments_results_and_exceptions_keep_their_types(monkeypatch):
    class Declined(PermissionError):
        pass

    name, day = f"{__name__}.charge", date(2030, 1, 2)
    stub = _OutsideFunction(name)
    with serve_outside_calls([name]) as path:
        with pytest.raises(RuntimeError, match="has not replaced"):
            stub.call(path, day, set())
        monkeypatch.setattr(
            sys.modules[__name__], "charge", fake := Mock(side_effect=[day, Declined("no money")])
        )
        assert stub.call(path, day, {"tea"}, key="k", note=[b"x"]) == day
        fake.assert_called_once_with(day, {"tea"}, key="k", note=[b"x"])
        with pytest.raises(PermissionError, match="no money"):
            stub.call(path, day, set())


@pytest.fixture
def fake_charge(monkeypatch):
    monkeypatch.setattr(sys.modules[__name__], "charge", Mock(return_value=date(2030, 1, 3)))


STUB = _OutsideFunction(f"{__name__}.charge")


@pytest.mark.raft_cluster(outside=[STUB.name])
def test_a_fixture_may_replace_a_function_before_the_cluster_starts(fake_charge):
    with serve_outside_calls([STUB.name]) as path:
        assert STUB.call(path, date(2030, 1, 2), set()) == date(2030, 1, 3)


@pytest.mark.parametrize(
    "names, words",
    [
        ("a.b", "takes a list"),
        ([f"{__name__}.missing"], "not a function"),
        ([f"{__name__}.upload"], "'file' of"),
    ],
)
def test_an_unusable_function_is_rejected(names, words):
    with pytest.raises(ValueError, match=words), serve_outside_calls(names):
        pass
