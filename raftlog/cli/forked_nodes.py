"""Starts the first nodes of `raftlog cluster` as forks of that command, so that raftlog is imported once.

Forks share the addresses of objects and whatever a module has computed at its import, which would hide a class that
depends on those. So only a cluster of ready-made classes starts this way.
"""

import gc
import os
import signal
import sys
import threading
import traceback
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from importlib import import_module
from pathlib import Path
from typing import BinaryIO, NamedTuple, NoReturn

from raftlog.admin.local_cluster import LocalCluster
from raftlog.admin.node_process import Process, module_command, node_environment
from raftlog.util.files.private_files import private_opener
from raftlog.util.process import hash_seed
from raftlog.util.process.fork_safety import is_grpc_running
from raftlog.util.worker.process import read_frame, write_frame


class _Start(NamedTuple):
    arguments: Sequence[str]
    log: str
    environment: Mapping[str, str]


@contextmanager
def forked_nodes(cluster: LocalCluster) -> Iterator[None]:
    """Let the cluster's next nodes be forks of this process, if forking is safe. Enter this before any event loop."""
    if sys.platform != "linux" or threading.active_count() > 1 or is_grpc_running():
        yield
        return
    import_module("raftlog.cli.commands.serve")
    import_module("raftlog.server.runtime.build_info").source_digest()
    gc.freeze()  # a collection would copy every page
    forks, new_interpreter = list[_Fork](), cluster.launch
    with suppress(OSError):
        for _ in range(cluster.first_size):
            forks.append(_Fork(forks))

    def launch(arguments: Sequence[str], log: Path) -> Process:
        if not forks:
            return new_interpreter(arguments, log)
        fork = forks.pop()
        with suppress(BrokenPipeError):  # the cluster reports the exit
            write_frame(fork.stdin, _Start(arguments, str(log), node_environment(cluster.variables)))
            fork.stdin.flush()
        return fork

    cluster.launch = launch
    try:
        yield
    finally:
        for fork in forks:
            fork.stdin.close()
            fork.wait()


class _Fork:
    """A child process that waits for a `_Start` on its standard input, and then becomes a node."""

    def __init__(self, siblings: Sequence[_Fork]) -> None:
        reader, writer = os.pipe()
        self._code: int | None = None
        self.pid = os.fork()
        if not self.pid:
            _become_node(reader, [writer, *(sibling.stdin.fileno() for sibling in siblings)])
        os.close(reader)
        self.stdin: BinaryIO = os.fdopen(writer, "wb")

    def poll(self) -> int | None:
        return self._collect(os.WNOHANG)

    def wait(self) -> int | None:
        return self._collect(0)

    def send_signal(self, number: int, /) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def _collect(self, options: int) -> int | None:
        if self._code is None:
            pid, status = os.waitpid(self.pid, options)
            self._code = os.waitstatus_to_exitcode(status) if pid else None
        return self._code


def _become_node(requests: int, others: Sequence[int]) -> NoReturn:
    code = 1
    try:
        os.setpgid(0, 0)  # Ctrl-C reaches only the parent
        signal.signal(signal.SIGINT, signal.default_int_handler)
        for descriptor in others:
            os.close(descriptor)
        os.dup2(requests, 0)
        os.close(requests)
        with open(0, "rb", closefd=False) as stream:
            start = read_frame(stream, _Start)
        if start is not None:
            arguments, log, environment = start
            with open(log, "ab", opener=private_opener) as file:
                os.dup2(file.fileno(), 1)
                os.dup2(file.fileno(), 2)
            os.environ.clear()
            os.environ.update(environment)
            hash_seed.claim(module_command("raftlog", arguments))
            code = import_module("raftlog.cli.app").run(list(arguments))
    except BaseException:  # noqa: BLE001 - the child must never return into the parent's code
        traceback.print_exc()
    finally:
        os._exit(code)
