"""`CallSamples`, which remembers how clients use a replica, so that a split can say what it would break.

The log has no reads and no senders, so the entrances report each admitted call here.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final, Protocol

import msgspec

from raftlog.core.entry import Command
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.routing.sharding import call_in
from raftlog.machine.routing.split_risks import PIPELINES, Risk
from raftlog.machine.shard_key import NotShardable
from raftlog.machine.state_machine import MACHINE, SESSIONS, StateMachine
from raftlog.node.replica import Replica
from raftlog.transport.client.frames import Query

_PER_METHOD: Final = 8
_PER_BATCH: Final = 4
_MAX_BYTES: Final = 4096
"""The max size of a sample. Of a larger call, only the method's name is kept."""
_MAX_PREFIXES: Final = 256


class CallWatcher(Protocol):
    """Receives every call during the trial of a split. `client` describes the sender, and may be empty."""

    def on_call(self, body: bytes, client: str) -> None: ...

    def on_sender(self, body: bytes, client: str) -> None:
        """Note the sender of a call that the node's own client is about to pass on."""

    def on_feature(self, risk: Risk, client: str) -> None: ...


class CallSamples:
    """The last few calls of each method since the replica was opened."""

    def __init__(self, machine: type[StateMachine]) -> None:
        self._machine = machine
        self._by_prefix: dict[bytes, deque[bytes]] = {}
        self._batches = 0
        self.features: dict[Risk, None] = {}
        """The features in use that a split would change."""
        self.watcher: CallWatcher | None = None

    @property
    def bodies(self) -> list[bytes]:
        """The encoded calls, starting with the newest call of each method."""
        samples = self._by_prefix.values()
        return [each[~age] for age in range(_PER_METHOD) for each in samples if age < len(each)]

    def on_calls(self, calls: Sequence[Command | Query], client: str) -> None:
        """Sample a batch of admitted calls, at a cost that does not grow with the batch unless a trial runs."""
        if (watcher := self.watcher) is None and len(calls) > _PER_BATCH:
            self._batches += 1
            stride = len(calls) // _PER_BATCH
            calls = calls[self._batches % stride :: stride]
        for call in calls:
            if call.machine == MACHINE and len(body := call.body) > 2:
                self._sample(body)
                if watcher is not None:
                    watcher.on_call(body, client)
            elif call.machine == SESSIONS and _opens_pipeline(call.body):
                self.on_feature(PIPELINES, client)

    def on_sender(self, body: bytes, client: str) -> None:
        if self.watcher is not None:
            self.watcher.on_sender(body, client)

    def on_feature(self, risk: Risk, client: str) -> None:
        """Record the use of a feature that a split would change."""
        self.features[risk] = None
        if self.watcher is not None:
            self.watcher.on_feature(risk, client)

    def _sample(self, body: bytes) -> None:
        # A call is a MessagePack array that begins with the method's name. Slicing is much faster than decoding.
        is_short = body[1] >> 5 == 0b101
        try:
            prefix = body[1 : 2 + (body[1] & 31)] if is_short else self._name_only(body)
            if (samples := self._by_prefix.get(prefix)) is None:
                call_in(self._machine, body)
                if len(self._by_prefix) >= _MAX_PREFIXES:
                    return
                samples = self._by_prefix[prefix] = deque(maxlen=_PER_METHOD)
            samples.append(body if len(body) <= _MAX_BYTES else self._name_only(body))
        except NotShardable:  # a malformed call
            return

    def _name_only(self, body: bytes) -> bytes:
        return msgspec.msgpack.encode([call_in(self._machine, body).ids[0]])


def samples_of(replica: Replica) -> CallSamples:
    """Return the samples of a replica. Those of a class without shard keys stay empty."""
    observer = replica.call_observer
    return (
        observer if isinstance(observer, CallSamples) else CallSamples(replica.applier.class_versions.newest)
    )


def _opens_pipeline(body: bytes) -> bool:
    try:
        return bool(getattr(Sessions._commands.decode(body), "ordered", False))
    except ValueError, RecursionError:
        return False
