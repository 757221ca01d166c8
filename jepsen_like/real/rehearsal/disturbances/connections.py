"""Connections that arrive together, and connections that break."""

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack
from itertools import product
from random import Random
from ssl import SSLContext

from jepsen_like.real.rehearsal.configuration import STORE
from jepsen_like.real.rehearsal.deployment import PORTS, Deployment, Node, until
from jepsen_like.real.rehearsal.disturbances.requests import (
    count_successes,
    http_request,
    uploads,
    valid_request,
)
from jepsen_like.real.rehearsal.disturbances.wire import (
    ENDINGS,
    PLAIN_ENDINGS,
    TARGETS,
    Ending,
    Target,
    connect,
)
from jepsen_like.workloads.kafka_client import FETCH, KafkaClient, encode_request, fetch_request
from raftlog import CallFailed

BURST = 32
"""The number of connections that arrive together."""
_GRPC_BURSTS = 20
_STAGES = ("before the handshake", "in the handshake", "in a record", "in a request", "before the response")
_IDLE_TOPIC = "idle"
_FETCH_WAIT_MS = 1_500


async def storm(deployment: Deployment, random: Random) -> int:
    """Open bursts of connections on every port, as clients do after a restart. Some clients complete the handshake."""
    node = deployment.pick_node(random)

    async def burst(target: Target, handshakes: int) -> int:
        """Connect all clients in one turn of the event loop, and keep them until the handshakes have ended."""
        pending, all_done = handshakes, asyncio.Event()

        async def client(shakes_hands: bool) -> None:
            nonlocal pending
            async with AsyncExitStack() as stack:
                try:
                    wire = await stack.enter_async_context(connect(deployment, node, target))
                    if shakes_hands:
                        await wire.handshake()
                finally:
                    pending -= shakes_hands
                    if not pending:
                        all_done.set()
                await all_done.wait()

        return await count_successes((client(n >= BURST - handshakes) for n in range(BURST)), BURST)

    plan: list[tuple[Target, int]] = [(target, BURST) for target in TARGETS]
    plan += [("grpc", random.choice((1, 1, 4))) for _ in range(_GRPC_BURSTS)]
    return sum([await burst(*step) for step in plan])


async def break_connections(deployment: Deployment, random: Random) -> int:
    """On every port, end a connection in every way at a random byte of every stage, with and without TLS."""

    async def attempt(
        node: Node, target: Target, stage: str, ending: Ending, request: bytes, share: float
    ) -> None:
        async with connect(deployment, node, target) as wire:
            if stage != "before the handshake":
                await wire.handshake(flights=2 * share if stage == "in the handshake" else 2)
            match stage:
                case "in a record":
                    await wire.send(request, share=share)
                case "in a request":
                    await wire.send(request[: int(len(request) * share)])
                    await asyncio.sleep(0.05)
                case "before the response":
                    await wire.send(request)
                    await asyncio.sleep(0.01 * share)
                case _:
                    pass
            await wire.end(ending)

    plan = [
        *product([deployment.pick_node(random)], TARGETS, _STAGES, ENDINGS),
        *product([deployment.plain_node], PORTS, _STAGES[-2:], PLAIN_ENDINGS),
    ]
    return await count_successes(
        attempt(node, target, stage, ending, valid_request(deployment, target, random), random.random())
        for node, target, stage, ending in plan
    )


async def corrupt_uploads(deployment: Deployment, random: Random) -> int:
    """End a request on each kind of HTTP route while the handler waits for the rest of the body."""
    node = deployment.pick_node(random)

    async def attempt(request: bytes, ending: Ending, share: float) -> None:
        head, _, body = request.partition(b"\r\n\r\n")
        async with connect(deployment, node, "http", certificate="") as wire:
            await wire.handshake()
            # The interim response shows that the node has begun to handle the request.
            await wire.send(head + b"\r\nExpect: 100-continue\r\n\r\n")
            await wire.receive_until(b"\r\n\r\n")
            await wire.send(body[: int(len(body) * share)])
            await asyncio.sleep(0.1)
            await wire.end(ending)

    return await count_successes(
        attempt(request, ending, random.random()) for request, ending in product(uploads(deployment), ENDINGS)
    )


async def break_fetches(deployment: Deployment, random: Random) -> int:
    """End Kafka connections while their Fetch waits for a record, with and without TLS."""

    async def attempt(leader: Node, ending: Ending) -> bool:
        async with connect(deployment, leader, "kafka") as wire:
            await wire.handshake()
            await wire.send(encode_request(FETCH, fetch_request(_IDLE_TOPIC, 0, wait_ms=_FETCH_WAIT_MS)))
            is_waiting = not await wire.linger(_FETCH_WAIT_MS / 3_000)
            await wire.end(ending)
            return is_waiting

    async def break_at_leader(nodes: list[Node], tls: SSLContext | None, endings: Sequence[Ending]) -> int:
        brokers = [node.address("kafka") for node in nodes]
        try:
            async with KafkaClient(brokers, _IDLE_TOPIC, random, tls=tls, timeout=10) as client:
                leader = nodes[brokers.index(await client.leader())]
        except CallFailed:
            return 0
        return await count_successes(attempt(leader, ending) for ending in endings)

    counts = [
        await break_at_leader([deployment.plain_node], None, PLAIN_ENDINGS),
        await break_at_leader(deployment.nodes, deployment.ssl_context("app"), ENDINGS),
    ]
    return sum(counts) if all(counts) else 0


async def break_event_streams(deployment: Deployment, random: Random) -> int:
    """End event streams of the sharded store, at a node and through the proxy, once events have arrived."""
    request = http_request("GET", f"/machines/{STORE}/kv-watch?prefix=a", deployment.bearer("reader"))

    async def attempt(target: Target, ending: Ending) -> bool:
        async with connect(deployment, deployment.pick_node(random), target, certificate="") as wire:
            await wire.handshake()
            await wire.send(request)
            head = await wire.receive_until(b"\r\n\r\n")
            if not head.startswith(b"HTTP/1.1 200"):
                return False
            if b"data:" not in head:
                await wire.receive_until(b"data:")
            await wire.end(ending)
            return True

    async def streams_through_proxy() -> bool:
        return await count_successes(attempt("proxy", ending) for ending in ENDINGS) > 0

    await until("the proxy passes an event on", streams_through_proxy)
    return await count_successes(attempt("http", ending) for ending in ENDINGS)
