"""Puts load on a cluster of real processes: many callers write, and the outcome of each call is kept."""

import asyncio
from collections.abc import Callable

from bench.harness.writers import Writers
from raftlog.machine.call_errors import CallFailed
from tests.integration.processes.store import Store


class Load(Writers):
    """Callers that write until the block ends, which then waits until every call has its outcome."""

    def __init__(
        self,
        store: Store,
        value: Callable[[int], bytes],
        key: Callable[[int], str],
        callers: int,
        pause: float = 0.0,
    ) -> None:
        """`key` and `value` of the n-th write; `pause` after each, in seconds."""
        super().__init__(self._put, callers, may_fail=True)
        self._store = store
        self._key = key
        self._value = value
        self._pause = pause
        self.acknowledged: dict[str, bytes] = {}
        """The last acknowledged value of each key."""

    @property
    def unknown(self) -> int:
        """How many calls may have happened or not."""
        return len(self.failures) - self.failed

    @property
    def failed(self) -> int:
        """How many calls certainly did not happen."""
        return sum(isinstance(error, CallFailed) for error in self.failures)

    async def _put(self, number: int) -> None:
        key, value = self._key(number), self._value(number)
        await self._store.put(key, value)
        self.acknowledged[key] = value
        await asyncio.sleep(self._pause)


async def missing(store: Store, written: dict[str, bytes], callers: int = 64) -> list[str]:
    """Keys that a linearizable read does not find, or finds with another value."""
    wrong: list[str] = []
    rest = iter(sorted(written.items()))

    async def call() -> None:
        for key, value in rest:
            if await _found(store, key) != value:
                wrong.append(key)

    async with asyncio.TaskGroup() as tasks:
        for _ in range(callers):
            tasks.create_task(call())
    return sorted(wrong)


async def _found(store: Store, key: str) -> bytes | None:
    while True:
        try:
            return await store.get(key)
        except CallFailed:
            await asyncio.sleep(0.01)
