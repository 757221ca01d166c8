"""A user's state machine that the rehearsal splits and changes under load.

The rehearsal copies this file to the nodes as the module `cells`, so it uses only names that every release has.
"""

from collections.abc import Callable

from raftlog import Machine, command, query

BUILD = 0
"""Each deployment raises this number in the nodes' copy."""


class Cells(Machine):
    """Named integers."""

    values: dict[str, int]
    stamps: dict[str, list[int]]

    def __init__(self) -> None:
        self.values, self.stamps = {}, {}

    @command(shard_by="name")
    def put(self, name: str, value: int) -> int:
        self.values[name] = value
        return value

    @command(shard_by="name")
    def swap(self, name: str, expected: int, value: int) -> bool:
        if is_expected := self.values.get(name) == expected:
            self.values[name] = value
        return is_expected

    @command(shard_by="name")
    def stamp(self, name: str) -> list[int]:
        """Record the build that runs this command, and return the builds of all such commands so far."""
        self.stamps.setdefault(name, []).append(BUILD)
        return self.stamps[name]

    @query(shard_by="name")
    def get(self, name: str) -> int | None:
        return self.values.get(name)

    def keep_keys(self, owns: Callable[[str], bool]) -> None:
        self.values = {name: value for name, value in self.values.items() if owns(name)}
        self.stamps = {name: builds for name, builds in self.stamps.items() if owns(name)}
