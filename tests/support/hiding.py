"""Hides a deliberate fault from `check_class`, so that a test reaches the detectors that run the code."""

from typing import TypeVar

T = TypeVar("T")


def unseen(value: T) -> T:
    """Return the value, by a way that `raftlog.machine.code.data_flow` does not follow."""
    return [value].pop()
