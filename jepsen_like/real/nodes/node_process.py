"""The entry point of a node under test: `python -m jepsen_like.real.nodes.node_process SETTING`.

SETTING is a `Setting` in JSON. The process reads control messages from standard input, responds on standard output,
and exits when standard input closes. Log events go to standard error, as with `raftlog serve`.
"""

import asyncio
import logging
import os
import signal
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TypeAlias, TypeVar

import msgspec
import uvloop

from jepsen_like.faults import (
    CompactEvents,
    DiskFails,
    DiskFull,
    DiskSlow,
    DiskStall,
    Drift,
    Failpoint,
    RejectSubscribers,
    WallJump,
)
from jepsen_like.injection.inside_node import POLL_SECONDS, apply_limits, compact_events
from jepsen_like.injection.time_advance import reach_times
from jepsen_like.injection.unseen_exceptions import unseen_exception_in
from jepsen_like.real.control import (
    DIRECT_PORT,
    Begin,
    Done,
    End,
    ProcessFault,
    ReachTimes,
    SaveCoverage,
    SetTimeOffset,
    Setting,
)
from jepsen_like.real.nodes.broken_builds import NODES
from jepsen_like.real.nodes.credentials import Credentials
from jepsen_like.real.nodes.faulty_clock import FaultyClock
from jepsen_like.real.nodes.faulty_disk import FaultyDisk
from jepsen_like.real.outside_calls import redirect_outside_calls
from jepsen_like.util.coverage_support import start_in_node
from raftlog.admin import Joining
from raftlog.admin.bootstrap import InitialCluster
from raftlog.core.settings import Settings
from raftlog.machine.code.sources import pinned_imports
from raftlog.server import Address, ServeOptions, Server
from raftlog.server.errors import CannotServe
from raftlog.server.machine_loader import load_further_machine, load_machine
from raftlog.server.options import DiskFactory
from raftlog.server.ports import Ports
from raftlog.server.runtime.terminal import ShownRecords, connect_terminal, log_stream
from raftlog.storage import Disk
from raftlog.storage.local_disk import LocalDisk
from raftlog.testing.volatile_disk import UnsyncedDisk, VolatileDisk
from raftlog.util.clock import SystemClock
from raftlog.util.failpoints import BadRule, Failpoints
from raftlog.util.process import hash_seed

F = TypeVar("F")
_Request: TypeAlias = Begin | End | ReachTimes | SetTimeOffset | SaveCoverage

_LIMIT_SECONDS = 5.0
DISKS: Mapping[str, DiskFactory] = {
    "local": LocalDisk,
    "volatile": VolatileDisk,
    "unsynced": UnsyncedDisk,
}


class _CheckingPorts(Ports):
    """Checks and deploys changed classes, although the server takes a disk with faults for a simulated one."""

    def sources_folder(self, folder: Path | None) -> Path:
        return self._options.data_dir


class NodeProcess:
    """A raftlog server that injects disk faults, clock faults and failpoints into itself on request."""

    def __init__(self, setting: Setting) -> None:
        self._setting = setting
        self._clock = FaultyClock(SystemClock())
        self._time_offset = setting.time_offset
        self._clock.jump(setting.time_offset)
        self._coverage = None if setting.coverage is None else start_in_node(setting.coverage)
        self._failpoints = Failpoints()
        self._lasting: list[ProcessFault] = []
        self._disk: FaultyDisk
        self._server: Server
        # What a state machine prints goes to the log, and not among the responses.
        self._responses = os.dup(1)
        os.dup2(2, 1)
        self._requests = sys.stdin
        self._is_watched = connect_terminal(partial(log_event, fields={}))
        if self._is_watched:
            logging.basicConfig(handlers=[logging.StreamHandler(log_stream()), ShownRecords()])

    async def run(self) -> None:
        """Serve until standard input ends or SIGTERM arrives."""
        loop = asyncio.get_running_loop()
        messages = asyncio.StreamReader()
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(messages), self._requests)
        ended = asyncio.Event()
        loop.add_signal_handler(signal.SIGTERM, ended.set)
        self._server = Server(self.options(), clock=self._clock, on_event=self._on_event)
        if self._setting.checks_classes:
            self._server._ports = _CheckingPorts(self._server.options)
        async with self._server, asyncio.TaskGroup() as tasks:
            reading = tasks.create_task(self._read(messages, ended))
            await ended.wait()
            reading.cancel()
            self._disk.release("sync")  # the shutdown writes to the log

    def save_coverage(self) -> None:
        if self._coverage is not None:
            self._coverage.save()

    def options(self) -> ServeOptions:
        """Build the server's options from the `Setting`."""
        setting = self._setting
        listen = Address.parse(setting.listen)
        credentials = Credentials(Path(setting.credentials)) if setting.credentials else None
        return ServeOptions(
            data_dir=Path(setting.directory),
            name=setting.name,
            listen=listen,
            direct_port=(0 if listen.loopback else DIRECT_PORT) if setting.direct else None,
            http=Address.parse(setting.http) if setting.http else None,
            front_end=Address.parse(setting.front_end) if setting.front_end else None,
            insecure=True,  # loopback, or a network namespace that only this host reaches
            tls=credentials.node if credentials else None,
            access=credentials.access_list if credentials else None,
            machine=load_machine(setting.machine),
            machine_name=setting.machine_name,
            further_machines={
                name: load_further_machine(spec) for name, spec in setting.further_machines.items()
            },
            accept_code=setting.accept_code,
            explains_faults=self._is_watched,
            disk_factory=self._open_disk,
            failpoints=self._failpoints,
            routes=setting.routes,
            join=Joining(via=setting.join) if setting.join else None,
            cluster=InitialCluster(setting.cluster, len(setting.cluster)) if setting.cluster else None,
            settings=msgspec.convert(setting.timing, Settings),
        )

    def _on_event(self, text: str, fields: Mapping[str, object]) -> None:
        if self._setting.exceptions_file and (exception := unseen_exception_in(text, fields)):
            with Path(self._setting.exceptions_file).open("ab", buffering=0) as file:
                file.write(msgspec.json.encode(exception) + b"\n")
        log_event(text, fields)

    def _open_disk(self, directory: Path) -> Disk:
        self._disk = FaultyDisk(DISKS[self._setting.disk](directory))
        return self._disk

    async def _read(self, messages: asyncio.StreamReader, ended: asyncio.Event) -> None:
        while line := await messages.readline():
            message: _Request = msgspec.json.decode(line, type=_Request)
            done = Done(message.number)
            match message:
                case Begin():
                    done = Done(message.number, await self._begin(message.fault))
                case End():
                    self._end(message.fault)
                case ReachTimes():
                    done = Done(message.number, times=await reach_times(self._server.node, message.targets))
                case SetTimeOffset():
                    self._clock.jump(message.offset - self._time_offset)
                    self._time_offset = message.offset
                case SaveCoverage():
                    self.save_coverage()
            if isinstance(message, Begin | End):
                with suppress(TimeoutError):  # a hanging disk keeps the log busy
                    async with asyncio.timeout(_LIMIT_SECONDS):
                        await self._reach_limits()
            os.write(self._responses, msgspec.json.encode(done) + b"\n")
        ended.set()

    async def _begin(self, fault: ProcessFault) -> str:
        """Inject a fault. Return an error message, or an empty string on success."""
        match fault:
            case DiskFails():
                self._disk.fail_once(fault.operation)
            case WallJump():
                self._clock.jump(fault.by)
            case Failpoint():
                try:
                    self._failpoints.arm(fault.arm)
                except BadRule as bad:
                    return str(bad)
            case CompactEvents():
                return await compact_events(self._server)
            case _:
                self._lasting.append(fault)
                self._apply_lasting()
        return ""

    def _end(self, fault: ProcessFault | None) -> None:
        """End a fault. With None, end all faults except jumps of the clock."""
        if fault is None:
            self._lasting.clear()
        elif fault in self._lasting:
            self._lasting.remove(fault)
        elif isinstance(fault, WallJump):
            self._clock.jump(-fault.by)
        self._apply_lasting()
        if fault is None or isinstance(fault, Failpoint):
            for rule in self._failpoints.rules:
                self._failpoints.disarm(rule.name)

    def _apply_lasting(self) -> None:
        """Set the disk and the clock as the lasting faults require. Of overlapping faults, the newest counts."""
        slow, drift = self._newest(DiskSlow), self._newest(Drift)
        (self._disk.hold if self._newest(DiskStall) else self._disk.release)("sync")
        self._disk.latency = slow.latency / 1e6 if slow else 0.0
        self._disk.full = self._newest(DiskFull) is not None
        self._clock.drift(drift.ppm if drift else 0)

    async def _reach_limits(self) -> None:
        is_full, rejects = self._disk.full, self._newest(RejectSubscribers) is not None
        while not apply_limits(self._server, is_disk_full=is_full, rejects_subscribers=rejects):
            if not (is_full or rejects):
                return
            await asyncio.sleep(POLL_SECONDS)

    def _newest(self, kind: type[F]) -> F | None:
        return next((fault for fault in reversed(self._lasting) if isinstance(fault, kind)), None)


def log_event(text: str, fields: Mapping[str, object]) -> None:
    """Write a timestamped log event to standard error."""
    shown = " ".join(f"{name}={value}" for name, value in fields.items())
    log_stream().write(f"{SystemClock().wall() / 1_000_000:.6f} {text} {shown}\n")
    log_stream().flush()


def main(node: type[NodeProcess] = NodeProcess) -> None:
    """Run the node that the `Setting` on the command line describes."""
    hash_seed.claim()
    setting = msgspec.json.decode(sys.argv[1], type=Setting)
    if setting.broken:
        NODES[setting.broken]()
    process = node(setting)
    redirect_outside_calls(setting.outside, setting.outside_socket)
    with pinned_imports(), asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        try:
            runner.run(process.run())
        except* CannotServe as errors:
            log_event(str(errors.exceptions[0]), {})
            sys.exit(1)
        finally:
            process.save_coverage()


if __name__ == "__main__":
    main()
