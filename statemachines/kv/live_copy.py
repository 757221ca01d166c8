"""`LiveCopy` and `BlockingLiveCopy`: a read-only mapping of the keys under a prefix, which follows the log."""

import asyncio
import math
import os
import time
import weakref
from collections import deque
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    ItemsView,
    Iterator,
    KeysView,
    Mapping,
    ValuesView,
)
from contextlib import suppress
from types import MappingProxyType
from typing import Any, NamedTuple, Self

from raftlog import BlockingClient, CallError, CallForbidden, Client, Compacted, Level, Position
from raftlog.extend import Duration, has_shard_tag, to_seconds
from statemachines.kv import BulkDeleted, Changed, KeyValue, watch
from statemachines.kv.follower import load_items
from statemachines.kv.version_ranges import is_outside_range

_CONFIRM_SECONDS = 1.0
"""The interval between the linearizable reads that bound a copy's staleness."""
_RETRY_SECONDS = 0.5


class _LogEnd(NamedTuple):
    """The outcome of a linearizable read of the store's version."""

    began: float
    outcome: tuple[int, Position] | CallError


class _LogEnds:
    """Reads the end of the log for copies. Copies of all shards share an instance, because a read asks every shard."""

    def __init__(self, client: Client, clock: Callable[[], float]) -> None:
        self._client = client.at(Level.LINEARIZABLE)
        self._clock = clock
        self._reading = asyncio.Lock()
        self._latest: _LogEnd | None = None

    async def read(self, prefix: str, *, after: float) -> _LogEnd:
        """Return the outcome of a read that began later than `after`, or that begins now."""
        async with self._reading:
            if self._latest is not None and self._latest.began > after:
                return self._latest
            began = self._clock()
            try:
                self._latest = _LogEnd(
                    began, await self._client.call_with_position(KeyValue.store_version, prefix)
                )
            except CallForbidden as error:  # concerns only this prefix
                return _LogEnd(began, error)
            except CallError as error:
                self._latest = _LogEnd(began, error)
            return self._latest


_SHARED_LOG_ENDS: weakref.WeakValueDictionary[tuple[object, ...], _LogEnds] = weakref.WeakValueDictionary()


class _Copy(Mapping[str, bytes]):
    """The contents of a copy, which one event loop writes and any thread reads.

    Invariants:

    - `_values` is the state of the prefix at `_position`. A command's changes enter it in one `dict.update`, which
      other threads cannot interrupt. So a removed key briefly has the value None.
    - `_generation` is odd while `_values` changes.
    - The contents include every change up to `_version`, and every change that completed before `_fresh_at`.
    """

    def __init__(self, prefix: str, clock: Callable[[], float]) -> None:
        self.prefix = prefix
        self.error: Exception | None = None
        """The error that currently keeps the copy from following the cluster, if any."""
        self._clock = clock
        self._values: dict[str, bytes | None] = {}
        self._generation = 0
        self._snapshot: tuple[int, Mapping[str, bytes]] = -1, {}
        self._version = 0
        self._fresh_at = -math.inf
        self._position = Position(0)
        self._confirmations: deque[tuple[Position, int, float]] = deque(maxlen=64)
        """The position, version and start time of the linearizable reads that the copy has yet to catch up with."""
        self._task: asyncio.Task[None] | None = None
        self._needs_start = True

    def __getitem__(self, key: str) -> bytes:
        if self._needs_start:
            self._start_on_read()
        if (value := self._values.get(key)) is None:
            raise KeyError(key)
        return value

    def get(self, key: str, default: Any = None) -> Any:
        """Return the value of a whole key, including the prefix, or `default`."""
        if self._needs_start:
            self._start_on_read()
        value = self._values.get(key)
        return default if value is None else value

    def __contains__(self, key: Any) -> bool:
        return self.get(key) is not None

    def snapshot(self) -> Mapping[str, bytes]:
        """Return the contents at one instant, to read several keys. The first call after a change copies all keys."""
        if self._needs_start:
            self._start_on_read()
        generation, snapshot = self._snapshot
        if generation != (generation := self._generation):
            values = self._values.copy()
            snapshot = MappingProxyType({key: value for key, value in values.items() if value is not None})
            if generation % 2 == 0:
                self._snapshot = generation, snapshot
        return snapshot

    def __iter__(self) -> Iterator[str]:
        return iter(self.snapshot())

    def __len__(self) -> int:
        return len(self.snapshot())

    def keys(self) -> KeysView[str]:
        """Return the keys of a snapshot."""
        return self.snapshot().keys()

    def items(self) -> ItemsView[str, bytes]:
        """Return the items of a snapshot."""
        return self.snapshot().items()

    def values(self) -> ValuesView[bytes]:
        """Return the values of a snapshot."""
        return self.snapshot().values()

    @property
    def version(self) -> int:
        """A version of the store up to which the copy includes every change, as from `KeyValue.store_version`."""
        return self._version

    @property
    def staleness(self) -> float:
        """An upper bound in seconds: the copy includes every write that completed longer ago.

        The bound stays below about 2 s, and grows while no majority of the nodes is reachable.
        """
        if self._needs_start:
            self._start_on_read()
        return self._clock() - self._fresh_at

    def _start_on_read(self) -> None:
        raise RuntimeError("the copy is not loaded: enter it with `async with`")

    async def _start(self, client: Client, *, wait: bool) -> None:
        """Start following in the background. With `wait`, return once the contents are loaded, or raise."""
        self._progress, self._confirm_now = asyncio.Event(), asyncio.Event()
        self.error, generation = None, self._generation
        self._task = asyncio.create_task(self._run(client), name="live copy")
        try:
            while wait and self._generation == generation:
                await self._progress.wait()
                if self.error is not None:
                    raise self.error
        except BaseException:
            await self._stop()
            raise

    async def _stop(self) -> None:
        if (task := self._task) is not None:
            task.cancel()
            await asyncio.wait([task])

    async def _wait_for(self, version: int, seconds: float | None) -> None:
        try:
            async with asyncio.timeout(seconds):
                self._confirm_now.set()
                # Versions of different shards cannot be compared, so the copy then waits for all completed writes.
                began = self._clock()
                while (
                    self._fresh_at <= began
                    if self._position.shards
                    or (has_shard_tag(self.prefix) and is_outside_range(version, self._version))
                    else self._version < version
                ):
                    if self._task is None or self._task.done():
                        raise RuntimeError("the copy or its client is closed")
                    await self._progress.wait()
        except TimeoutError:
            raise TimeoutError(
                f"the copy of {self.prefix!r} is at version {self._version}, and did not reach {version} in {seconds} s"
            ) from self.error

    async def _run(self, client: Client) -> None:
        """Load and follow the prefix, and again after each failure, until the client is closed."""
        try:
            while True:
                try:
                    await self._load_and_follow(client)
                except (StopAsyncIteration, RuntimeError) as error:
                    self.error = (
                        error if isinstance(error, RuntimeError) else RuntimeError("the client is closed")
                    )
                    return
                except Compacted:
                    await asyncio.sleep(_RETRY_SECONDS)
                except Exception as error:  # noqa: BLE001 - readers keep the old contents, and see `staleness` grow
                    self.error = error
                    self._notify()
                    await asyncio.sleep(_RETRY_SECONDS)
        finally:
            self._notify()

    async def _load_and_follow(self, client: Client) -> None:
        """Replace the contents, and apply changes. Return when only another load can bring the copy up to date."""
        began = self._clock()
        items, follower = await load_items(client, self.prefix, watch.PAGE_KEYS)
        changes = follower.changes
        if not client.continues(self._position, changes.position):
            self._version = 0
        self._generation += 1
        self._values = {key: item.value for key, item in items.items()}
        self._generation += 1
        self._confirmations.clear()
        self._fresh_at, self.error = began, None
        self._advance(changes.position, max((item.version for item in items.values()), default=0))
        del items
        confirming = asyncio.create_task(self._confirm(client), name="staleness of a live copy")
        try:
            while not confirming.done():
                batch = await follower.next_step()
                if any(isinstance(event, BulkDeleted) and not event.whole for event in batch.events):
                    return  # the event does not say which keys the lease or the shard had
                self._apply(batch.events)
                self._advance(batch.position, batch.events[-1].version if batch.events else 0)
        finally:
            confirming.cancel()
            await changes.close()
            await asyncio.gather(confirming, return_exceptions=True)

    def _apply(self, events: tuple[Changed | BulkDeleted, ...]) -> None:
        changed: dict[str, bytes | None] = {}
        for event in events:
            if isinstance(event, BulkDeleted):
                changed |= {key: None for key in (*self._values, *changed) if key.startswith(event.prefix)}
            elif event.value is not None or event.key in self._values or event.key in changed:
                changed[event.key] = event.value
        if not changed:
            return
        self._generation += 1
        self._values.update(changed)
        for key, value in changed.items():
            if value is None:
                del self._values[key]
        self._generation += 1

    async def _confirm(self, client: Client) -> None:
        """Read the end of the log now and then. Return if the log belongs to another history.

        A subscription alone proves nothing: its node may be cut off from the majority without knowing it yet.
        """
        ends, after = _LogEnds(client, self._clock), self._fresh_at
        while True:
            if self._position.shards and not has_shard_tag(self.prefix):
                key = asyncio.get_running_loop(), client, self._clock, self._position.history
                ends = _SHARED_LOG_ENDS.setdefault(key, ends)
            self._confirm_now.clear()
            after, outcome = await ends.read(self.prefix, after=after)
            if isinstance(outcome, CallError):
                self.error = outcome
            else:
                version, position = outcome
                if not client.continues(self._position, position):
                    return
                self.error = None
                self._confirmations.append((position, version, after))
                self._advance(self._position, 0)
            with suppress(TimeoutError):
                async with asyncio.timeout(_CONFIRM_SECONDS):
                    await self._confirm_now.wait()
                after = self._clock()

    def _advance(self, position: Position, version: int) -> None:
        """Record that the contents have reached a position and a version."""
        # A key's version is that of one shard, whereas `_version` is the sum over all shards.
        self._position, self._version = position, max(self._version, 0 if position.shards else version)
        pending = self._confirmations
        while pending and (position.has_reached(pending[0][0]) or pending[0][1] <= self._version):
            _, confirmed, self._fresh_at = pending.popleft()
            self._version = max(self._version, confirmed)
        self._notify()

    def _notify(self) -> None:
        self._progress.set()
        self._progress.clear()


class LiveCopy(_Copy):
    """A read-only mapping of all keys that start with a prefix, kept up to date in the background.

    A read is a dict lookup, is safe from any thread, and never shows half a transaction. Two reads may lie on either
    side of a transaction, so read related keys from one `snapshot()`. While the cluster is unreachable, the copy keeps
    its contents and `staleness` grows. After a gap in the events, the copy loads again.

    A client stays bound to its cluster. So after a restore from a backup, `error` says why the copy cannot follow, and
    you must open a new client and a new copy.

    Entering loads the keys, and raises the errors of `Client.call`.

    Example:
        async with LiveCopy(client, "flags/") as flags:
            if flags.get("flags/dark") == b"on":
                ...
    """

    def __init__(
        self, client: Client, prefix: str = "", *, clock: Callable[[], float] = time.monotonic
    ) -> None:
        """Create a copy. `clock` returns the seconds by which `staleness` is measured."""
        if isinstance(client, BlockingClient):  # type: ignore[unreachable]
            raise TypeError("LiveCopy takes a Client: use BlockingLiveCopy with a BlockingClient")
        super().__init__(prefix, clock)
        self._client = client

    async def __aenter__(self) -> Self:
        loop = asyncio.get_running_loop()
        # A simulation's loop has its own time. uvloop's time stands still while that loop is blocked.
        if self._clock is time.monotonic and isinstance(loop, asyncio.BaseEventLoop):
            self._clock = loop.time
        await self._start(self._client, wait=True)
        self._needs_start = False
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._stop()

    async def wait_for(self, version: int, timeout: Duration | None = 10.0) -> None:
        """Wait until the copy includes all changes up to `version`. A write outside the prefix may take a second.

        Raises:
            TimeoutError: `timeout` has passed.
            RuntimeError: the copy or its client is closed.

        Example:
            await flags.wait_for(await client.call(KeyValue.put, "flags/dark", b"on"))
        """
        if self._needs_start:
            self._start_on_read()
        await self._wait_for(version, to_seconds(timeout))


class BlockingLiveCopy(_Copy):
    """A `LiveCopy` for a `BlockingClient`, on whose thread it runs.

    Without `with`, for example at module level, the first read loads the keys. A forked child, such as a worker of
    `gunicorn --preload`, serves the inherited contents and follows the cluster by itself from its first read on.

    Example:
        flags = BlockingLiveCopy(client, "flags/")
        if flags.get("flags/dark") == b"on":
            ...
    """

    def __init__(self, client: BlockingClient, prefix: str = "") -> None:
        if isinstance(client, Client):  # type: ignore[unreachable]
            raise TypeError("BlockingLiveCopy takes a BlockingClient: use LiveCopy with a Client")
        super().__init__(prefix, time.monotonic)
        self._client = client
        self._starting = asyncio.Lock()
        _BLOCKING_COPIES[id(self)] = self

    def __enter__(self) -> Self:
        self._needs_start = True
        self._start_on_read()
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def wait_for(self, version: int, timeout: Duration | None = 10.0) -> None:
        """Block until the copy includes all changes up to `version`, like `LiveCopy.wait_for`."""
        if self._needs_start:
            self._start_on_read()
        self._on_loop(lambda _: self._wait_for(version, to_seconds(timeout)))

    def close(self) -> None:
        """Stop following the cluster. The contents stay readable."""
        self._needs_start = False
        if self._task is not None and not self._task.done():
            self._on_loop(lambda _: self._stop())

    def _start_on_read(self) -> None:
        async def start(client: Client) -> None:
            async with self._starting:  # several threads may make the first read
                if self._task is None or self._task.done():
                    await self._start(client, wait=self._fresh_at == -math.inf)
                self._needs_start = False

        self._on_loop(start)

    def _on_loop(self, work: Callable[[Client], Awaitable[None]]) -> None:
        async def once(client: Client) -> AsyncIterator[None]:
            await work(client)
            yield

        list(self._client.follow(once))

    def _after_fork(self) -> None:
        if self._task is not None and not self._task.done():
            _PARENT_TASKS.append(self._task)
            self._task, self._needs_start = None, True
        self._starting = asyncio.Lock()
        self._generation += (
            self._generation % 2
        )  # the parent's thread may have been in the middle of a change


_BLOCKING_COPIES: weakref.WeakValueDictionary[int, BlockingLiveCopy] = weakref.WeakValueDictionary()
_PARENT_TASKS: list[asyncio.Task[None]] = []
"""Tasks inherited through a fork. Collecting them would run their cleanup on the parent's connections."""


def _reset_copies_in_child() -> None:
    for copy in _BLOCKING_COPIES.values():
        copy._after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_copies_in_child)
