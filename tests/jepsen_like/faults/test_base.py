"""The durations of fault values."""

import re
from datetime import timedelta
from inspect import getsource
from typing import get_args

import pytest

from jepsen_like import faults


def test_a_duration_is_stored_in_microseconds():
    in_micros = faults.Crash(at=3_000_000, nodes=("n1",), down=250_000)
    assert faults.Crash(at=timedelta(seconds=3), nodes=("n1",), down="250ms") == in_micros
    assert faults.WallJump(at=0, node="n1", by="-1h").by == -3_600_000_000
    with pytest.raises(ValueError, match="not a duration"):
        faults.Pause(at="3", nodes=("n1",), span=1)


@pytest.mark.parametrize("kind", get_args(faults.AnyFault))
def test_each_field_that_is_declared_as_a_duration_is_converted(kind):
    names = re.findall(r"^    (\w+): (?:Span|Micros)\b", getsource(kind), re.MULTILINE)
    fault = kind(
        **dict.fromkeys(kind.__struct_fields__) | dict.fromkeys(["at", *names], timedelta(seconds=1))
    )
    assert {getattr(fault, name) for name in ["at", *names]} == {1_000_000}
