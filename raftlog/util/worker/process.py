"""`Worker` and `ParentProcess`, the two ends of the message channel between a process and its subprocess.

Messages travel over the subprocess's standard input and output. Each frame is a little-endian u32 length followed
by MessagePack.
"""

import gc
import os
import signal
import struct
import subprocess
import sys
import tempfile
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from types import TracebackType
from typing import BinaryIO, Self, TypeVar, cast

import msgspec

from raftlog.util.first_run import redirect_breakpoints
from raftlog.util.picklable_error import Portable
from raftlog.util.process.process_limits import enlarge_main_stack
from raftlog.util.worker.machine_import import refuse_if_importing

T = TypeVar("T")

_LENGTH = struct.Struct("<I")
_SHOWN_BYTES = 4_000
"""The number of bytes at the end of a worker's standard error that `WorkerEnded.output` keeps."""
_SHOWN_CHARACTERS = 400
"""The max length of the last line of standard error in a `WorkerEnded` message."""


class Worker:
    """A subprocess that exchanges MessagePack messages with this process, and has the same import path.

    Entering the context manager starts the subprocess. Leaving it closes the subprocess's input and waits for it to
    exit; on an exception the subprocess is killed. `kill` may be called from any thread, all other methods from one
    thread.

    Example:
        with Worker([sys.executable, "-m", "myapp.doubler"], hash_seed=1) as worker:
            worker.send(21)
            assert worker.receive(int) == 42
    """

    def __init__(
        self,
        command: Sequence[str],
        *,
        hash_seed: int,
        time_zone: str | None = None,
        shows_errors: bool = False,
        own_group: bool = False,
    ) -> None:
        """Configure the subprocess without starting it.

        Args:
            command: the command line of a program that uses `ParentProcess`.
            hash_seed: the subprocess's `PYTHONHASHSEED`.
            time_zone: the subprocess's `TZ`, or None to inherit the time zone.
            shows_errors: pass standard error through, instead of capturing it for `WorkerEnded`.
            own_group: start a new process group, so that Ctrl-C in the terminal does not reach the subprocess.
        """
        if command[0] == sys.executable:  # inherit interpreter flags such as -O and -W
            command = (command[0], *subprocess._args_from_interpreter_flags(), *command[1:])  # type: ignore[attr-defined]
        self._command = command
        self._environment = {
            **os.environ,
            "PYTHONHASHSEED": str(hash_seed),
            "PYTHONPATH": os.pathsep.join(os.path.abspath(directory) for directory in sys.path),
            "PYTHONSAFEPATH": "1",  # do not add the working directory unless it is on our path
        }
        if time_zone is not None:
            self._environment["TZ"] = time_zone
        self._shows_errors = shows_errors
        self._group = 0 if own_group else None
        self._killed = False
        self._started: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        """Start the subprocess.

        Raises:
            OSError: the subprocess cannot be started.
            RuntimeError: the caller is a script that is being imported to load its state machine.
        """
        refuse_if_importing()
        self._errors = _scratch_file()
        try:
            self._started = subprocess.Popen(
                self._command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=None if self._shows_errors else self._errors,
                env=self._environment,
                process_group=self._group,
            )
        except OSError:
            self._errors.close()
            raise
        if self._killed:
            self._started.kill()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is not None:
            self.kill()
        self._close_and_wait()
        self._responses.close()
        self._errors.close()

    @property
    def pid(self) -> int:
        return self._process.pid

    def fileno(self) -> int:
        """Return a file descriptor that becomes readable when a response arrives or the subprocess exits."""
        return self._responses.fileno()

    def kill(self) -> None:
        """Kill the subprocess, now or as soon as it has started."""
        self._killed = True
        if self._started is not None:
            self._started.kill()

    def send(self, value: object) -> None:
        """Send a message to the subprocess. If the subprocess has exited, the next `receive` raises `WorkerEnded`."""
        if self._requests.closed:
            return
        try:
            write_frame(self._requests, value)
            self._requests.flush()
        except BrokenPipeError:
            pass
        except ValueError:
            if not self._requests.closed:  # by a `receive` in another thread
                raise

    def receive(self, type: type[T]) -> T:
        """Wait for the subprocess's next response, and decode it as `type`.

        Raises:
            WorkerEnded: the subprocess exited without responding.
        """
        response = read_frame(self._responses, type)
        if response is None:
            code = self._close_and_wait()
            self._errors.seek(max(0, self._errors.seek(0, os.SEEK_END) - _SHOWN_BYTES))
            raise WorkerEnded(code, self._errors.read().decode(errors="replace").strip())
        # Output from before this response cannot explain a later crash. Discard it to keep the file small.
        os.ftruncate(self._errors.fileno(), 0)
        os.lseek(self._errors.fileno(), 0, os.SEEK_SET)
        return response

    def _close_and_wait(self) -> int:
        """Close the subprocess's input, wait for the subprocess to exit, and return its exit code."""
        with suppress(BrokenPipeError):
            self._requests.close()
        return self._process.wait()

    @property
    def _process(self) -> subprocess.Popen[bytes]:
        assert self._started is not None, "used before it was entered"
        return self._started

    @property
    def _requests(self) -> BinaryIO:
        return cast(BinaryIO, self._process.stdin)

    @property
    def _responses(self) -> BinaryIO:
        return cast(BinaryIO, self._process.stdout)


class ParentProcess:
    """A worker's channel to the process that started it with `Worker`.

    Creating it takes over standard input and output, so anything printed afterwards is discarded, and breakpoints
    are skipped. One thread may receive while another sends.

    Example:
        parent = ParentProcess()
        while (number := parent.receive(int)) is not None:
            parent.send(2 * number)
    """

    def __init__(self) -> None:
        self._requests = os.fdopen(os.dup(0), "rb")
        self._responses = os.fdopen(os.dup(1), "wb")
        null_device = os.open(os.devnull, os.O_RDWR)
        os.dup2(null_device, 0)
        os.dup2(null_device, 1)
        os.close(null_device)
        redirect_breakpoints()
        enlarge_main_stack()  # workers replay commands on their main thread

    def receive(self, type: type[T]) -> T | None:
        """Wait for the next message and decode it as `type`. Return None once the parent has closed the channel."""
        return read_frame(self._requests, type)

    def listen(self, type: type[T], *, exit_code: int) -> SimpleQueue[T]:
        """Receive all further messages in a thread, and exit the process once the parent has closed the channel.

        So not even an endless command outlives the parent.
        """
        received = SimpleQueue[T]()

        def receive_all() -> None:
            while (message := self.receive(type)) is not None:
                received.put(message)
            os._exit(exit_code)

        threading.Thread(target=receive_all, name="node", daemon=True).start()
        return received

    def send(self, value: object) -> None:
        """Send a response to the parent."""
        write_frame(self._responses, value)
        self._responses.flush()


class WorkerEnded(Portable, Exception):
    """A worker process exited without responding.

    The message reads like `was killed by signal 9` or `ended with code 1: KeyError: 'x'`.

    Example:
        try:
            result = worker.receive(int)
        except WorkerEnded as error:
            print(f"the worker {error}", error.output)
    """

    def __init__(self, code: int, output: str) -> None:
        ending = f"was killed by signal {-code}" if code < 0 else f"ended with code {code}"
        lines = output.splitlines()
        super().__init__(f"{ending}: {lines[-1][:_SHOWN_CHARACTERS]}" if lines else ending)
        self.code = code
        """The worker's exit code, or the negated number of the signal that killed it."""
        self.output = output
        """The end of the worker's standard error, usually a traceback."""


def start_replay_worker() -> ParentProcess:
    """Set up this process for replaying a log into a large state, and return the channel to its parent."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C in a terminal is meant for the parent
    gc.set_threshold(100_000, 50, 1000)
    return ParentProcess()


def lower_priority(niceness: int = 10) -> None:
    """Lower this process's priority, and have the kernel kill it first when memory runs out."""
    os.nice(niceness)
    with suppress(OSError):  # Linux only
        Path("/proc/self/oom_score_adj").write_text("1000")


def write_frame(stream: BinaryIO, value: object) -> None:
    """Write one length-prefixed message, without flushing the stream."""
    body = msgspec.msgpack.encode(value)
    stream.write(_LENGTH.pack(len(body)))
    stream.write(body)


def read_frame[T](stream: BinaryIO, type: type[T]) -> T | None:
    """Read and decode the next message. Return None at the end of the stream, even in the middle of a message."""
    head = stream.read(_LENGTH.size)
    if len(head) < _LENGTH.size:
        return None
    (length,) = _LENGTH.unpack(head)
    body = stream.read(length)
    return msgspec.msgpack.decode(body, type=type) if len(body) == length else None


def _scratch_file() -> BinaryIO:
    """Open an anonymous temporary file. On Linux it is in memory, because /tmp may be full."""
    if hasattr(os, "memfd_create"):
        return open(os.memfd_create("errors"), "w+b")
    return cast(BinaryIO, tempfile.TemporaryFile())
