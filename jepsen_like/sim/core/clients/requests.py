"""The requests and responses between simulated clients and nodes."""

from typing import TypeAlias

import msgspec

from raftlog.core.ids import Index, Micros, NodeId
from raftlog.core.witnesses import Witnesses


class Request(msgspec.Struct, gc=False):
    """One attempt of a client's operation, sent to one node."""

    client: int
    number: int
    """The attempt number, which increases with every request of the client."""
    host: NodeId
    key: str
    payload: bytes | None
    """The command to propose; None for a read."""
    lease: bool = False
    """Whether a leader may serve the read under its lease."""
    witnesses: Witnesses | None = None
    witnessed_index: Index | None = None
    """The read index, which a leader sets if it relies on the witnesses."""


class Done(msgspec.Struct, frozen=True):
    """The operation succeeded. `value` is the result of a read; `set` is whether a command set its register."""

    value: str | None = None
    set: bool = True


class Rejected(msgspec.Struct, frozen=True):
    """The operation was rejected because the node is down or not the leader. `leader` is a hint for the retry."""

    leader: NodeId | None


class Busy(msgspec.Struct, frozen=True):
    """The command was rejected because too many entries are uncommitted or the disk is full."""

    retry_after: Micros


class Replaced(msgspec.Struct, frozen=True):
    """The command did not take effect, because another entry was committed at its index."""


class OutcomeUnknown(msgspec.Struct, frozen=True):
    """The outcome of the operation is unknown, because the node crashed or no longer knows the result."""


Response: TypeAlias = Done | Rejected | Busy | Replaced | OutcomeUnknown
