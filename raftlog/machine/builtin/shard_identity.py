"""`ShardIdentity`, the built-in table through which a group learns which shard of how many it is.

The list of groups is not part of a shard's log, so no command may read it. A shard's leader therefore writes the
numbers to the log before its first command (`raftlog.node.calls.shard_declaration`).
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final

import msgspec

from raftlog.core.versions import CHECKS_SHARD_KEYS
from raftlog.machine.method import command
from raftlog.machine.optional.protocols import KnowsItsShard
from raftlog.machine.routing.sharding import call_in, fits_any_shard, shard_of, why_wrong_shard
from raftlog.machine.routing.split_risks import is_ready_made, varying_names
from raftlog.machine.shard_key import NotShardable, ShardNumbers
from raftlog.machine.state_kinds import run_hook, unwrapped_class, unwrapped_machine
from raftlog.machine.state_machine import Context, StateMachine
from raftlog.machine.tracking.key_lookups import running_scope
from raftlog.machine.tracking.state import tracked_state
from raftlog.machine.typed_machine import Machine, method_name_in

SHARD_IDENTITY: Final = 6
"""The number of the table in every group."""


class ShardIdentity(Machine):
    """Stores a shard's numbers for the check of keys, and passes them to a state machine that `KnowsItsShard`.

    Invariants:

    - `numbers` is None below `CHECKS_SHARD_KEYS`, so that the snapshots and digests of those levels stay.
    - `numbers` is the `Context._shard` of the group's commands.
    - A group's numbers never change. A split creates other groups, which begin with an empty table.
    """

    name = "raftlog.shard"
    version = 1

    def __init__(self) -> None:
        self.numbers: ShardNumbers | None = None
        self._on_declared: Callable[[int, int, bool, Context], None] | None = None
        self._machine: StateMachine | None = None
        """The user's state machine, once `attach` has been called."""

    def attach(self, machine: StateMachine, context: Context) -> None:
        """Serve this instance of the user's state machine, whose commands get this context."""
        self._on_declared = (
            partial(run_hook, machine, context, machine.adopt_shard_numbers)
            if isinstance(machine, KnowsItsShard)
            else None
        )
        self._machine = machine
        self._restrict(context)

    def _restrict(self, context: Context) -> None:
        context._shard = numbers = self.numbers
        machine = self if self._machine is None else self._machine
        context._check_timer_key = (
            None if numbers is None else partial(_check_timer_key, unwrapped_class(type(machine)), numbers)
        )
        restrict_lookups(machine, numbers)

    @command
    def declare(self, context: Context, shard: int, shards: int, is_child: bool) -> None:
        """Tell the user's state machine that it is one of `shards` shards, and whether a split has created it."""
        if self._on_declared is not None:
            self._on_declared(shard, shards, is_child, context)

    @command
    def record(self, context: Context, shard: int, shards: int) -> None:
        """Store the shard's numbers, so that all later calls may use keys and set timers only for this shard."""
        if context.level >= CHECKS_SHARD_KEYS:
            self.numbers = ShardNumbers(shard, shards)
            self._restrict(context)

    def check(self, body: bytes, *, query: bool = False) -> str | None:
        """Reject all calls of clients. The leader's own commands bypass this check."""
        return "only a shard's leader declares its numbers"

    def capture(self) -> object:
        return self.numbers

    def write(self, view: Any) -> Iterator[bytes]:
        """Serialize the captured numbers as one chunk. An empty table yields no chunk."""
        if view is not None:
            yield msgspec.msgpack.encode(_Chunk(view.shard, view.shards))

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        for chunk in map(_decode_chunk, chunks):
            self.numbers = ShardNumbers(chunk.shard, chunk.shards)


def restrict_lookups(machine: StateMachine, numbers: ShardNumbers | None) -> None:
    """Let the calls of an instance fail when they miss a key of another shard. None allows all lookups."""
    if (state := tracked_state(inner := unwrapped_machine(machine))) is not None:
        state.lookup_rule = (
            None if numbers is None else (numbers, partial(_expects_all_keys, type(inner), numbers))
        )


def _expects_all_keys(
    machine: type[StateMachine], numbers: ShardNumbers, body: bytes, context: Context | None = None
) -> bool:
    """Return whether a call takes a missing key for absent from the whole state machine.

    A call without a key does not: it runs in all shards, or in a shard that its caller has named. The exception is
    a timer that runs in one shard because a call with a key has set it.
    """
    try:
        call = call_in(machine, body)
        # A ready-made method may look for misplaced keys that it has listed itself, such as expired keys.
        if call.ids[0] in varying_names(machine) or is_ready_made(machine, call):
            return False
        if context is not None and context._is_local_timer:
            return True
        return shard_of(call, body, numbers.shards) is not None or fits_any_shard(call, body)
    except NotShardable:
        return False


def _check_timer_key(machine: type[StateMachine], numbers: ShardNumbers, call: bytes) -> bool:
    """Return `Timer.is_local` for a timer that the running call sets. Raises TypeError for another shard's key."""
    # A timer runs in the shard that has set it, where its call would miss the data of another shard's key.
    if why_wrong_shard(machine, call, numbers.shard, numbers.shards):
        raise TypeError(
            f"a timer for {method_name_in(call)} would run in shard {numbers.shard} of {numbers.shards}, which "
            "does not have all keys of that call: give the keys the same {tag}, or let a handler make the call "
            "(`raftlog docs sharding`)"
        )
    scope = running_scope()
    return scope is not None and not _expects_all_keys(machine, numbers, call) and scope.is_checked


class _Chunk(msgspec.Struct, frozen=True, array_like=True, tag="shard"):
    """A shard's numbers in a snapshot."""

    shard: int
    shards: int


_decode_chunk = msgspec.msgpack.Decoder(_Chunk).decode
_CHUNK_PREFIX: Final = b"\x93" + msgspec.msgpack.encode("shard")
"""The prefix of the table's chunk: an array of three that starts with the tag."""


def is_chunk_of_shard_identity(chunk: bytes) -> bool:
    """Return whether a chunk in a snapshot's first section has a shard's numbers."""
    return chunk.startswith(_CHUNK_PREFIX)


def may_change_user_state(body: bytes) -> bool:
    """Return whether a command of the table may reach the user's state machine."""
    return method_name_in(body) != ShardIdentity.record.name
