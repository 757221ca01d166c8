"""A line counts as guarded exactly if Python would hand its TypeError to a handler."""

import sys
from contextlib import suppress

import pytest

from raftlog.past.error_handlers import ErrorHandlers

MODULE = """
import builtins, decimal
from contextlib import contextmanager, suppress
WIDE, NARROW = (KeyError, TypeError), (KeyError, ValueError)
@contextmanager
def rejecting():
    try: yield
    except Exception: pass
@contextmanager
def cleaning():
    try: yield
    finally: pass
def run(work, local=KeyError, manager=suppress(TypeError)):
    """
CAUGHT = ["", "Exception", "BaseException", "*TypeError", "WIDE", "NARROW", "local", "tuple(WIDE)"]
CAUGHT += ["builtins.TypeError", "builtins.KeyError", "(OSError, *NARROW)"]
MANAGERS = [
    "suppress(Exception)",
    "suppress(*NARROW)",
    "rejecting()",
    "cleaning()",
    "manager",
    "decimal.localcontext()",
]


@pytest.mark.parametrize(
    "body, has_source",
    [
        *((f"try: work()\n    except {each}: pass", True) for each in CAUGHT),
        *((f"with {each}: work()", True) for each in MANAGERS),
        *((f"try: work()\n    except {each}: pass", False) for each in ("Exception", "KeyError")),
    ],
)
def test_the_prediction_agrees_with_python(body, has_source):
    handlers, predicted, is_caught = ErrorHandlers({"app": MODULE + body} if has_source else {}), [], False

    def work():
        predicted.append(handlers.may_catch(sys._getframe(1)))
        raise TypeError

    exec(MODULE + body, names := {"__name__": "app"})  # noqa: S102
    with suppress(TypeError):
        names["run"](work)
        is_caught = True
    assert predicted == [is_caught]
