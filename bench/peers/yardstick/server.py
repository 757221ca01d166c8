"""One node process of the yardstick: the primary or a replica.

`python -m bench.peers.yardstick.server DIR [REPLICA...]` runs the primary if replicas are given, or else a replica.
The process prints `ready PORT` once it serves. When standard input closes, the process prints `applied N` and
exits.
"""

import asyncio
import pathlib
import sys
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import grpc.aio

from bench.harness.processes import run_tuned, wait_for_stdin_eof
from bench.peers.yardstick import wire
from bench.peers.yardstick.file import RingFile
from bench.peers.yardstick.machine import YardstickStore

_IDLE_SECONDS = 0.01
"""Longest delay until replicas learn of a commit that no batch follows."""

Send = Callable[[bytes], Awaitable[None]]


class Outbox:
    """The queue of frames for one stream, which has one writer."""

    def __init__(self) -> None:
        self._frames: deque[bytes] = deque()
        self._filled = asyncio.Event()
        self._ended = False

    def put(self, frame: bytes) -> None:
        """Queue a frame for sending."""
        self._frames.append(frame)
        self._filled.set()

    def end(self) -> None:
        """End the writer as soon as all frames are sent."""
        self._ended = True
        self._filled.set()

    async def drain_into(self, send: Send) -> None:
        """Send queued frames in order until `end` is called and the queue is empty."""
        while True:
            await self._filled.wait()
            self._filled.clear()
            while self._frames:
                await send(self._frames.popleft())
            if self._ended:
                return


class Primary:
    """Orders commands into batches, and responds once a batch is durable locally and on one replica.

    Invariant: applied <= committed <= min(the primary's durable batch, the highest durable batch of any replica).
    """

    def __init__(self, file: RingFile, store: YardstickStore, replicas: list[str]) -> None:
        self._file = file
        self._store = store
        self._replicas = replicas
        self._outboxes = [Outbox() for _ in replicas]
        self._durable = [0] * (1 + len(replicas))
        self._has_work = asyncio.Event()
        self._waiting: list[tuple[Outbox, list[bytes]]] = []
        self._unapplied: deque[list[tuple[Outbox, list[bytes]]]] = deque()
        self._last = 0
        self._committed = 0
        self._announced = 0
        self._stopping = False

    async def submit(self, _: AsyncIterator[bytes], context: grpc.aio.ServicerContext[Any, Any]) -> None:
        """Serve a client's stream."""
        outbox = Outbox()
        writer = asyncio.create_task(outbox.drain_into(context.write))
        while isinstance(frame := await context.read(), bytes):
            self._waiting.append((outbox, wire.decode_frame(frame)))
            self._has_work.set()
        outbox.end()
        await writer

    async def run(self) -> None:
        """Write batches and send them to the replicas until `stop`."""
        async with asyncio.TaskGroup() as tasks:
            for number, address in enumerate(self._replicas):
                tasks.create_task(self._feed(number, address))
            announcing = tasks.create_task(self._announce_when_idle())
            await self._write_batches()
            announcing.cancel()
            self._announce()
            for outbox in self._outboxes:
                outbox.end()

    def stop(self) -> None:
        """End `run` when all received commands are written."""
        self._stopping = True
        self._has_work.set()

    async def _write_batches(self) -> None:
        while True:
            await self._has_work.wait()
            self._has_work.clear()
            if not self._waiting:
                assert self._stopping, "woken with nothing to write and no order to stop"
                return
            taken, self._waiting = self._waiting, []
            self._last += 1
            bodies = [body for _, part in taken for body in part] if len(taken) > 1 else taken[0][1]
            batch = wire.encode(wire.Batch(self._last, self._committed, bodies))
            self._announced = self._committed
            # Send before syncing, so that the replicas write in parallel with the primary.
            for outbox in self._outboxes:
                outbox.put(batch)
            self._unapplied.append(taken)
            await self._file.append([batch])
            self._synced(0, self._last)
            if self._stopping:
                self._has_work.set()

    async def _feed(self, number: int, address: str) -> None:
        async with grpc.aio.insecure_channel(address, options=wire.OPTIONS) as channel:
            stream = wire.open_stream(channel, wire.REPLICATE)
            writer = asyncio.create_task(self._outboxes[number].drain_into(stream.write))
            writer.add_done_callback(lambda _: ended.set())
            ended = asyncio.Event()
            reader = asyncio.create_task(self._read_acknowledgements(number, stream))
            await ended.wait()
            await writer
            await stream.done_writing()
            await reader

    async def _read_acknowledgements(self, number: int, stream: wire.BytesCall) -> None:
        while isinstance(frame := await stream.read(), bytes):
            self._synced(1 + number, wire.decode_durable(frame).number)

    def _synced(self, node: int, number: int) -> None:
        self._durable[node] = number
        committed = min(self._durable[0], max(self._durable[1:]))
        while self._committed < committed:
            self._committed += 1
            for outbox, bodies in self._unapplied.popleft():
                outbox.put(wire.encode([self._store.apply(body) for body in bodies]))

    async def _announce_when_idle(self) -> None:
        while True:
            await asyncio.sleep(_IDLE_SECONDS)
            self._announce()

    def _announce(self) -> None:
        if self._announced < self._committed:
            self._announced = self._committed
            for outbox in self._outboxes:
                outbox.put(wire.encode(wire.Batch(self._last, self._committed, [])))


class Replica:
    """Writes the primary's batches, all that have arrived in one sync, and applies the committed ones.

    Invariants: applied <= committed and applied <= durable.
    """

    def __init__(self, file: RingFile, store: YardstickStore) -> None:
        self._file = file
        self._store = store
        self._has_work = asyncio.Event()
        self._ended = False
        self._waiting: list[bytes] = []
        self._received = 0
        self._durable = 0
        self._committed = 0
        self._applied = 0
        self._unapplied: deque[list[bytes]] = deque()

    async def replicate(self, _: AsyncIterator[bytes], context: grpc.aio.ServicerContext[Any, Any]) -> None:
        """Serve the primary's stream."""
        writer = asyncio.create_task(self._write(context.write))
        while isinstance(frame := await context.read(), bytes):
            self._receive(frame)
        self._ended = True
        self._has_work.set()
        await writer

    def _receive(self, frame: bytes) -> None:
        batch = wire.decode_batch(frame)
        self._committed = batch.committed
        if batch.bodies:
            assert batch.number == self._received + 1, f"batch {batch.number} after {self._received}"
            self._received = batch.number
            self._unapplied.append(batch.bodies)
            self._waiting.append(frame)
            self._has_work.set()
        self._apply()

    async def _write(self, send: Send) -> None:
        while True:
            await self._has_work.wait()
            self._has_work.clear()
            if self._waiting:
                taken, self._waiting = self._waiting, []
                upto = self._received
                await self._file.append(taken)
                self._durable = upto
                await send(wire.encode(wire.Durable(upto)))
                self._apply()
            if self._ended and not self._waiting:
                return

    def _apply(self) -> None:
        while self._applied < min(self._committed, self._durable):
            self._applied += 1
            for body in self._unapplied.popleft():
                self._store.apply(body)


async def serve(directory: pathlib.Path, replicas: list[str]) -> None:
    """Run one node until the parent closes standard input."""
    file = RingFile(directory / "log")
    store = YardstickStore()
    server = grpc.aio.server(options=wire.OPTIONS)
    primary = Primary(file, store, replicas) if replicas else None
    if primary:
        port = wire.listen(server, wire.SUBMIT, primary.submit)
    else:
        port = wire.listen(server, wire.REPLICATE, Replica(file, store).replicate)
    await server.start()
    print("ready", port, flush=True)
    async with asyncio.TaskGroup() as tasks:
        if primary:
            tasks.create_task(primary.run())
        await wait_for_stdin_eof()
        if primary:
            primary.stop()
    await server.stop(None)
    file.close()
    print("applied", store.applied, flush=True)


if __name__ == "__main__":
    run_tuned(serve(pathlib.Path(sys.argv[1]), sys.argv[2:]))
