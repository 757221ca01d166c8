"""The relay finds the same calls, and forwards the same bytes, however they are split into chunks."""

import asyncio
from random import Random

import pytest

from jepsen_like.faults import LoseResponse
from jepsen_like.injection.timeline import Timeline
from jepsen_like.injection.traffic import ApplicationTraffic
from jepsen_like.real.application.http_relay import HttpConversation
from jepsen_like.real.application.relay import MessageLost

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n"
EXCHANGES = [
    (b"HEAD /kv/a HTTP/1.1\r\nHost: a\r\n\r\n", OK),
    (b"POST /v1/get HTTP/1.1\r\nHost: a\r\nContent-Length: 18\r\n\r\nPUT / HTTP/1.0\r\n\r\n", OK + b"{}"),
    (
        (
            b"PUT /kv/a HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\n"
            b"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n"
        ),
        b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 503 No\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    ),
    (b"DELETE /kv/%C3%A4 HTTP/1.1\r\nHost: a\r\n\r\n", OK + b"{}"),
]


class FakeSocket:
    def __init__(self, data, random):
        self.reader, self.unread, self.random, self.sent = self, data, random, b""

    async def read(self, limit):
        size = self.random.choice((1, 7, 60, limit))
        chunk, self.unread = self.unread[:size], self.unread[size:]
        return chunk

    async def send(self, data):
        self.sent += data


@pytest.mark.parametrize("seed", range(20))
def test_only_the_response_of_the_applied_write_is_lost(seed):
    requests, responses = map(b"".join, zip(*EXCHANGES, strict=True))
    client, node = FakeSocket(requests, Random(seed)), FakeSocket(responses, Random(seed))
    traffic = ApplicationTraffic("app", timeline := Timeline(lambda: 0))
    traffic.queries = {"get"}
    traffic.arm(LoseResponse(at=0, application="app"), Random(0))
    conversation = HttpConversation(traffic, "n1", {})
    asyncio.run(conversation.requests(client, node))
    with pytest.raises(MessageLost):
        asyncio.run(conversation.responses(client, node))
    assert node.sent == requests
    assert responses[:-3].startswith(client.sent)
    assert [(event.text, event.outcome) for event in timeline] == [
        ("HEAD /kv/a", "ok"),
        ("POST /v1/get", "ok"),
        ("PUT /kv/a", "status 503"),
        ("DELETE /kv/ä", "ok, response lost"),
    ]
