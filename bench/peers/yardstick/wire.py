"""The messages of the yardstick: MessagePack arrays in raw gRPC messages.

client -> primary     Commands: bodies of commands, answered in their order
primary -> client     Answers: the encoded results of one Commands frame
primary -> replica    Batch: what one write of the primary's file holds; the same bytes lie in the file
replica -> primary    Durable: the last batch that this replica has synced
"""

from collections.abc import Awaitable, Callable

import grpc.aio
import msgspec

SERVICE = "yardstick.Pipeline"
SUBMIT = "Submit"
REPLICATE = "Replicate"

Commands = list[bytes]
Answers = list[bytes]


class Batch(msgspec.Struct, frozen=True, array_like=True):
    """A numbered batch of commands. `committed` is the highest batch number that may be applied.

    A batch without bodies only announces `committed`, and is not written to disk.
    """

    number: int
    committed: int
    bodies: list[bytes]


class Durable(msgspec.Struct, frozen=True, array_like=True):
    """A replica's acknowledgement that all batches up to `number` are synced."""

    number: int


encode = msgspec.msgpack.Encoder().encode
decode_frame = msgspec.msgpack.Decoder(list[bytes]).decode
decode_batch = msgspec.msgpack.Decoder(Batch).decode
decode_durable = msgspec.msgpack.Decoder(Durable).decode

OPTIONS = (
    ("grpc.so_reuseport", 0),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", 64 << 20),
    ("grpc.max_send_message_length", 64 << 20),
)

BytesCall = grpc.aio.StreamStreamCall[bytes, bytes]


def listen(server: grpc.aio.Server, method: str, serve: Callable[..., Awaitable[None]]) -> int:
    """Register a handler for streams of raw bytes, bind `server` to a free loopback port, and return the port."""
    handlers: dict[str, grpc.RpcMethodHandler[bytes, bytes]] = {
        method: grpc.stream_stream_rpc_method_handler(serve)
    }
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, handlers),))
    return server.add_insecure_port("127.0.0.1:0")


def open_stream(channel: grpc.aio.Channel, method: str) -> BytesCall:
    """Open a bidirectional stream of raw bytes to the node behind `channel`."""
    return channel.stream_stream(f"/{SERVICE}/{method}")()
