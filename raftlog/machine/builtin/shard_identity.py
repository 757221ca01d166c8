"""`ShardIdentity`, the built-in table through which a state machine that `KnowsItsShard` learns which shard it is.

The list of groups is not part of a shard's log, so no command may read it. Each leader of a shard therefore declares
the shard's numbers in the log before its first command (`raftlog.node.calls.shard_declaration`).
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from raftlog.machine.method import command
from raftlog.machine.state_machine import Context
from raftlog.machine.typed_machine import Machine

SHARD_IDENTITY: Final = 6
"""The number of the table in every group."""


class ShardIdentity(Machine):
    """A table without state, whose only command passes its arguments to the user's state machine."""

    name = "raftlog.shard"
    version = 1

    def __init__(self) -> None:
        self.on_declared: Callable[[int, int, bool, Context], None] | None = None

    @command
    def declare(self, context: Context, shard: int, shards: int, is_child: bool) -> None:
        """Declare that this group is one of `shards` shards, and whether a split has created the group."""
        if self.on_declared is not None:
            self.on_declared(shard, shards, is_child, context)

    def check(self, body: bytes, *, query: bool = False) -> str | None:
        """Reject all calls of clients. The leader's own command bypasses this check."""
        return "only a shard's leader declares its numbers"

    def capture(self) -> object:
        return None

    def write(self, view: object) -> Iterator[bytes]:
        return iter(())

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        """Do nothing, because snapshots have no chunk of this table."""
