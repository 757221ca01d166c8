"""The frame parser of `SocketLink`, fuzzed against a parser that sees the whole stream at once."""

import socket
from random import Random
from unittest.mock import patch

import pytest

from raftlog.transport.client.link import LinkBroken
from raftlog.transport.client.socket_link import SocketLink
from raftlog.transport.direct import LENGTH

LIMIT = 300


def generate_stream(random):
    """Return valid frames, mixed with lengths over the limit and with noise, and sometimes truncated."""
    stream = b""
    for _ in range(random.randrange(10)):
        size = random.choice((0, 1, LIMIT, random.randrange(LIMIT)))
        stream += LENGTH.pack(size) + random.randbytes(size)
        if random.random() < 0.1:
            stream += random.choice((LENGTH.pack(LIMIT + 1), b"\xff" * 4, random.randbytes(3), b"\0"))
    return stream[: random.choice((None, random.randint(0, len(stream))))]


def parse(stream):
    """Return the complete frames of a stream, and a part of the error message that must follow them."""
    frames = []
    while len(stream) >= 4:
        size, stream = int.from_bytes(stream[:4], "little"), stream[4:]
        if size > LIMIT:
            return frames, "ended the stream"
        if size > len(stream):
            break
        frames.append(stream[:size])
        stream = stream[size:]
    return frames, "was closed"


@pytest.mark.parametrize("seed", range(5))
def test_any_stream_in_any_chunks_yields_its_complete_frames_and_then_breaks(seed):
    random = Random(seed)
    for _ in range(60):
        stream, chunk = generate_stream(random), random.choice((1, 3, 5, random.randint(1, 2_000)))
        frames, error = parse(stream)
        client, node = socket.socketpair()
        with node:
            node.sendall(stream)
        with client, patch("raftlog.transport.client.socket_link._READ_BYTES", chunk):
            link = SocketLink(client, LIMIT)
            assert [link.receive(60) for _ in frames] == frames
            with pytest.raises(LinkBroken, match=error):
                link.receive(60)
