"""The relay subprocess, which connects to nodes over gRPC and forwards frames for a program that cannot run gRPC.

`RelayDialer` starts the relay for the program's first link. The relay exits when the program does.
"""

import _socket
import asyncio
import os
import signal
from array import array
from contextlib import suppress
from pathlib import Path

import msgspec

from raftlog.transport.client.grpc_link import GrpcDialer
from raftlog.transport.client.link import Link, LinkBroken, LinkDenied, LinkFull, Purpose
from raftlog.transport.client.relay import LinkRequest, MessageKind, MessageStream
from raftlog.transport.tls import BadTlsFiles, TlsFiles
from raftlog.util.process.process_limits import descriptor_bound

_MAX_REQUEST_BYTES = 1 << 16
"""The max size of an encoded `LinkRequest`."""


def main() -> None:
    """Serve link requests from the control socket on standard input, until the program closes that socket."""
    os.closerange(3, descriptor_bound())  # inherited descriptors, such as a listening port
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # outlive the program's graceful shutdown
    asyncio.run(_serve(_socket.socket(fileno=0)))


async def _serve(control: _socket.socket) -> None:
    dialers: dict[object, GrpcDialer] = {}
    requests: asyncio.Queue[tuple[bytes, list[tuple[int, int, bytes]], int, object]] = asyncio.Queue()
    loop = asyncio.get_running_loop()
    loop.add_reader(
        control, lambda: requests.put_nowait(control.recvmsg(_MAX_REQUEST_BYTES, _socket.CMSG_SPACE(4)))
    )
    async with asyncio.TaskGroup() as tasks:
        while True:
            body, rights, _, _ = await requests.get()
            if not body:
                loop.remove_reader(control)
                break
            request = msgspec.msgpack.decode(body, type=LinkRequest)
            end = _socket.socket(fileno=array("i", rights[0][2])[0])
            dialer = dialers.get(request.tls) or dialers.setdefault(request.tls, _make_dialer(request))
            tasks.create_task(_relay_link(request, dialer, await MessageStream.open(end)))
    for dialer in dialers.values():
        await dialer.close()


def _make_dialer(request: LinkRequest) -> GrpcDialer:
    if request.tls is None:
        return GrpcDialer()
    ca, cert, key, name, token = request.tls
    cert_path = None if cert is None else Path(cert)
    return GrpcDialer(
        tls=TlsFiles(Path(ca), cert_path, None if key is None else Path(key), name_override=name, token=token)
    )


_ERROR_KINDS: dict[type[Exception], MessageKind] = {
    LinkDenied: MessageKind.DENIED,
    LinkFull: MessageKind.FULL,
}


async def _relay_link(request: LinkRequest, dialer: GrpcDialer, program: MessageStream) -> None:
    """Open the requested link, and forward frames in both directions until the link ends."""
    try:
        link = await dialer.dial(request.address, Purpose(request.purpose))
    except (LinkBroken, BadTlsFiles) as error:
        await _send(program, _ERROR_KINDS.get(type(error), MessageKind.BROKEN), str(error).encode())
        program.close()
        return
    await _send(program, MessageKind.OPENED)
    async with asyncio.TaskGroup() as tasks:
        forwarder = tasks.create_task(_forward_to_program(link, program))
        await _forward_to_node(program, link)
        await link.close()
        await asyncio.wait([forwarder])
    program.close()


async def _forward_to_node(program: MessageStream, link: Link) -> None:
    try:
        while (message := await program.receive())[0] is MessageKind.FRAME:
            await link.send(message[1])
    except LinkBroken:
        pass  # `_forward_to_program` reports the reason


async def _forward_to_program(link: Link, program: MessageStream) -> None:
    try:
        while (frame := await link.receive()) is not None:
            await program.send(MessageKind.FRAME, frame)
        await _send(program, MessageKind.ENDED)
    except LinkBroken as error:
        await _send(program, MessageKind.BROKEN, str(error).encode())
    except ConnectionError:
        pass  # the program has disconnected, which the task that reads from it notices too


async def _send(program: MessageStream, kind: MessageKind, body: bytes = b"") -> None:
    with suppress(ConnectionError):
        await program.send(kind, body)
