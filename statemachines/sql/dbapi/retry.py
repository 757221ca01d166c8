"""`run_transaction`, which retries a transaction after conflicts, with exponential backoff."""

import time
from collections.abc import Callable
from random import SystemRandom
from typing import Any

from statemachines.sql.dbapi.errors import Conflict

_INITIAL_BACKOFF = 0.005
_MAX_BACKOFF = 0.5
_RANDOM = SystemRandom()
"""Without a state that forked workers would share: equal pauses would make them conflict again."""


def run_transaction[T](begin: Callable[[], Any], work: Callable[[Any], T], *, attempts: int = 20) -> T:
    """Call `work(session)` inside `with begin() as session:`, and retry the whole block after a `Conflict`.

    `work` may run several times, so it should have no side effects outside the database.

    Example:
        run_transaction(lambda: connection, lambda db: db.execute("update ..."))  # a DB-API connection
        run_transaction(Session.begin, transfer)  # an SQLAlchemy sessionmaker
        run_transaction(engine.begin, transfer)

    Raises:
        Conflict: all `attempts` ended in a conflict. A library such as SQLAlchemy may have wrapped the error.
    """
    pause = _INITIAL_BACKOFF
    while True:
        attempts -= 1
        try:
            with begin() as session:
                return work(session)
        except Exception as error:
            if attempts <= 0 or not is_conflict(error):
                raise
        time.sleep(_RANDOM.uniform(0, pause))
        pause = min(2 * pause, _MAX_BACKOFF)


def is_conflict(error: BaseException | None) -> bool:
    """Return whether an error is a `Conflict`, or a library's wrapper around a `Conflict`."""
    while error is not None:
        if isinstance(error, Conflict) or isinstance(getattr(error, "orig", None), Conflict):
            return True
        error = error.__cause__
    return False
