"""Several `raftlog lock` that compete for a lock of three real nodes, behind proxies that can cut one of them off."""

import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple, TypeVar

from tests.support import ROOT
from tests.support.polling import wait_until
from tests.support.processes import RunningNode, raftlog, running_node

T = TypeVar("T")

WORKER = """
import os, sys, time
file = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND)
while True:
    os.write(file, f"{os.environ['RAFTLOG_LOCK_TOKEN']} {sys.argv[2]} {os.getpid()} {os.getppid()} {time.monotonic()}\\n".encode())
    time.sleep(0.02)
"""  # noqa: E501


class Write(NamedTuple):
    """A worker's request to the resource."""

    token: int
    contender: int
    worker: int
    guard: int
    time: float


def start_lock(*arguments: str | Path, **options: object) -> subprocess.Popen[str]:
    """A process of `raftlog lock`."""
    command = [sys.executable, "-m", "raftlog", "lock", *map(str, arguments)]
    return subprocess.Popen(command, cwd=ROOT, text=True, **{"stdin": subprocess.DEVNULL, **options})


class Proxy:
    """Passes connections on to a node, but holds back what belongs to the processes in `cut`."""

    def __init__(self, owner_of: Callable[[int], int], cut: set[int]) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self._owner_of, self._cut = owner_of, cut

    def serve(self, target: str) -> None:
        """Until the listener is shut down."""
        with self.listener, suppress(OSError):
            while True:
                near, (_, port) = self.listener.accept()
                threading.Thread(target=self._connect, args=(near, port, target), daemon=True).start()

    def _connect(self, near: socket.socket, port: int, target: str) -> None:
        owner = self._owner_of(port)
        with (
            near,
            suppress(OSError),
            socket.create_connection(("127.0.0.1", int(target.split(":")[1]))) as far,
        ):
            back = threading.Thread(target=self._pass, args=(far, near, owner), daemon=True)
            back.start()
            self._pass(near, far, owner)
            back.join()

    def _pass(self, source: socket.socket, sink: socket.socket, owner: int) -> None:
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                wait_until(lambda: owner not in self._cut)
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class Contest:
    """The resource is a file: requests arrive in the order of its lines."""

    def __init__(self, resource: Path, ttl: float) -> None:
        resource.touch()
        self._resource, self._ttl = resource, ttl
        self.nodes: dict[str, RunningNode] = {}
        self.contenders: list[subprocess.Popen[str]] = []
        self.cut: set[int] = set()
        self._writes: list[Write] = []
        self._parsed_bytes = 0

    @property
    def flags(self) -> list[str]:
        return [part for address in self.nodes for part in ("--node", address)]

    def add_contender(self) -> None:
        worker = (sys.executable, "-IS", "-c", WORKER, self._resource, str(len(self.contenders)))
        self.contenders.append(start_lock("job", *self.flags, "--ttl", str(self._ttl), "--", *worker))

    def keep_contenders(self, count: int) -> None:
        """Start contenders until `count` are running. On a busy host, a holder may lose its lease and exit."""
        for _ in range(count - sum(process.poll() is None for process in self.contenders)):
            self.add_contender()

    def writes(self) -> list[Write]:
        # Parse only new lines: the nodes' traffic passes through threads of this process, which need the GIL.
        with self._resource.open("rb") as file:
            file.seek(self._parsed_bytes)
            for line in file.read().split(b"\n")[:-1]:
                *numbers, time = line.split()
                self._writes.append(Write(*map(int, numbers), float(time)))
                self._parsed_bytes += len(line) + 1
        return list(self._writes)

    def first_after(self, token: int) -> Write:
        """The first request with a greater token, as soon as there is one."""

        def first() -> Write | None:
            self.keep_contenders(2)  # the last holder may be stopped
            return next((write for write in self.writes() if write.token > token), None)

        return wait_until(first, what=f"a token above {token}")

    def refused(self) -> list[Write]:
        """The requests that came with a smaller token than an earlier one."""
        newest, refused = 0, []
        for write in self.writes():
            refused += [write] if write.token < newest else []
            newest = max(newest, write.token)
        return refused

    def owner_of(self, port: int) -> int:
        """The contender's process that has this local port; 0: none."""
        tables = [Path("/proc/net", name) for name in ("tcp", "tcp6")]
        rows = [line.split() for table in tables if table.exists() for line in table.read_text().splitlines()]
        sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}")}
        for process in self.contenders:
            with suppress(OSError):  # the process has just ended
                for link in Path(f"/proc/{process.pid}/fd").iterdir() if process.returncode is None else ():
                    with suppress(OSError):
                        if os.readlink(link) in sockets:
                            return process.pid
        return 0

    def end(self) -> None:
        self.cut.clear()
        for process in self.contenders:
            process.send_signal(signal.SIGKILL)
            process.wait()


@contextmanager
def contest_in(directory: Path, ttl: float, node_flags: tuple[str, ...] = ()) -> Iterator[Contest]:
    """A contest without contenders yet."""
    contest = Contest(directory / "resource", ttl)
    with ExitStack() as stack:
        proxies = [Proxy(contest.owner_of, contest.cut) for _ in range(3)]
        for number, proxy in enumerate(proxies):
            stack.callback(proxy.listener.shutdown, socket.SHUT_RDWR)
            flags = ("--machine", "locks", "--advertise", proxy.address, *node_flags)
            contest.nodes[proxy.address] = stack.enter_context(running_node(directory / f"n{number}", *flags))
        for proxy in proxies:
            target = str(contest.nodes[proxy.address].event("listening")["address"])
            threading.Thread(target=proxy.serve, args=(target,), daemon=True).start()
        wait_until(lambda: raftlog("init", *contest.nodes).code == 0)
        stack.callback(contest.end)
        yield contest
