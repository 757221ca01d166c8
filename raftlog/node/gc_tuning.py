"""Bounds the pauses of Python's cyclic garbage collector in a process that runs a node.

A full collection traverses every container, which pauses the process for 0.15 to 0.5 s per million containers.
Python starts one whenever the heap has grown by a quarter, so this module disables automatic full collections.
Objects that survive the two young generations are collected once, in batches of about 20 ms, and then frozen with
`gc.freeze`. If more than a batch survives at once, as while a large state is built, the survivors are frozen
without a collection.

The cost: a reference cycle that becomes garbage after it was frozen stays in memory until the process exits.
Objects outside cycles are freed immediately, as usual. A state machine that keeps discarding cyclic structures must
break their cycles (`parent = None`), or its memory grows.
"""

import asyncio
import gc
from types import TracebackType
from typing import Final, Self

YOUNG_THRESHOLDS: Final = (5_000, 10)
"""The `gc` thresholds of the two young generations: at most 50,000 survivors, which take 7 to 20 ms."""
_NEVER: Final = 1 << 30
_CHECK_SECONDS: Final = 1.0
"""Seconds between two collections of survivors."""


class GcTuner:
    """An async context manager that keeps garbage collection pauses short. Use one per process.

    Invariant: a collection traverses only the objects created since the last freeze, with at most one batch of
    survivors.
    """

    def __init__(self) -> None:
        self._original_thresholds = gc.get_threshold()
        self._running: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        gc.freeze()
        gc.set_threshold(*YOUNG_THRESHOLDS, _NEVER)
        self._running = asyncio.get_running_loop().create_task(self._run(), name="collector")
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._running is not None:
            self._running.cancel()
        gc.set_threshold(*self._original_thresholds)
        gc.unfreeze()

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(_CHECK_SECONDS)
            self.freeze_survivors()

    @staticmethod
    def freeze_survivors() -> None:
        """Freeze the survivors of the young generations, after collecting them if there is exactly one batch."""
        batches = gc.get_count()[2]
        if batches == 1:
            gc.collect()
        if batches:
            gc.freeze()
