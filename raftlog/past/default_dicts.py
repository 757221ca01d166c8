"""Removes the keys that a query adds by reading a `defaultdict`. They would exist on one replica only."""

from collections import defaultdict
from collections.abc import Sequence
from typing import Any, Self, TypeAlias

from raftlog.machine.state_machine import StateMachine

Sizes: TypeAlias = Sequence[tuple[defaultdict[Any, Any], int]]


class DefaultDicts:
    """The attributes of a state machine that are a `defaultdict`. Nested containers are not searched."""

    def __init__(self, machine: StateMachine, names: Sequence[str]) -> None:
        self._machine = machine
        self._names = names

    @classmethod
    def of(cls, machine: StateMachine) -> Self | None:
        """Find the attributes in a new or restored state. Return None if it has none.

        The wrappers of `check_machine` have none, so that check still reports the query.
        """
        saved = () if machine._state is None else machine._state.live_names
        names = [name for name in saved if isinstance(getattr(machine, name, None), defaultdict)]
        return cls(machine, names) if names else None

    def sizes(self) -> Sizes:
        """Return each `defaultdict` with its present number of keys."""
        values = (getattr(self._machine, name, None) for name in self._names)
        return [(value, len(value)) for value in values if isinstance(value, defaultdict)]


def remove_added_keys(sizes: Sizes) -> None:
    """Shrink each dict to its earlier size. A dict keeps its newest keys last."""
    for value, size in sizes:
        while len(value) > size:
            value.popitem()
