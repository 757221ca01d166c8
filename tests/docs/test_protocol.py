"""A client that is written from docs/contributing/protocol.md and client.proto alone can use a cluster."""

from collections.abc import Iterator
from itertools import count
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import grpc
import pytest
from msgspec.msgpack import decode, encode

from jepsen_like.real.raft_cluster import raft_cluster
from raftlog.pb import client_pb2 as pb
from tests.support.processes import TIMEOUT

pytestmark = [pytest.mark.real, pytest.mark.slow]

OK, BAD_COMMAND, SESSION_EXPIRED, ANSWER_GONE, OUT_OF_ORDER = 0, 3, 4, 5, 6


class Stream:
    """A streaming call of the service `Log`, which stays open until `requests` gets None."""

    def __init__(self, channel: grpc.Channel, method: str, response: Any) -> None:
        self.requests: SimpleQueue[bytes | None] = SimpleQueue()
        call = channel.stream_stream(f"/raftlog.pb.Log/{method}", response_deserializer=response.FromString)
        self.responses = call(iter(self.requests.get, None), timeout=TIMEOUT)
        self._numbers = count(1)

    def command(self, session: tuple[int, int, int], machine: int, *call: object) -> tuple[int, Any]:
        return self.request(commands=encode([[*session, machine, 1, encode(call)]]))

    def request(self, **fields: Any) -> tuple[int, Any]:
        number = next(self._numbers)
        self.requests.put(pb.ClientFrame(protocol_version=1, first_call=number, **fields).SerializeToString())
        ((first, ((kind, body),)),) = decode(next(frame for frame in self.responses if frame.replies).replies)
        assert first == number
        return kind, decode(body) if body else None


@pytest.fixture
def streams(tmp_path: Path) -> Iterator[tuple[Stream, Stream]]:
    with (
        raft_cluster(tmp_path, nodes=1) as cluster,
        grpc.insecure_channel(cluster.addresses[0], [("grpc.enable_http_proxy", 0)]) as channel,
    ):
        opened = Stream(channel, "Stream", pb.NodeFrame), Stream(channel, "Subscribe", pb.EventsFrame)
        yield opened
        for stream in opened:
            stream.requests.put(None)


def test_sessions_queries_the_directory_and_events(streams: tuple[Stream, Stream]) -> None:
    calls, events = streams
    no_session = (0, 0, 0)
    kind, session = calls.command(no_session, 0, "open", True, 60_000)
    assert kind == OK
    assert calls.command((session, 1, 1), 1, "put", "color", b"red") == (OK, 1)
    # A retry gets the stored result, and not a second version of the key.
    assert calls.command((session, 1, 1), 1, "put", "color", b"red") == (OK, 1)
    assert calls.command((session, 3, 1), 1, "put", "color", b"blue") == (OUT_OF_ORDER, 2)
    assert calls.command((session, 2, 2), 1, "put", "size", b"9") == (OK, 2)
    assert calls.command((session, 1, 1), 1, "put", "color", b"red") == (ANSWER_GONE, None)
    kind, (reason, leader, retry_after, known) = calls.command(no_session, 1, "paint")
    assert (kind, "paint" in reason, leader, retry_after, known) == (BAD_COMMAND, True, None, 0, {})
    assert calls.command(no_session, 0, "renew", session) == (OK, True)
    assert calls.command(no_session, 0, "close", session) == (OK, True)
    assert calls.command((session, 3, 3), 1, "put", "size", b"10") == (SESSION_EXPIRED, None)

    assert calls.request(queries=encode([[0, 1, 1, encode(["get", "color"])]])) == (OK, [b"red", 1])
    kind, directory = calls.request(queries=encode([[0, 2, 1, b""]]))
    assert (kind, [(each["name"], each["group"]) for each in directory["machines"]]) == (OK, [("kv", 0)])

    events.requests.put(pb.SubscribeFrame(protocol_version=1, index=1).SerializeToString())
    _, _, n, name, key, event = decode(next(frame for frame in events.responses if frame.events).events)[0]
    assert (n, name, key, decode(event)[0]) == (0, "Changed", "color", "color")
