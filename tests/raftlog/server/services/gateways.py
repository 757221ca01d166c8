"""Calls through a simulated node that may not store the group."""

from types import SimpleNamespace

from raftlog import OwnNode
from raftlog.pb import client_pb2 as pb
from raftlog.server.services import Service
from raftlog.server.services.dispatcher import Dispatcher
from raftlog.server.services.gateway import Gateway
from raftlog.testing.client_link import SimDialer
from statemachines.topics import Topics
from statemachines.topics.links.messages import decode_batch
from statemachines.topics.messages import Part
from statemachines.topics.partitions.isolation import committed_batches
from tests.support.placement import change_placement, hosts_of, wait_until_balanced
from tests.support.polling import until


def gateway_of(world, host):
    return Gateway(host.node, SimDialer(world.network, host.name))


def unary_at(world, host):
    service = Service(host.node, gateway=gateway_of(world, host))

    async def call(machine, method, *words, key="", level=""):
        call = pb.JsonCall(method=method, words=[word.encode() for word in words], idempotency_key=key)
        request = pb.CallRequest(machine=machine, json=call, level=level)
        return pb.CallReply.FromString(await service.call(request.SerializeToString()))

    return call


def own_node_at(world, host, group):
    gateway = gateway_of(world, host)
    context = SimpleNamespace(
        directory=SimpleNamespace(node=host.id),
        gateway=gateway,
        dispatcher=Dispatcher(host.node, gateway=gateway),
        front_end_warnings={},
        front_end_gauges={},
        front_end_figures={},
        skipped_checks=host.node.skipped_checks,
        log=lambda text, **fields: world.note(host.name, text, fields),
    )
    return OwnNode(context, lambda: host.node, None, group)


async def outsider(world, group):
    await until(lambda: all(host.node.machines.class_of(group) for host in world.hosts))
    return next(host for host in world.hosts if host not in hosts_of(world, group))


async def drain(world, *hosts):
    """Move all replicas off these hosts, and allow the other hosts again."""
    others = tuple(host.id for host in world.hosts if host not in hosts)
    await change_placement(world, drain=tuple(host.id for host in hosts), undrain=others)
    await wait_until_balanced(world)


async def keys_in(client, topic):
    [read] = await client.call(Topics.read, [Part(topic, 0, 0, 1 << 20)], 1 << 20)
    return [
        record.message.key.decode()
        for data, batch, _ in committed_batches(read)
        for record in decode_batch(0, data, batch)
    ]
