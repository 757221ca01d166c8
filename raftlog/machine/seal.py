"""The seal, which freezes a group's state while a split divides it, and the leader's commands that change the seal.

A sealed group rejects commands when it applies them, because a command may have passed every earlier check before the
seal entered the log. Its clocks stand still and its class does not migrate, so every replica can build the same
children at any later index. `raftlog.core.split` describes the whole procedure.
"""

from enum import IntEnum
from typing import Final

import msgspec

from raftlog.core.entry import Command
from raftlog.core.ids import ClusterId, EntryId, Micros
from raftlog.core.versions import Versions
from raftlog.machine.result import Kind, refusal

SEAL: Final = 5
"""The `Command.machine` of a `SealChange`."""

SEALED: Final = refusal(Kind.FAILED, "the state machine is being split into more shards", retry_after=100_000)
"""The result of a call that a sealed group has not run. It is replicated and compared, so it must never change."""


class Seal(msgspec.Struct, frozen=True, array_like=True):
    """The attempt for which a group is sealed, and the point at which its state was frozen."""

    cluster: ClusterId
    attempt: int
    at: EntryId
    log_time: Micros
    versions: Versions
    command_version: int
    """The command version to which the class migrates if the seal is lifted."""
    is_released: bool = False
    """Whether the state was dropped, because the children have taken over."""


class SealAction(IntEnum):
    SEAL = 1
    """Seal the group, unless it is sealed or has unhandled events."""
    LIFT = 2
    RELEASE = 3


class SealChange(msgspec.Struct, frozen=True, array_like=True):
    """A change that takes effect after the last command of its entry.

    A late or repeated change is harmless: `LIFT` and `RELEASE` concern only their own attempt's seal, and the leader
    lifts a seal whose attempt was withdrawn.
    """

    action: SealAction
    cluster: ClusterId
    attempt: int

    @property
    def command(self) -> Command:
        return Command(0, 0, 0, SEAL, 1, msgspec.msgpack.encode(self))


decode_seal_change = msgspec.msgpack.Decoder(SealChange).decode


def describe_seal_change(body: bytes) -> str:
    """Return a display name for an encoded `SealChange`: `split seal`, `split lift` or `split release`."""
    return f"split {decode_seal_change(body).action.name.lower()}"
