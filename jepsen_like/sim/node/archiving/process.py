"""`ArchiverProcess`: the real archiver as a simulated process, which can be killed at any request to its store."""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from jepsen_like.sim.node.blocking import run_blocking
from jepsen_like.sim.node.context import NodeTierContext
from raftlog.archive.errors import ArchiveError
from raftlog.archive.stored.keys import Keys
from raftlog.archive.stored.store import Store
from raftlog.archive.writing.archiver import run_archiver
from raftlog.archive.writing.context import ArchiverOptions, ArchiveSource
from raftlog.archive.writing.removal import Removal
from raftlog.testing.clock import SimClock


class ArchiverProcess:
    """One run of `raftlog archive`. An exception other than `ArchiveError` fails the simulation."""

    def __init__(
        self,
        context: NodeTierContext,
        name: str,
        *,
        nodes: ArchiveSource,
        addresses: Sequence[str],
        store: Store,
        keys: Keys,
        options: ArchiverOptions,
    ) -> None:
        self._context = context
        self._name = name
        self._threads: dict[asyncio.Task[Any], None] = {}
        self.error: ArchiveError | None = None
        """The error that ended the process."""
        clock = SimClock(
            context.loop, context.draw(f"{name} at {context.loop.micros}"), wall=context.true_time
        )
        work = partial(
            run_archiver,
            nodes,
            addresses,
            store,
            clock=clock,
            keys=keys,
            options=options,
            on_event=self._log,
            on_removed=self._log_removal,
            offload=self._offload,
        )
        self.task = context.loop.create_task(
            self._run(work), name=name, context=context.loop.context_of(name)
        )

    def kill(self) -> None:
        """End the process and its threads at once."""
        for task in (self.task, *self._threads):
            task.cancel()

    async def wait(self) -> None:
        """Wait until the process and its threads have ended."""
        await asyncio.wait((self.task,))
        if self._threads:
            await asyncio.wait(self._threads)

    async def _run(self, work: Callable[[], Any]) -> None:
        try:
            await work()
            self._log("ends")
        except ArchiveError as error:
            self.error = error
            self._log(f"fails: {error}")
        except Exception as error:  # noqa: BLE001 - a crash of the archiver is a finding
            self._context.fail_run(error)
        finally:
            for thread in self._threads:
                thread.cancel()

    async def _offload(self, work: Callable[..., Any], *arguments: Any) -> Any:
        """Like `asyncio.to_thread`: the work goes on when its caller is cancelled."""
        thread = self._context.loop.create_task(run_blocking(partial(work, *arguments)), name=self._name)
        self._threads[thread] = None
        thread.add_done_callback(self._thread_ended)
        return await asyncio.shield(thread)

    def _thread_ended(self, thread: asyncio.Task[Any]) -> None:
        del self._threads[thread]
        if not thread.cancelled():
            thread.exception()  # nobody may be waiting for the result any more

    def _log(self, text: str) -> None:
        self._context.trace.note(self._name, "event", text)

    def _log_removal(self, removal: Removal) -> None:
        if removal.files:
            self._log(f"removes {removal.files} files")
