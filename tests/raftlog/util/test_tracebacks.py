"""An exception is described by the user's line."""

import json

import pytest

from raftlog import parse_size
from raftlog.util.tracebacks import describe_with_line, traceback_lines


@pytest.mark.parametrize("function", [json.loads, parse_size, int])
def test_the_line_is_that_of_the_caller_of_a_library(function) -> None:
    with pytest.raises(ValueError, match=r".") as raised:
        function("nonsense")
    assert describe_with_line(raised.value).endswith(f"(util/test_tracebacks.py line {raised.tb.tb_lineno})")


def test_a_traceback_is_bounded_and_cannot_control_the_terminal() -> None:
    with pytest.raises(ValueError, match="line") as raised:
        raise ValueError("\x1b[2Jline\n" * 1000)
    lines = traceback_lines(raised.value)
    assert len(lines) == 201
    assert "\x1b" not in "".join(lines)
