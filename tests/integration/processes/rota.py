"""A state machine whose results depend on the order of a set."""

import os

from raftlog import Machine, command, query


class Rota(Machine):
    plans: list[list[str]]
    days: list[str]

    def __init__(self) -> None:
        self.plans = []
        self.days = list({"mon", "tue", "wed", "thu", "fri", "sat", "sun"})

    @command
    def plan(self, names: list[str]) -> list[str]:
        self.plans.append(list(set(names)))
        return self.plans[-1]

    @query
    def all(self) -> list[list[str]]:
        return self.plans

    @query
    def inherited(self) -> list[str]:
        """Return the variables about hash seeds that a program would inherit from the node."""
        return [name for name in os.environ if "HASH" in name]
