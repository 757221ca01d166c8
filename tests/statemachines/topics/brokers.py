"""Nodes that serve Kafka clients, in a thread beside the test, so that blocking clients can use them."""

import asyncio
import threading
from contextlib import AsyncExitStack, contextmanager
from functools import partial

from raftlog import encode_call
from raftlog.admin import Operator
from raftlog.admin.bootstrap import InitialCluster
from raftlog.admin.machines import attach_groups
from raftlog.admin.members import Members
from raftlog.client.cluster_file import reserve_ports
from raftlog.extend import decode_result
from raftlog.server import Address, ServeOptions, Server
from statemachines.topics import Topics
from tests.support.polling import until
from tests.support.servers import STEADY

RECORD_GROUP = "statemachines.topics.record_group:RecordGroup"


@contextmanager
def brokers(directory, count=1, record_groups=0, **options):
    """Run so many nodes; gives the addresses for clients. `options` are those of `ServeOptions`."""
    ports = reserve_ports(2 * count)
    nodes, fronts = ports[:count], ports[count:]
    started, stop = threading.Event(), asyncio.Event()
    loop = asyncio.new_event_loop()
    failed = []

    async def has_all(server, method, wanted):
        if server.node is None:
            return False
        answer = server.node.query(0, 1, encode_call(method))
        result = await answer if isinstance(answer, asyncio.Future) else answer  # a busy node answers later
        return len(decode_result(method, result)) == wanted

    async def run():
        servers = []
        initial = InitialCluster(tuple(f"127.0.0.1:{port}" for port in nodes), count)
        async with AsyncExitStack() as stack:
            for at, (port, front) in enumerate(zip(nodes, fronts, strict=True)):
                served = ServeOptions(
                    data_dir=directory / f"n{at + 1}",
                    listen=Address("127.0.0.1", port),
                    front_end=Address("127.0.0.1", front),
                    machine=Topics,
                    initial=initial,
                    settings=STEADY,
                    drain_seconds=0.5,
                    **options,
                )
                servers.append(await stack.enter_async_context(Server(served)))
            for server in servers:
                await until(partial(has_all, server, Topics.brokers, count), timeout=None, interval=0.05)
            if record_groups:
                async with Operator() as operator:
                    members = Members(operator, [f"127.0.0.1:{port}" for port in nodes])
                    await attach_groups(
                        members, "topics", RECORD_GROUP, record_groups, replicas=count, timeout=60
                    )
                await until(partial(has_all, servers[0], Topics.record_groups, record_groups), timeout=60)
            started.set()
            await stop.wait()

    def live():
        try:
            loop.run_until_complete(run())
        except BaseException as error:  # noqa: BLE001 - the test raises it
            failed.append(error)
            started.set()
        finally:
            loop.close()

    thread = threading.Thread(target=live)
    thread.start()
    try:
        started.wait()
        if not failed:
            yield [f"127.0.0.1:{port}" for port in fronts]
    finally:
        if not failed:
            loop.call_soon_threadsafe(stop.set)
        thread.join()
    if failed:
        raise failed[0]
