"""The messages between `raftlog fault` and `raftlog cluster --faults`: lines of JSON on a Unix socket."""

from typing import TypeAlias

import msgspec

from jepsen_like.faults import FixtureFault

SOCKET_LINK = "faults.sock"
"""A link in the cluster's directory to the socket, whose own path must be short."""
APPLICATION = "app"


class Inject(msgspec.Struct, tag=True):
    faults: tuple[FixtureFault, ...]
    is_held: bool
    """Whether the faults end when the sender closes its side of the connection. The end gets a second response."""
    seed: int = 0


class RunChaos(msgspec.Struct, tag=True):
    """Like a held `Inject`, for a schedule."""

    kinds: tuple[str, ...]
    seed: int
    interval: float


class Heal(msgspec.Struct, tag=True):
    pass


class Describe(msgspec.Struct, tag=True):
    pass


class AddApplication(msgspec.Struct, tag=True):
    name: str


FaultRequest: TypeAlias = Inject | RunChaos | Heal | Describe | AddApplication


class ApplicationAddresses(msgspec.Struct):
    directory: str
    """A directory that stands for `addresses`, in `--dir` and in a client."""
    addresses: tuple[str, ...]
    http_urls: tuple[str, ...]
    front_ends: tuple[str, ...]

    def __str__(self) -> str:
        rows = {
            "--dir": (self.directory,),
            "gRPC": self.addresses,
            "HTTP": self.http_urls,
            "front end": self.front_ends,
        }
        return "\n".join(f"  {label:10}{','.join(values)}" for label, values in rows.items() if values)


class FaultResponse(msgspec.Struct):
    error: str = ""
    done: str = ""
    nodes: tuple[str, ...] = ()
    active: tuple[str, ...] = ()
    timeline: str = ""
    applications: dict[str, ApplicationAddresses] = {}
