"""Determines whether a command that raised an undeclared exception was rolled back, and words the caller's result.

The result stays a FAULT, which no client retries. Only the end of its reason marks the rollback.
"""

from typing import Final

from raftlog.machine.result import Kind, refusal

NOTHING_CHANGED: Final = "; it has changed nothing"
UNEXPLAINED_FAULT: Final = "the machine broke while running it; the nodes' logs say how"
ROLLED_BACK: Final = refusal(Kind.FAULT, UNEXPLAINED_FAULT + NOTHING_CHANGED)
"""Sessions and idempotency keys store this result, so its text must never change."""
_MARK: Final = "_raftlog_rolled_back"


def rolls_back(machine: type) -> bool:
    """Return whether a failed command leaves a class's whole state as it was: unless the class saves some itself."""
    plan = getattr(machine, "_raftlog_plan", None)
    return bool(getattr(machine, "_raftlog_rolls_back", False) or (plan is not None and plan.is_complete))


def mark_rolled_back(error: BaseException) -> None:
    """Record that an exception has ended a command's transaction. An override of `apply` may raise after the commit."""
    vars(error)[_MARK] = True


def copy_rollback_mark(error: BaseException, replacement: BaseException) -> None:
    """Mark an exception that is raised in place of `error`, if `error` has ended a transaction."""
    if _MARK in vars(error):
        mark_rolled_back(replacement)


def is_rolled_back(machine: type, error: BaseException) -> bool:
    """Return whether the command whose `apply` has raised `error` has certainly changed nothing."""
    return rolls_back(machine) and _MARK in vars(error)
