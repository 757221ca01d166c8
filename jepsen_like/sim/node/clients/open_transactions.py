"""`OpenTransaction`: the DB-API's own `ClientTransaction` in a simulated client."""

import sqlite3
from typing import Any, Literal

from jepsen_like.sim.node.blocking import run_blocking, wait_for
from jepsen_like.sim.node.clients.callers import Caller
from jepsen_like.sim.verdict import Violation
from raftlog import BlockingCalls, CallUnknown, Level
from statemachines.sql import Sql
from statemachines.sql.dbapi.transaction import ClientTransaction
from statemachines.sql.steps import Step, StepAnswer, Transaction

End = Literal["commit", "rollback", "abandon"]

_MODES: tuple[Literal["deferred", "immediate", "concurrent"], ...] = (
    "deferred",
    "deferred",
    "immediate",
    "concurrent",
)
_REPEATED = 0.1
"""The share of statements that are sent twice, as after a lost response."""


class _Calls(BlockingCalls):
    """A caller, for code that waits for each call."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller

    def options(
        self, *, deadline: float | None = None, level: Level | None = None, machine: int | None = None
    ) -> "_Calls":
        """Only the level counts."""
        return self if level is None else _Calls(self._caller.at(level))

    def call(self, method: Any, /, *args: Any, **kwargs: Any) -> Any:
        """See `Calls.call`."""
        if method is Sql.step and self._caller.random.random() < _REPEATED:
            wait_for(self._caller.call(method, *args, **kwargs))
        return wait_for(self._caller.call(method, *args, **kwargs))


class OpenTransaction:
    """One transaction of a client.

    What its methods raise means that it has not happened, except for a commit `in_doubt`.
    """

    def __init__(self, caller: Caller) -> None:
        random = caller.random
        self.in_doubt = False
        begun = Transaction(random.getrandbits(47) | 1, caller.nanos // 1_000, True, random.choice(_MODES))
        self._client = ClientTransaction(_Calls(caller), begun)

    async def run(self, step: Step) -> StepAnswer:
        """Run one more statement in it."""
        return await run_blocking(lambda: self._client.run(step))

    async def commit(self) -> None:
        """Commit the transaction. After an unknown outcome, try again as a careless program would."""
        try:
            await run_blocking(self._client.commit)
        except sqlite3.Error as error:
            self.in_doubt = isinstance(error.__cause__, CallUnknown)
            if not self.in_doubt:
                raise
            await run_blocking(self._client.commit)
            raise Violation("client", "a commit with an unknown outcome was sent again") from error

    async def roll_back(self) -> None:
        """Tell the nodes to forget it."""
        await run_blocking(self._client.leave)
