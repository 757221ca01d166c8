"""The entry point of a node under test: `python -m jepsen_like.real.nodes.node_process SETTING`.

SETTING is a `Setting` in JSON. The process reads control messages from standard input, responds on standard output,
and exits when standard input closes. Log events go to standard error, as with `raftlog serve`.
"""

import asyncio
import signal
import sys
from collections.abc import Mapping
from pathlib import Path

import msgspec
import uvloop

from jepsen_like.faults import DiskFails, DiskFull, DiskSlow, DiskStall, Drift, Failpoint, WallJump
from jepsen_like.real.control import DIRECT_PORT, Begin, Done, End, ProcessFault, Setting
from jepsen_like.real.nodes.broken_builds import NODES
from jepsen_like.real.nodes.faulty_clock import FaultyClock
from jepsen_like.real.nodes.faulty_disk import FaultyDisk
from jepsen_like.real.outside_calls import redirect_outside_calls
from raftlog.admin import Joining
from raftlog.server import Address, ServeOptions, Server
from raftlog.server.machine_loader import load_further_machine, load_machine
from raftlog.server.options import DiskFactory
from raftlog.storage import Disk
from raftlog.storage.local_disk import LocalDisk
from raftlog.testing.volatile_disk import UnsyncedDisk, VolatileDisk
from raftlog.util.clock import SystemClock
from raftlog.util.failpoints import BadRule, Failpoints

DISKS: Mapping[str, DiskFactory] = {
    "local": LocalDisk,
    "volatile": VolatileDisk,
    "unsynced": UnsyncedDisk,
}


class NodeProcess:
    """A raftlog server that injects disk faults, clock faults and failpoints into itself on request."""

    def __init__(self, setting: Setting) -> None:
        self._setting = setting
        self._clock = FaultyClock(SystemClock())
        self._failpoints = Failpoints()
        self._disk: FaultyDisk

    async def run(self) -> None:
        """Serve until standard input ends or SIGTERM arrives."""
        loop = asyncio.get_running_loop()
        messages = asyncio.StreamReader()
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(messages), sys.stdin)
        ended = asyncio.Event()
        loop.add_signal_handler(signal.SIGTERM, ended.set)
        async with (
            Server(self.options(), clock=self._clock, on_event=log_event),
            asyncio.TaskGroup() as tasks,
        ):
            reading = tasks.create_task(self._read(messages, ended))
            await ended.wait()
            reading.cancel()

    def options(self) -> ServeOptions:
        """Build the server's options from the `Setting`."""
        setting = self._setting
        return ServeOptions(
            data_dir=Path(setting.directory),
            name=setting.name,
            listen=Address.parse(setting.listen),
            direct_port=DIRECT_PORT if setting.direct else None,
            http=Address.parse(setting.http) if setting.http else None,
            front_end=Address.parse(setting.front_end) if setting.front_end else None,
            insecure=True,  # loopback, or a network namespace that only this host reaches
            machine=load_machine(setting.machine),
            machine_name=setting.machine_name,
            further_machines={
                name: load_further_machine(spec) for name, spec in setting.further_machines.items()
            },
            disk_factory=self._open_disk,
            failpoints=self._failpoints,
            routes=setting.routes,
            join=Joining(via=setting.join) if setting.join else None,
        )

    def _open_disk(self, directory: Path) -> Disk:
        self._disk = FaultyDisk(DISKS[self._setting.disk](directory))
        return self._disk

    async def _read(self, messages: asyncio.StreamReader, ended: asyncio.Event) -> None:
        while line := await messages.readline():
            message = msgspec.json.decode(line, type=Begin | End)
            problem = ""
            match message:
                case Begin():
                    problem = self._begin(message.fault)
                case End():
                    self._end(message.fault)
            sys.stdout.write(msgspec.json.encode(Done(message.number, problem)).decode() + "\n")
            sys.stdout.flush()
        ended.set()

    def _begin(self, fault: ProcessFault) -> str:
        """Inject a fault. Return an error message, or an empty string on success."""
        match fault:
            case DiskStall():
                self._disk.hold("sync")
            case DiskSlow():
                self._disk.latency = fault.latency / 1_000_000
            case DiskFull():
                self._disk.full = True
            case DiskFails():
                self._disk.fail_once(fault.operation)
            case WallJump():
                self._clock.jump(fault.by)
            case Drift():
                self._clock.drift(fault.ppm)
            case Failpoint():
                try:
                    self._failpoints.arm(fault.arm)
                except BadRule as bad:
                    return str(bad)
        return ""

    def _end(self, fault: ProcessFault | None) -> None:
        """End a fault, or all faults if `fault` is None. One-off faults, such as a clock jump, are not undone."""
        if fault is None or isinstance(fault, DiskStall):
            self._disk.release("sync")
        if fault is None or isinstance(fault, DiskSlow):
            self._disk.latency = 0.0
        if fault is None or isinstance(fault, DiskFull):
            self._disk.full = False
        if fault is None or isinstance(fault, Drift):
            self._clock.drift(0)
        if fault is None or isinstance(fault, Failpoint):
            for rule in self._failpoints.rules:
                self._failpoints.disarm(rule.name)


def log_event(text: str, fields: Mapping[str, object]) -> None:
    """Write a timestamped log event to standard error."""
    shown = " ".join(f"{name}={value}" for name, value in fields.items())
    sys.stderr.write(f"{SystemClock().wall() / 1_000_000:.6f} {text} {shown}\n")
    sys.stderr.flush()


def main(node: type[NodeProcess] = NodeProcess) -> None:
    """Run the node that the `Setting` on the command line describes."""
    setting = msgspec.json.decode(sys.argv[1], type=Setting)
    if setting.broken:
        NODES[setting.broken]()
    redirect_outside_calls(setting.outside, setting.outside_socket)
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(node(setting).run())


if __name__ == "__main__":
    main()
