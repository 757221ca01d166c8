"""Redirecting a built-in function, also for code that already refers to it."""

import copy
import inspect
import subprocess
import sys

from raftlog.util.redirect import redirect_members

_PROGRAM = """
import builtins, pickle
from math import copysign, isclose
from raftlog.util.redirect import is_redirected, redirect

def close(a, b):
    return isclose(a, b, rel_tol=0.5), copysign(a, b)

for _ in range(1000):  # the interpreter specializes these calls
    assert close(2, 3) == (True, 2)
documentation = isclose.__doc__
builtins.id = lambda value: 0
for function in (isclose, copysign):
    assert not is_redirected(function)
    redirect(function, lambda original: lambda *args, **options: [original(*args, **options)])
    assert is_redirected(function)
for _ in range(1000):
    assert close(2, 3) == ([True], [2])
assert (isclose.__name__, isclose.__doc__) == ("isclose", documentation)
assert pickle.loads(pickle.dumps(isclose)) is isclose
"""


def test_earlier_references_and_specialized_calls_follow_a_redirection():
    subprocess.run([sys.executable, "-c", _PROGRAM], check=True)


_FAILING_PATCHER = """
from contextlib import suppress
from math import copysign
from raftlog.util.redirect import redirect, with_originals

def patch():
    assert copysign(2, 3) == 2
    raise LookupError

redirect(copysign, lambda original: lambda *args: [original(*args)])
with suppress(LookupError):
    with_originals(patch)()
assert copysign(2, 3) == [2]
"""


def test_redirections_resume_after_a_failure_in_with_originals():
    subprocess.run([sys.executable, "-c", _FAILING_PATCHER], check=True)


def test_the_members_of_instances_are_fetched_through_a_redirection_and_stay_ordinary():
    class Base:
        pass

    class Derived(Base):
        pass

    class Slotted:
        __slots__ = ()

    fetched, item = [], Derived()
    item.count = 1
    assert vars(item) == {"count": 1}
    for cls in (Base, Derived, Slotted):
        redirect_members(cls, lambda original: lambda target: fetched.append(target) or original(target))
    assert (item.count, fetched) == (1, [])
    vars(item)["count"] += 1
    assert (item.__dict__, fetched) == ({"count": 2}, [item, item])
    item.__dict__ = {"other": 3}
    assert inspect.getattr_static(item, "other") == copy.copy(item).other == 3
    assert not hasattr(Slotted(), "__dict__")
