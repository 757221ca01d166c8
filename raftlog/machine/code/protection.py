"""Finds the code of a user's class that cannot be fingerprinted, so that a change to that code would go unnoticed."""

import inspect
from contextlib import suppress
from functools import cache

from raftlog.machine.code.sources import is_foreign, sources_of
from raftlog.machine.method import Method


@cache
def why_unidentified(machine: type) -> str:
    """Return why a change of a class would go unnoticed, or "" if its `Code` covers the class."""
    sources = sources_of(machine)
    if sources.is_ready_made:
        return ""
    known = {source.name for source in sources.modules}
    for base in machine.__mro__:
        if base is not machine and is_foreign(base.__module__):
            continue
        if base.__module__ not in known:
            return f"the code of {base.__qualname__} cannot be read from its module {base.__module__}"
        for name, value in vars(base).items():
            if isinstance(value, Method):
                with suppress(AttributeError, ValueError):
                    if inspect.unwrap(value.function).__code__.co_filename.startswith("<"):
                        return f"{base.__qualname__}.{name} was compiled at run time"
    return ""
