"""The test runner's handle on one node process: starts and signals the process, and sends it control messages.

`ProcessCluster` has one `Host` per node. The code that runs inside the process is in `node_process`.
"""

import asyncio
import os
import shutil
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from jepsen_like.injection.time_advance import NodeTimes, Targets
from jepsen_like.real.control import (
    Begin,
    ControlMessage,
    Done,
    End,
    ProcessFault,
    ReachTimes,
    SaveCoverage,
    SetTimeOffset,
    Setting,
)
from jepsen_like.real.nodes.child_process import ChildProcess
from jepsen_like.real.system import HostFailed
from raftlog.core.ids import Micros
from raftlog.server.runtime.internal_errors import STRICT_VARIABLE
from raftlog.util.process import hash_seed
from raftlog.util.worker import refuse_if_importing

COMMAND = (sys.executable, "-m", "jepsen_like.real.nodes.node_process")
_RESPONSE_SECONDS = 30.0
_SAVE_SECONDS = 10.0
"""How long a kill waits for the coverage data of a node, which may be stuck."""


class Host(ChildProcess):
    """A node that runs as a local child process. Implements `NodeUnderTest`."""

    def __init__(
        self,
        setting: Setting,
        command: Sequence[str] = COMMAND,
        *,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        """Describe a node without starting it.

        The process runs `command` with `setting` as the last argument. Both attributes may be changed between
        starts. If `environment` is None, the process inherits the environment of this process, and an internal
        error stops the node, so that the run fails.
        """
        super().__init__()
        self.setting = setting
        self._environment = {**os.environ, STRICT_VARIABLE: "1"} if environment is None else environment
        self.command = tuple(command)
        self.within: Sequence[str] = ()
        """The command prefix that runs `command` in a network namespace, from `Network.within`."""
        self._response_reader: asyncio.Task[None] | None = None
        self._pending: dict[int, asyncio.Future[Done]] = {}
        self._last_message_number = 0
        self._faults: list[ProcessFault] = []
        self._starting = asyncio.Lock()
        self.wiped = False

    @property
    def name(self) -> str:
        return self.setting.name

    @property
    def address(self) -> str:
        return self.setting.listen

    @property
    def directory(self) -> Path:
        return Path(self.setting.directory)

    @property
    def disk(self) -> str:
        return self.setting.disk

    @property
    def log(self) -> Path:
        return self.directory.with_suffix(".log")

    # -- the process

    async def start(self) -> None:
        """Start the node's process, unless the node is already running."""
        async with self._starting:
            if not self.runs:
                await self._start()

    async def _start(self) -> None:
        refuse_if_importing()
        self.directory.parent.mkdir(parents=True, exist_ok=True)
        encoded = msgspec.json.encode(self.setting).decode()
        with self.log.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                *self.within,
                *self.command,
                encoded,
                stdin=PIPE,
                stdout=PIPE,
                stderr=log,
                process_group=0,
                env={**self._environment, **hash_seed.variables_for_nodes(self.directory.parent.glob("*/"))},
            )
        self._response_reader = asyncio.create_task(
            self._read_responses(self._process), name=f"answers of {self.name}"
        )
        self.paused = False
        for fault in self._faults:
            self._post(Begin(fault=fault))

    async def wait(self) -> int | None:
        """Wait for the process to exit and return the exit code, or return None if there is no process."""
        process, response_reader = self._process, self._response_reader
        if process is None:
            return None
        code = await process.wait()
        if process.stdin is not None:
            process.stdin.close()
        if response_reader is not None:
            await response_reader
        # Another task may have restarted the node during the awaits above.
        if process is self._process:
            self._process = self._response_reader = None
            self.paused = False
        return code

    async def kill(self) -> None:
        await self._save_coverage()
        await super().kill()

    async def pause(self) -> None:
        await self._save_coverage()  # the node may be killed while it is paused
        await super().pause()

    async def _save_coverage(self) -> None:
        if self.setting.coverage is not None and not self.paused:
            await self._tell_if_possible(SaveCoverage(), _SAVE_SECONDS)

    async def wipe(self) -> None:
        """Kill the node and delete its data directory."""
        await self.kill()
        shutil.rmtree(self.directory)
        self.wiped = True

    # -- control messages

    async def add_fault(self, fault: ProcessFault) -> None:
        """Inject a fault into the node's process and into all its later processes, until `remove_fault`."""
        self._faults.append(fault)
        await self._tell_if_possible(Begin(fault=fault))

    async def remove_fault(self, fault: ProcessFault) -> None:
        self._faults.remove(fault)
        await self._tell_if_possible(End(fault=fault))

    async def reach_times(self, targets: Targets) -> NodeTimes:
        """Run `reach_times` in the node. A node that is down or paused knows no groups."""
        if not self.paused:
            with suppress(HostFailed, TimeoutError):
                async with asyncio.timeout(_RESPONSE_SECONDS):
                    return (await self._request(ReachTimes(targets=dict(targets)))).times
        return {}

    async def move_wall_clock(self, by: Micros) -> None:
        """Set the wall clock of the node's process, and of all its later processes, forward for good."""
        async with self._starting:
            self.setting = msgspec.structs.replace(self.setting, time_offset=self.setting.time_offset + by)
        await self._tell_if_possible(SetTimeOffset(offset=self.setting.time_offset))

    async def _tell_if_possible(self, message: ControlMessage, seconds: float = _RESPONSE_SECONDS) -> None:
        if self.paused:
            self._post(message)
            return
        # The node may be paused or killed meanwhile. It then gets the message later, or `_faults` at its start.
        with suppress(HostFailed, TimeoutError):
            async with asyncio.timeout(seconds):
                await self.tell(message)

    def _post(self, message: ControlMessage) -> None:
        """Send a control message without waiting for its response."""
        if self._process is not None and self._process.stdin is not None:
            self._process.stdin.write(msgspec.json.encode(message) + b"\n")

    async def tell(self, message: ControlMessage) -> None:
        """Send a control message, and wait until the node has executed it.

        Raises:
            HostFailed: the node is not running, exits before it responds, or reports an error.
        """
        await self._request(message)

    async def _request(self, message: ControlMessage) -> Done:
        if self._process is None or self._process.stdin is None or not self.runs:
            raise HostFailed(f"{self.name} does not run")
        self._last_message_number += 1
        numbered = msgspec.structs.replace(message, number=self._last_message_number)
        response = self._pending[self._last_message_number] = asyncio.Future[Done]()
        with suppress(ConnectionError):
            self._post(numbered)
            await self._process.stdin.drain()
        if (done := await asyncio.shield(response)).problem:
            raise HostFailed(f"{self.name} did not carry out {message}: {done.problem}")
        return done

    async def _read_responses(self, process: Process) -> None:
        """Match the node's responses to pending control messages, and fail the rest when the node exits."""
        assert process.stdout is not None, "the process was started with stdout=PIPE"
        while line := await process.stdout.readline():
            done = msgspec.json.decode(line, type=Done)
            if (waiting := self._pending.pop(done.number, None)) is not None:
                waiting.set_result(done)
        for number, waiting in self._pending.items():
            waiting.set_result(Done(number, "its process has ended"))
        self._pending.clear()
