"""`Fork`, a forked worker process, for code that a separate process could not import.

`simulate` uses forks to run users' state machines in parallel, wherever those are defined. Checks that generate
calls run them in forks, so that they cannot affect each other or hang the check.
"""

import gc
import os
import selectors
import signal
import socket
import traceback
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Any, BinaryIO, Self, TypeVar, cast

from raftlog.util.process.fork_safety import fork_without_clients
from raftlog.util.worker.process import WorkerEnded, read_frame, write_frame

T = TypeVar("T")

_WALL_CLOCK_FACTOR = 10

_running: set[Fork] = set()


def run_in_fork[T](work: Callable[[], T], answer: type[T], seconds: float) -> T | None:
    """Return the result of calling `work` in a fork, or None if the fork dies or exceeds its time limit.

    The limit is `seconds` of processor time, so other busy processes do not use it up. A fork that blocks is killed
    after `_WALL_CLOCK_FACTOR` times as long.
    """

    def answers(_: object) -> Iterator[T]:
        gc.freeze()  # a full collection would copy the parent's heap, and count against the time limit
        signal.signal(signal.SIGVTALRM, signal.SIG_DFL)  # kills the fork, even in C code
        signal.setitimer(signal.ITIMER_VIRTUAL, seconds)
        yield work()

    with Fork(answers, type(None)) as fork, selectors.DefaultSelector() as selector, suppress(WorkerEnded):
        fork.receive(bool)
        selector.register(fork, selectors.EVENT_READ)
        if selector.select(seconds * _WALL_CLOCK_FACTOR):
            return fork.receive(answer)
        fork.kill()
    return None


class Fork:
    """A forked child process that responds to messages, used like a `Worker`. Entering the context manager forks."""

    def __init__(self, answers: Callable[[Iterator[Any]], Iterable[object]], message: type) -> None:
        """Prepare the fork.

        Args:
            answers: runs in the child. It receives an iterator over the messages and yields the responses. The
                child sends `True` before the first response.
            message: the type to decode messages as.
        """
        self._answers = answers
        self._message = message
        self._exit_code: int | None = None

    def __enter__(self) -> Self:
        self._socket, child_socket = socket.socketpair()
        with fork_without_clients(), warnings.catch_warnings():
            # Python warns that other threads do not survive a fork. The child needs none of them.
            warnings.simplefilter("ignore", DeprecationWarning)
            self._process = os.fork()
        if not self._process:
            self._socket.close()
            self._serve(child_socket)
        child_socket.close()
        self._stream = cast(BinaryIO, self._socket.makefile("rwb"))
        _running.add(self)
        return self

    def __exit__(self, *_: object) -> None:
        self._close()
        self._wait()
        _running.discard(self)

    def kill(self) -> None:
        """Kill the child with SIGKILL, unless it is known to have exited."""
        if self._exit_code is None:
            os.kill(self._process, 9)

    def fileno(self) -> int:
        """Return a file descriptor that becomes readable when a response arrives or the child exits."""
        return self._socket.fileno()

    def send(self, value: object) -> None:
        """Send a message to the child. If the child has exited, the next `receive` raises `WorkerEnded`."""
        with suppress(BrokenPipeError, ConnectionResetError):
            write_frame(self._stream, value)
            self._stream.flush()

    def receive(self, type: type[T]) -> T:
        """Wait for the child's next response.

        Raises:
            WorkerEnded: the child exited without responding.
        """
        response = read_frame(self._stream, type)
        if response is None:
            raise WorkerEnded(self._wait(), "")
        return response

    def _wait(self) -> int:
        if self._exit_code is None:
            self._exit_code = os.waitstatus_to_exitcode(os.waitpid(self._process, 0)[1])
        return self._exit_code

    def _close(self) -> None:
        with suppress(BrokenPipeError, ConnectionResetError):  # the child left messages unread
            self._stream.close()
        self._socket.close()

    def _serve(self, to_parent: socket.socket) -> None:
        """Run the child's message loop, then exit the process. Never returns."""
        status = 1
        try:
            for sibling in _running:
                sibling._close()  # an inherited socket would hide the parent's exit from that sibling
            with cast(BinaryIO, to_parent.makefile("rwb")) as stream:
                messages = iter(partial(read_frame, stream, self._message), None)
                for response in chain([True], self._answers(messages)):
                    write_frame(stream, response)
                    stream.flush()
            status = 0
        except Exception:  # noqa: BLE001 - print the reason; the parent sees the exit code
            traceback.print_exc()
        finally:
            os._exit(status)
