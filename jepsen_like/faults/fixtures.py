"""The faults that a test begins and ends itself, through the methods of a fixture."""

from typing import Any, TypeAlias

from jepsen_like.faults.base import Fault, Span
from jepsen_like.faults.infrastructure import (
    Crash,
    Damage,
    DiskFull,
    DiskSlow,
    DiskStall,
    Drift,
    Kill,
    OneWay,
    Partition,
    Pause,
    SlowLink,
    Squall,
    Stop,
    WallJump,
    Wipe,
)


class RollingUpgrade(Fault, frozen=True, kw_only=True):
    """A restart of `nodes`, one at a time, with another class. The other nodes follow when the fault ends."""

    nodes: tuple[str, ...]
    to: Any
    """The class, or a value for `raftlog serve --machine`."""

    text = "upgrade {nodes} to {to}"


class CompactEvents(Fault, frozen=True, kw_only=True):
    """The deletion of all retained events on all nodes, as if newer events had displaced them."""

    text = "compact all events"


class RejectSubscribers(Fault, frozen=True, kw_only=True):
    """A period in which a node has reached its limit of subscribers."""

    node: str

    text = "{node} rejects subscribers"


class CutOff(Fault, frozen=True, kw_only=True):
    """A partition between an application and all nodes. Nothing that either side sends meanwhile ever arrives."""

    application: str

    text = "cut off {application}"


class Delay(Fault, frozen=True, kw_only=True):
    """An extra `delay` for an application's requests, or for its `responses`, plus a random time of up to `jitter`."""

    application: str
    delay: Span
    responses: bool = False
    jitter: Span = 0

    @property
    def text(self) -> str:
        direction = "responses" if self.responses else "requests"
        return f"delay the {direction} of {{application}} by {{delay:span}}" + (
            " plus up to {jitter:span}" if self.jitter else ""
        )


class LoseRequest(Fault, frozen=True, kw_only=True):
    """The loss of an application's next requests that match `call`, or of its next writes.

    With a `share`, each request that matches `call`, or each request at all, is lost with that probability instead.
    """

    application: str
    call: str = ""
    times: int = 1
    share: float = 0.0

    @property
    def text(self) -> str:
        return "lose the request of " + _lost_calls(self)


class LoseResponse(Fault, frozen=True, kw_only=True):
    """Like `LoseRequest`, but the requests run, and their responses are lost."""

    application: str
    call: str = ""
    times: int = 1
    share: float = 0.0

    @property
    def text(self) -> str:
        return "lose the response of " + _lost_calls(self)


def _lost_calls(fault: LoseRequest | LoseResponse) -> str:
    if fault.share:
        return f"{fault.share * 100:g}% of {{application}}'s calls" + (fault.call and " of {call}")
    times = ", {times} times" if fault.times > 1 else ""
    return "{application}'s next " + ("{call}" if fault.call else "write") + times


class ResetConnections(Fault, frozen=True, kw_only=True):
    """A reset of all connections of an application."""

    application: str

    text = "reset the connections of {application}"


class ExpireSessions(Fault, frozen=True, kw_only=True):
    """The loss of an application's commands and renewals until its sessions have expired.

    With `during`, the fault begins with the lost response to the next command of that name.
    """

    application: str
    during: str = ""

    @property
    def text(self) -> str:
        return "expire the sessions of {application}" + (self.during and " during {during}")


ApplicationFault: TypeAlias = CutOff | Delay | LoseRequest | LoseResponse | ResetConnections | ExpireSessions
FixtureOnly: TypeAlias = RollingUpgrade | CompactEvents | RejectSubscribers | ApplicationFault
"""The faults that no plan can contain."""
FixtureFault: TypeAlias = (
    Crash
    | Kill
    | Stop
    | Pause
    | Wipe
    | Partition
    | OneWay
    | SlowLink
    | Squall
    | Drift
    | WallJump
    | DiskStall
    | DiskSlow
    | DiskFull
    | Damage
    | FixtureOnly
)
"""The faults that the fixtures `cluster` and `raft_cluster` have as methods."""


def is_random(fault: FixtureFault) -> bool:
    """Return whether a fault makes random choices, and so needs a seed."""
    match fault:
        case Delay():
            return fault.jitter > 0
        case LoseRequest() | LoseResponse():
            return fault.share > 0
        case _:
            return isinstance(fault, Squall)
