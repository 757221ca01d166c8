"""Answers the console's point-in-time queries, using a subprocess that restores state from the cluster's archive."""

import asyncio
import sys
import tempfile
from contextlib import ExitStack
from typing import Any

from raftlog.admin import StatusReply
from raftlog.admin.reports.status import known_archives
from raftlog.machine.calls import decode_result, encode_call
from raftlog.machine.method import Method
from raftlog.machine.result import Result
from raftlog.server.console.past import PastQueries, PastUnavailable
from raftlog.server.console.status_poller import StatusPoller
from raftlog.util.process import hash_seed
from raftlog.util.worker import Worker, WorkerEnded

_PROGRAM = "raftlog.recovery.archive.query_worker"
_TIMEOUT_SECONDS = 300.0
_IDLE_SECONDS = 120.0
"""Idle time after which the subprocess is stopped to free its memory."""


class PastReader(PastQueries):
    """Runs queries on past states in a single subprocess, which holds one state machine at one moment."""

    def __init__(self, poller: StatusPoller) -> None:
        super().__init__(poller)
        self._lock = asyncio.Lock()
        self._worker: Worker | None = None
        self._loaded: tuple[str, str] | None = None
        """The (state machine name, moment) that the subprocess has loaded."""
        self._stack = ExitStack()
        self._cleanups: list[asyncio.Future[None]] = []
        self._idle_timer: asyncio.TimerHandle | None = None

    async def call(
        self, machine: str, moment: str, query: Method[..., ..., Any], /, *args: Any, **kwargs: Any
    ) -> Any:
        """Run a query on the state that `machine` had at `moment`, and return the result as `Client.call` does.

        Raises:
            PastUnavailable: there is no archive, or the moment cannot be restored from it. An argument that no call
                can hold, such as an integer beyond 64 bits, also raises this error.
        """
        try:
            body = encode_call(query.without_conversion(), *args, **kwargs)
        except (TypeError, ValueError) as error:
            raise PastUnavailable(str(error)) from None
        async with self._lock:
            if self._loaded != (machine, moment):
                await self._open(machine, moment)
            response = await self._exchange(body)
        if isinstance(response, str):
            raise PastUnavailable(response)
        return decode_result(query, response)

    async def aclose(self) -> None:
        """Stop the subprocess and delete its files."""
        if self._worker is not None:
            self._worker.kill()
        async with self._lock:
            self._stop_worker()
            await asyncio.gather(*self._cleanups)

    async def _open(self, machine: str, moment: str) -> None:
        """Start a new subprocess, and have it restore `machine` at `moment`, trying the freshest archive first."""
        self._stop_worker()
        statuses = await self._poller.statuses()
        own_status = statuses.get(self._poller.address)
        archives = sorted(known_archives(statuses), key=lambda archive: archive.lag_seconds)
        if not archives or not isinstance(own_status, StatusReply):
            raise PastUnavailable("this node knows of no archive: `raftlog archive` writes one")
        try:
            scratch = tempfile.TemporaryDirectory(prefix="raftlog-", ignore_cleanup_errors=True)
            command = [sys.executable, "-m", _PROGRAM, self._stack.enter_context(scratch)]
            self._worker = self._stack.enter_context(
                Worker(command, hash_seed=hash_seed.current(), own_group=True)
            )
        except OSError as error:
            raise PastUnavailable(f"no process could be started to read the archive: {error}") from error
        locations = [archive.place for archive in archives]
        if refusal := await self._exchange((locations, own_status.cluster_id, machine, moment)):
            self._stop_worker()
            raise PastUnavailable(str(refusal))
        self._loaded = machine, moment

    async def _exchange(self, message: object) -> Result | str:
        worker, loop = self._worker, asyncio.get_running_loop()
        assert worker is not None, "the subprocess must be started first"

        def exchange() -> Result | str:
            worker.send(message)
            return worker.receive(Result | str)  # type: ignore[arg-type]

        if self._idle_timer is not None:
            self._idle_timer.cancel()
        # Count as not loaded until the response arrives. After a cancellation a stale response would be pending,
        # so the next call must restart the subprocess.
        loaded, self._loaded = self._loaded, None
        kill_timer = loop.call_later(_TIMEOUT_SECONDS, worker.kill)
        try:
            response = await asyncio.to_thread(exchange)
        except WorkerEnded as ended:
            self._stop_worker()
            raise PastUnavailable(
                f"the process that reads the archive {ended}; `raftlog at` has no time limit"
            ) from ended
        finally:
            kill_timer.cancel()
        self._loaded, self._idle_timer = loaded, loop.call_later(_IDLE_SECONDS, self._stop_worker)
        return response

    def _stop_worker(self) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        if self._worker is not None:
            self._worker.kill()
        self._worker = self._loaded = self._idle_timer = None
        # Clean up in a thread, because the files may be large.
        cleanup = asyncio.get_running_loop().run_in_executor(None, self._stack.pop_all().close)
        self._cleanups = [*(future for future in self._cleanups if not future.done()), cleanup]
