"""The helper process, which runs earlier code from its stored sources, and both ends of its protocol.

One process has imported one code, under the real names of its modules, and holds the states of any number of groups.
A standby, or a replay outside a node, sends a request and waits for the response. The process exits when its parent
closes the pipe or dies.
"""

import asyncio
import gc
import os
import shutil
import sys
import tempfile
import threading
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path
from queue import Queue
from typing import Any, TypeVar

import msgspec

from raftlog.core.deployment import Code
from raftlog.core.entry import Entry
from raftlog.core.ids import Index
from raftlog.deploy.old_code.source_store import CodeUnusable, load_stored_class
from raftlog.deploy.old_code.stepping import LocalState, Outcome, Step
from raftlog.deploy.taking_over.old_state import OldState, Progress, Setup
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import OldCodeUnusable
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.code.dependencies import environment_of
from raftlog.machine.code.sources import Source, pin_for_good, sources_of
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.optional.undo import Undo
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.util.process import hash_seed
from raftlog.util.process.resource_errors import one_thread_executor
from raftlog.util.worker import (
    Importable,
    Worker,
    WorkerEnded,
    describe_machine,
    load_machine_factory,
)
from raftlog.util.worker.calls import Call, Response, request_types, respond
from raftlog.util.worker.process import start_replay_worker

T = TypeVar("T")

_BATCH_BYTES = 4 << 20
"""The bytes of a snapshot that one message carries, roughly."""


class _Piece(msgspec.Struct, frozen=True, array_like=True):
    """Bytes of a snapshot's stream, or a shared file if there is a checksum."""

    content: bytes = b""
    checksum: bytes = b""
    path: str = ""
    length: int = 0

    @classmethod
    def of(cls, piece: bytes | SharedFile) -> _Piece:
        if isinstance(piece, bytes):
            return cls(piece)
        content = b"" if piece.path else b"".join(piece.pieces())
        return cls(content, piece.checksum, str(piece.path.absolute() if piece.path else ""), len(piece))

    def unpack(self) -> bytes | SharedFile:
        source = Path(self.path) if self.path else self.content
        return SharedFile(source, self.length, self.checksum) if self.checksum else self.content


class _Response(Response, frozen=True):
    undo_call: str = ""
    """A method of the parent's `Undo`, whose result a command waits for. `value` then holds the arguments."""


class _UndoResult(msgspec.Struct, frozen=True, tag=True):
    """The parent's response to a `_Response.undo_call`."""

    handle: int
    value: int | None


# -- in the parent


_spares: list[tuple[Worker, ExitStack]] = []


def _new_worker(seed: int = 0) -> Worker:
    return Worker(
        (sys.executable, "-m", __name__), hash_seed=seed or hash_seed.current() or 1, own_group=True
    )


def start_spare_helper() -> None:
    """Start the process of the next `HelperProcess` now, so that a deployment does not wait for its imports."""
    with suppress(OSError):
        stack = ExitStack()
        _spares.append((stack.enter_context(_new_worker()), stack))


class HelperProcess:
    """A helper process, which starts with its first state and is killed when its last state is closed."""

    def __init__(self, stored: Path | None, spec: str, seed: int = 0) -> None:
        """The process gets the hash seed `seed`, or else that of this process."""
        self._stored = "" if stored is None else str(stored.absolute())
        self._spec = spec
        self._stack: ExitStack | None
        self._worker, self._stack = _spares.pop() if _spares and not seed else (_new_worker(seed), None)
        self._thread = one_thread_executor("old code")
        self._numbers = count()
        self._handles: set[int] = set()
        self._calling = threading.Lock()
        self.has_ended = False

    def load(self, machine: type[StateMachine]) -> None:
        """Import a class as this process has it, instead of a stored class. Raises NotImportable or OldCodeUnusable."""
        importable, sources = describe_machine(machine), sources_of(machine).modules
        if importable.module == "__main__":
            sources = ()
        elif sources:  # the files may have changed, or be gone
            importable = Importable(importable.module, importable.path)
        self.call(Call(_States.load, -1, importable, sources))

    async def open(self, setup: Setup) -> ProcessHelper:
        """Create a state in the process. Raises OldCodeUnusable or OSError."""
        handle = next(self._numbers)
        folder = tempfile.mkdtemp(prefix="old-code-", dir=setup.folder) if setup.folder else ""
        helper = ProcessHelper(self, handle, folder)
        self._handles.add(handle)
        try:
            setup = msgspec.structs.replace(setup, folder=folder and os.path.abspath(folder))  # noqa: ASYNC240
            await self.ask(Call(_States.open, handle, setup, self._stored, self._spec))
        except BaseException:
            helper.close()
            raise
        return helper

    async def ask(self, call: Call[T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, self.call, call)

    def open_blocking(self, setup: Setup) -> int:
        """Create a state that lasts until `stop` at most, and return its handle. Raises OldCodeUnusable."""
        handle = next(self._numbers)
        try:
            self.call(Call(_States.open, handle, setup, self._stored, self._spec))
        except OSError as error:
            raise OldCodeUnusable(f"its process cannot be started: {error}") from error
        return handle

    def stop(self) -> None:
        """End a process whose states come from `open_blocking`."""
        self.has_ended = True
        self._worker.kill()
        if self._stack is not None:
            self._stack.close()

    def call(self, call: Call[T], undo: Undo | None = None) -> T:
        """Send a request, and wait for the response."""
        try:
            with self._calling:
                if self._stack is None:
                    (stack := ExitStack()).enter_context(self._worker)
                    self._stack = stack
                self._worker.send(call.request)
                while (answer := self._worker.receive(_Response)).undo_call:
                    value = getattr(undo, answer.undo_call)(*msgspec.msgpack.decode(answer.value))
                    self._worker.send(_UndoResult(call.request.handle, value))
        except KeyboardInterrupt:  # the next response would answer this request
            self.has_ended = True
            self._worker.kill()
            raise
        except WorkerEnded as ended:
            self.has_ended = True
            raise OldCodeUnusable(f"its process {ended}") from None
        return call.result(answer, OldCodeUnusable)

    def release(self, handle: int, folder: str) -> None:
        """Close a state, without waiting."""
        if handle not in self._handles:
            return
        self._handles.remove(handle)
        if is_last := not self._handles:
            self.has_ended = True
            self._worker.kill()
        with suppress(RuntimeError):  # the interpreter is exiting
            self._thread.submit(self._clean_up, handle, folder, is_last=is_last)
        if is_last:
            self._thread.shutdown(wait=False)

    def _clean_up(self, handle: int, folder: str, *, is_last: bool) -> None:
        with suppress(OldCodeUnusable, OSError):
            if not is_last:
                self.call(Call(_States.close, handle))
            elif self._stack is not None:
                self._stack.close()
        if folder:
            shutil.rmtree(folder, ignore_errors=True)


class ProcessHelper:
    """One group's state in a `HelperProcess`, as a `raftlog.deploy.codes.Helper`."""

    def __init__(self, process: HelperProcess, handle: int, folder: str) -> None:
        self.code: Code | None = None
        self._process = process
        self._handle = handle
        self._folder = folder

    async def environment(self) -> Mapping[str, str]:
        """Return the libraries and data files that the old code finds now."""
        return await self._process.ask(Call(_States.environment, self._handle))

    async def restore(self, pieces: AsyncIterator[bytes | SharedFile], is_compared: bool = False) -> None:
        await self._process.ask(Call(_States.begin_restore, self._handle, is_compared))
        async for piece in pieces:
            await self._process.ask(Call(_States.restore, self._handle, [_Piece.of(piece)], is_last=False))
        await self._process.ask(Call(_States.restore, self._handle, [], is_last=True))

    async def apply(self, entries: Sequence[Entry], digested: Sequence[Index]) -> Progress:
        return await self._process.ask(Call(_States.apply, self._handle, entries, digested))

    async def write(self) -> AsyncIterator[bytes | SharedFile]:
        is_first = True
        while pieces := await self._process.ask(Call(_States.write, self._handle, is_first)):
            is_first = False
            for piece in pieces:
                yield piece.unpack()

    def close(self) -> None:
        self._process.release(self._handle, self._folder)


class HelperState:
    """One group's state in a `HelperProcess`, with the blocking methods of `LocalState`. They raise OldCodeUnusable."""

    def __init__(self, process: HelperProcess, setup: Setup, twin: Applier | None = None) -> None:
        code = setup.code if twin is None else twin.gate.code
        assert code is not None, "a helper runs one code"
        self.code = code
        self.twin = twin
        """The parent's applier with the same class, if the helper is needed only for its hash seed."""
        self._process = process
        self._setup = setup
        self._handle = process.open_blocking(setup)

    def sibling(self, folder: Path) -> HelperState:
        """Create another initial state with the same class."""
        return HelperState(self._process, msgspec.structs.replace(self._setup, folder=str(folder)), self.twin)

    def step(self, step: Step, undo: Undo | None = None, commands: object = None) -> Outcome:
        if self.twin is not None:
            step = msgspec.structs.replace(step, checks_code=self.twin.gate.checks_code)
        return self._process.call(Call(_States.step, self._handle, step, undo is not None), undo)

    def dependencies(self) -> Mapping[str, str]:
        return self._process.call(Call(_States.dependencies, self._handle))

    def restore(self, pieces: Iterable[bytes | SharedFile]) -> None:
        self._process.call(Call(_States.begin_restore, self._handle, is_compared=False))
        for piece in pieces:
            self._process.call(Call(_States.restore, self._handle, [_Piece.of(piece)], is_last=False))
        self._process.call(Call(_States.restore, self._handle, [], is_last=True))

    def write(self) -> Iterator[bytes | SharedFile]:
        is_first = True
        while pieces := self._process.call(Call(_States.write, self._handle, is_first)):
            is_first = False
            yield from (piece.unpack() for piece in pieces)

    def close(self) -> None:
        if not self._process.has_ended:
            with suppress(OldCodeUnusable):
                self._process.call(Call(_States.close, self._handle))


# -- in the helper


class _ParentsUndo(Undo):
    """Forwards to the `Undo` of the parent, which outlasts the code that runs here."""

    def __init__(self, call: Callable[..., Any]) -> None:
        self._call = call

    def original_id(self, purpose: str, id: int) -> int:
        return int(self._call("original_id", purpose, id))

    def end_command(self) -> None:
        self._call("end_command")

    def add_timer(self, number: int) -> None:
        self._call("add_timer", number)

    def timer_number(self, original: int) -> int:
        return int(self._call("timer_number", original))


class _Restoring:
    """Rebuilds a state in a thread while its pieces arrive, because a snapshot may be larger than memory."""

    def __init__(self, state: OldState, is_compared: bool) -> None:
        self.pieces = Queue[bytes | SharedFile | None](maxsize=1)
        """The stream, which ends with None."""
        thread = one_thread_executor("restore")
        self.state = thread.submit(self._rebuild, state, is_compared)
        thread.shutdown(wait=False)

    def _rebuild(self, state: OldState, is_compared: bool) -> RestoredState:
        pieces = self._arriving()
        try:
            return state.rebuild(pieces, is_compared)
        finally:
            for _ in pieces:  # or the sender would wait for ever
                pass

    def _arriving(self) -> Iterator[bytes | SharedFile]:
        while (piece := self.pieces.get()) is not None:
            yield piece


class _States:
    """The states of one process, by handle. The parent calls the public methods."""

    def __init__(self, undo: Undo) -> None:
        self._undo = undo
        self._make: Callable[[], StateMachine] | None = None
        self._states: dict[int, OldState] = {}
        self._restoring: dict[int, _Restoring] = {}
        self._writing: dict[int, Iterator[bytes | SharedFile]] = {}
        self._sent_files: dict[int, list[SharedFile]] = {}
        """The files of the last written snapshot, which exist only as long as these objects."""

    def load(self, handle: int, importable: Importable, sources: Sequence[Source]) -> None:
        pin_for_good(sources)
        self._make = load_machine_factory(importable)

    def open(self, handle: int, setup: Setup, stored: str, spec: str) -> None:
        """Create a state. `stored` is the folder of the sources, or empty for a ready-made class."""
        self._make = self._make or _load(stored, spec)
        self._states[handle] = OldState(self._make, setup)

    def apply(self, handle: int, entries: Sequence[Entry], digested: Sequence[Index]) -> Progress:
        self._writing.pop(handle, None)
        return self._states[handle].apply(entries, digested)

    def step(self, handle: int, step: Step, has_undo: bool) -> Outcome:
        self._writing.pop(handle, None)
        return LocalState(self._states[handle].applier).step(step, self._undo if has_undo else None)

    def dependencies(self, handle: int) -> Mapping[str, str]:
        return LocalState(self._states[handle].applier).dependencies()

    def environment(self, handle: int) -> Mapping[str, str]:
        return environment_of(self._states[handle].applier.class_versions.newest)

    def close(self, handle: int) -> None:
        if (restoring := self._restoring.pop(handle, None)) is not None:
            restoring.pieces.put(None)
        for table in (self._writing, self._sent_files):
            table.pop(handle, None)
        if (state := self._states.pop(handle, None)) is not None:
            state.close()

    def begin_restore(self, handle: int, is_compared: bool) -> None:
        self._restoring[handle] = _Restoring(self._states[handle], is_compared)

    def restore(self, handle: int, pieces: Sequence[_Piece], is_last: bool) -> None:
        state = self._states[handle]
        restoring = self._restoring[handle]
        for piece in pieces:
            restoring.pieces.put(piece.unpack())
        if is_last:
            self._restoring.pop(handle).pieces.put(None)
            state.install(restoring.state.result())
            gc.freeze()  # a full collection would prolong the pause of a crossing

    def write(self, handle: int, is_first: bool) -> list[_Piece]:
        """Return the next pieces of a snapshot, and none after the last."""
        if is_first:
            self._writing[handle], self._sent_files[handle] = self._states[handle].write(), []
        pieces, size = [], 0
        while size < _BATCH_BYTES and (piece := next(self._writing[handle], None)) is not None:
            if isinstance(piece, SharedFile):
                self._sent_files[handle].append(piece)
            pieces.append(_Piece.of(piece))
            size += len(pieces[-1].content)
        return pieces


def _load(stored: str, spec: str) -> Callable[[], StateMachine]:
    if stored:
        return load_stored_class(Path(stored), spec)
    module, _, path = spec.partition(":")
    return load_machine_factory(Importable(module, path))


def main() -> None:
    """Respond to requests from standard input until it is closed."""
    node = start_replay_worker()
    requests = node.listen(request_types(_States) | _UndoResult, exit_code=0)

    def call_undo(method: str, *arguments: object) -> object:
        node.send(_Response.of(arguments, undo_call=method))
        return requests.get().value

    states, unexpected = _States(_ParentsUndo(call_undo)), (*USER_ERRORS, LocalFailure)
    while True:
        node.send(respond(states, requests.get(), CodeUnusable, OldCodeUnusable, unexpected=unexpected))


if __name__ == "__main__":
    main()
