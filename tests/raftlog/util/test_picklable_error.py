"""Exceptions of the three packages keep their type and fields when they are pickled or copied."""

import copy
import importlib
import pickle  # noqa: TID251 - what worker pools do
import pkgutil
from collections.abc import Iterator

import pytest

import jepsen_like
import raftlog
import statemachines
from raftlog import CallFailed, MachineError
from raftlog.extend import OutOfOrder
from raftlog.machine.result import Refusal

INSIDE = {"AbortStream", "AnswerBeside", "AnswerLater", "FailpointCrash", "RestartWanted"}
"""Never leave the process that raises them."""


def exceptions() -> Iterator[type[BaseException]]:
    for package in (raftlog, statemachines, jepsen_like):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            if module.name.endswith("__main__"):
                continue
            for name, found in vars(importlib.import_module(module.name)).items():
                ours = isinstance(found, type) and issubclass(found, BaseException)
                if ours and found.__module__ == module.name and name[0] != "_" and name not in INSIDE:
                    yield found


def same(error: BaseException) -> None:
    sent = pickle.loads(pickle.dumps(error))  # noqa: S301 - our own
    for again in (sent, copy.copy(error), copy.deepcopy(error)):
        assert (type(again), str(again), again.args) == (type(error), str(error), error.args)
        assert vars(again) | vars(error) == vars(again)


def test_no_exception_needs_its_init_to_be_rebuilt() -> None:
    found = list(exceptions())
    assert len(found) > 100
    lost = []
    for kind in found:
        error = kind.__new__(kind, "a sentence that no `__init__` here would make")
        names = getattr(kind, "_fields", ())
        vars(error).update(dict.fromkeys(names, 7) or {"a field": 7})
        try:
            same(error)
        except TypeError, AttributeError, AssertionError:
            lost.append(f"{kind.__module__}.{kind.__name__}")
    assert not lost, "\n".join(lost)


def test_a_call_error_can_be_made_of_its_text() -> None:
    error = CallFailed("Shop.sell", Refusal("busy: ask again"))
    again = CallFailed(*error.args)
    assert (str(again), vars(again)) == (str(error), vars(error))


class Overdrawn(MachineError):
    balance: int
    currency: str = "EUR"


class Polite(CallFailed):
    def __init__(self, *, name: str) -> None:
        super().__init__("Shop.sell", Refusal(f"{name} asks for patience", retry_after=5))
        self.name = name


@pytest.mark.parametrize(
    "error",
    [Overdrawn(3), Overdrawn(balance=3, currency="USD"), Polite(name="ann"), OutOfOrder("Shop.sell", 4)],
    ids=repr,
)
def test_errors_of_users_and_clients_keep_their_fields(error: Exception) -> None:
    error.add_note("in a worker")
    same(error)


def test_call_errors_unpickle_from_the_module_that_the_previous_release_names() -> None:
    error = CallFailed("Counter.add")
    sent = pickle.dumps(error, protocol=0)
    assert b"raftlog.machine.call_errors\n" in sent  # the previous release has this module too
    older = sent.replace(b"raftlog.machine.call_errors\n", b"raftlog.machine.calls\n")
    received = pickle.loads(older)  # noqa: S301 - our own
    assert (type(received), str(received)) == (CallFailed, str(error))
