"""`SqlFunction`: a Python function that an `SqlMachine` class adds to the SQL of every node."""

import sqlite3
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Any

from raftlog.machine.applying.faults import CallInterrupted
from raftlog.machine.local_failure import LocalFailure

_ANY_ARGUMENTS = -1
_AGGREGATE_METHODS = ("__init__", "step", "inverse", "value", "finalize")


@dataclass(frozen=True)
class SqlFunction:
    """An entry of `SqlMachine.sql_functions`.

    The result must depend only on the arguments, or the replicas diverge. The step limit does not count the
    function's work. An exception fails the statement, as in `sqlite3`.

    Never change or remove an entry, because nodes replay old commands with it. To replace a function, add an entry
    with the same name and a higher `since`, and `reindex` the indexes that call it.

    Example:
        class MySql(Sql):
            name = "Sql"  # as in the existing snapshots
            sql_functions = [SqlFunction("title", str.title, since=2)]
    """

    name: str
    """The name in SQL, which no built-in function may have."""
    function: Callable[..., Any]
    """A function, or a class as for `create_aggregate` or `create_window_function` of `sqlite3`."""
    _: KW_ONLY
    since: int
    """The first version of the class with this function. On an existing cluster, use the current version plus one.

    All nodes then enable the function at the same log position. A class without migrations has the highest `since`
    as its version. A class with migrations needs at least `since` of them.
    """


class UserFunctions:
    """The `SqlFunction`s that are registered on one connection."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection
        self._installed: Sequence[SqlFunction] = ()
        self.node_failure: BaseException | None = None
        """A failure of this node during a call, which `sqlite3` has turned into an error of the statement."""

    def install(self, functions: Sequence[SqlFunction]) -> bool:
        """Register exactly these functions, and return whether that changed anything. The last of a name wins."""
        if functions == self._installed:
            return False
        connection = self._connection
        for entry in self._installed:
            connection.create_window_function(entry.name, _ANY_ARGUMENTS, None)  # it removes any kind
        for entry in functions:
            name, function = entry.name, entry.function
            if not (isinstance(function, type) and hasattr(function, "step")):
                connection.create_function(name, _ANY_ARGUMENTS, self._guard(function), deterministic=True)
            elif hasattr(function, "inverse"):
                connection.create_window_function(name, _ANY_ARGUMENTS, self._guard_class(function))
            else:
                connection.create_aggregate(name, _ANY_ARGUMENTS, self._guard_class(function))
        self._installed = functions
        return True

    def _guard(self, function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any) -> Any:
            try:
                return function(*arguments)
            except (CallInterrupted, LocalFailure) as error:
                self.node_failure = error
                raise

        return call

    def _guard_class(self, aggregate: type) -> Any:
        methods = {name: getattr(aggregate, name, None) for name in _AGGREGATE_METHODS}
        guarded = {name: self._guard(method) for name, method in methods.items() if callable(method)}
        return type(aggregate.__name__, (aggregate,), guarded)
