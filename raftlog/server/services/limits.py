"""Limits on the memory that one client can make a node use."""

from dataclasses import dataclass

from raftlog.core.entry import MAX_COMMANDS
from raftlog.transport.client.frames import MAX_FRAME_CALLS


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceLimits:
    """The limits of one client's stream, in bytes and calls.

    Invariants: `frame_calls <= MAX_COMMANDS`; a frame with one command of `command_bytes` fits into `frame_bytes`.

    For one stream, a node holds at most `inflight_bytes` plus one frame of requests, `inflight_calls` plus one
    frame of responses, and the frame being sent.
    """

    command_bytes: int = 1 << 20
    """Max size of the body of one command or query."""
    frame_calls: int = MAX_FRAME_CALLS
    """Max commands and queries in one frame."""
    frame_bytes: int = (12 << 20) - (64 << 10)
    """Max size of a response frame, and so of a single result. It must fit into a transport message."""
    inflight_calls: int = 16_384
    """Max unanswered calls before the node stops reading the stream."""
    inflight_bytes: int = 8 << 20
    """Max bytes of frames with unanswered calls before the node stops reading the stream."""

    def __post_init__(self) -> None:
        if not 0 < self.frame_calls <= MAX_COMMANDS:
            raise ValueError(
                f"frame_calls {self.frame_calls} must be 1 to {MAX_COMMANDS}, the commands of an entry"
            )
        if self.frame_bytes < self.command_bytes + 1024:
            raise ValueError(
                f"frame_bytes {self.frame_bytes} must hold a command of {self.command_bytes} bytes and its frame"
            )
