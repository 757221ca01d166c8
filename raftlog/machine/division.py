"""How a state machine's state divides between the children of a split."""

from collections.abc import Collection

from raftlog.machine.shard_key import ShardKey, shard_of_key
from raftlog.machine.state_machine import StateMachine


class NotDivisible(ValueError):
    """A state cannot be divided between shards. The message says why, and what to do."""


class Owns:
    """The argument of `keep_keys`: call it with a key to learn whether this copy of the state keeps that key."""

    def __init__(self, kept: Collection[int], among: Collection[int], shards: int) -> None:
        """Describe a copy that has the shards `among`, and keeps those in `kept`. There are `shards` in total."""
        self._shards = shards
        self.is_first = min(among) in kept
        """True for exactly one copy, which also keeps any keys that were stored in the wrong shard."""
        self.share = len(kept) / len(among)
        """The expected share of the keys that this copy keeps."""
        self._kept = {*kept, *(set(range(shards)) - set(among) if self.is_first else ())}

    def __call__(self, key: ShardKey) -> bool:
        return shard_of_key(key, self._shards) in self._kept


def why_not_divisible(machine: type[StateMachine]) -> str | None:
    """Return why a class does not say how its state divides, or None."""
    if hasattr(machine, "keep_keys"):
        return None
    return f"{machine.name} does not say how its state divides: define keep_keys(self, owns)"


def keep_keys(machine: StateMachine, owns: Owns) -> None:
    """Remove the other children's keys from a state. Raises NotDivisible, or whatever the class raises."""
    if problem := why_not_divisible(type(machine)):
        raise NotDivisible(problem)
    getattr(machine, "keep_keys")(owns)  # noqa: B009
