"""The trace of a run: a running digest of all events, coverage counters, and events for an optional watcher.

An event's *lane* is its place in the timeline: a node, a client or `net`. A frame's lane is its network channel.
A *flight* is the id that pairs two events, such as the sending and the arrival of a frame.
"""

from collections import Counter

import xxhash

from jepsen_like.sim.notation import message_text
from jepsen_like.sim.trace import Kind, TraceEvent, Watch
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.message import Message
from raftlog.testing.determinism_guard import outside
from raftlog.testing.disk_contents import (
    Allocated,
    DiskEvent,
    Linked,
    NameRemoved,
    NamesSynced,
    Renamed,
    Synced,
    SyncFailed,
    Wrote,
)
from raftlog.testing.loop import SimLoop
from raftlog.transport.peer.port import Forward, ForwardReply

Sent = Message | Forward | ForwardReply

_LAST_LINES = 80
"""The minimum number of recent lines to keep for a failure report."""


class Trace:
    """The recorder of a run's events. The methods for frames mirror `raftlog.testing.network.Observer`.

    Invariants:
    - The digest is the same with and without a watcher.
    - A `TraceEvent` is built only for a watcher.
    - Nothing is recorded after `close`, so the final shutdown is not part of the trace.
    """

    def __init__(self, loop: SimLoop, watch: Watch | None = None) -> None:
        self._loop = loop
        self._watch = watch
        self._hash = xxhash.xxh3_64()
        self._update_digest = self._hash.update
        self._sent_frames: list[tuple[str, str, GroupId]] = [("", "", META_GROUP)]
        """The kind, description and group of each frame, indexed by flight. Flight 0 is unused."""
        self._sending: tuple[str, Sent] | None = None
        self._serial = 0
        self._lines: list[str] = []
        self.counts: Counter[str] = Counter()
        self.frames = 0
        """The number of node-to-node frames that have arrived."""
        self.closed = False

    @property
    def watched(self) -> bool:
        """Whether a watcher receives the events, so that their descriptions are worth formatting."""
        return self._watch is not None

    @property
    def digest(self) -> str:
        """The hash of all events so far, as 16 hexadecimal digits."""
        return self._hash.hexdigest()

    @property
    def last_lines(self) -> tuple[str, ...]:
        """The most recent events, for a failure report."""
        return tuple(self._lines)

    def serial(self) -> int:
        """Return a new id that links two events, such as a call and its outcome."""
        self._serial += 1
        return self._serial

    def close(self) -> None:
        """Stop recording, because the verdict is known."""
        self.closed = True

    def count(self, name: str) -> None:
        """Count an event for the coverage gates."""
        if not self.closed:
            self.counts[name] += 1

    def note(
        self, lane: str, kind: Kind, text: str, *, peer: str = "", flight: int = 0, detail: str = ""
    ) -> None:
        """Record an event in the digest and the recent lines, and notify the watcher. `detail` is only hashed."""
        if self.closed:
            return
        at = self._loop.micros
        self._update_digest(f"{at} {lane} {kind} {text} {peer} {detail}\n".encode())
        self._lines.append(f"{at / 1e6:.6f} {lane} {kind} {text}")
        if len(self._lines) > 2 * _LAST_LINES:
            del self._lines[:_LAST_LINES]
        self._notify_watcher(lane, kind, text, peer, flight)

    def _notify_watcher(self, lane: str, kind: Kind, text: str, peer: str = "", flight: int = 0) -> None:
        if self._watch is not None and not self.closed:
            with outside():
                self._watch(
                    TraceEvent(
                        at=self._loop.micros, lane=lane, kind=kind, text=text, peer=peer, flight=flight
                    )
                )

    # -- frames

    def sending(self, kind: str, frame: Sent) -> None:
        """Remember the frame that a node is about to send, so that `sent` can describe the encoded bytes."""
        self._sending = kind, frame

    def sent(self, origin: str, target: str, lane: str, frame: bytes) -> int:
        """Record a sent frame, and return the id that `arrived` or `lost` will refer to."""
        kind, text, group = lane, "", META_GROUP
        if self._sending is not None and not lane.startswith(("client", "events")):
            kind, group = self._sending[0], self._sending[1].group
            if self._watch is not None:
                text = _text(kind, self._sending[1]) + (f" in group {group}" if group else "")
        elif self._watch is not None:
            text = f"{len(frame)} bytes"
        self._sending = None
        flight = len(self._sent_frames)
        self._sent_frames.append((kind, text, group))
        self._notify_watcher(origin, "send", text, target, flight)
        return flight

    def arrived(self, frame_id: int, origin: str, target: str, lane: str, frame: bytes) -> None:
        if self.closed:
            return
        self._update_digest(f"{self._loop.micros} {origin}>{target} {lane} ".encode())
        self._update_digest(frame)
        self._notify_watcher(target, "arrive", self._sent_frames[frame_id][1], origin, frame_id)

    def lost(self, frame_id: int, origin: str, target: str) -> None:
        if not self.closed:
            self._update_digest(f"{self._loop.micros} {origin}|{target} {frame_id}\n".encode())
            self._notify_watcher(target, "lost", self._sent_frames[frame_id][1], origin, frame_id)

    def kind(self, flight: int) -> tuple[str, GroupId]:
        """Return a frame's kind and group. The kind is a message name as in golden scripts, a forward, or a lane."""
        kind, _, group = self._sent_frames[flight]
        return kind, group

    # -- disks

    def disk(self, host: str, event: DiskEvent) -> None:
        """Record a disk event in the digest, and notify the watcher."""
        if self.closed:
            return
        text = ""
        match event:
            case Wrote(name=name, offset=offset, content=content):
                text = f"writes {len(content)} bytes at {offset} of {name}"
                self._update_digest(content)
            case Synced(name=name):
                text = f"has synced {name}"
            case SyncFailed(name=name):
                text = f"could not sync {name}"
            case Allocated(name=name, size=size):
                text = f"makes {name} of {size} bytes"
            case Linked(name=name, content=content):
                text = f"links {name} of {len(content)} bytes"
                self._update_digest(content)
            case Renamed(old=old, new=new):
                text = f"renames {old} to {new}"
            case NameRemoved(name=name):
                text = f"removes {name}"
            case NamesSynced():
                text = "has synced its names"
        self._update_digest(f"{self._loop.micros} {host} {text}\n".encode())
        self._notify_watcher(host, "disk", text)


def _text(kind: str, frame: Sent) -> str:
    match frame:
        case Forward() | ForwardReply():
            return f"{kind} {frame.id.counter}"
        case _:
            return message_text(frame)
