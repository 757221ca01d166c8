"""Two real servers with placed state machines, and HTTP requests to them."""

from contextlib import asynccontextmanager, suppress

from raftlog import CallError
from raftlog.admin.certificates import Authority
from raftlog.core.membership import Member, Membership
from raftlog.core.placement import PlacementChange
from raftlog.core.split import running_split
from raftlog.core.versions import LEVEL
from raftlog.machine.routing.naming import spec_of_class
from raftlog.server import Server
from raftlog.shards.extension import Shards
from raftlog.transport.tls import TlsFiles
from tests.raftlog.server.access.support import write_list
from tests.support.polling import until
from tests.support.servers import CLUSTER, HERE, options

CALLERS = {"admin": ["admin"], "ada": ["write:store"], "bob": ["write:store"], "guest": ["read:store/app/*"]}


@asynccontextmanager
async def two_nodes(directory, machines):
    """Yield a server with HTTP and no replicas, and a server with all replicas. `machines` has (class, shards)."""
    Authority(directory).certify_node("n1", (), days=1)
    write_list(directory, CALLERS)
    tls = TlsFiles(directory / "ca.pem", directory / "n1.pem", directory / "n1.key", token="admin")
    shared = {"tls": tls, "access": directory / "access.toml", "front_end": HERE, "drain_seconds": 0.1}
    async with (
        Server(options(directory / "holder", name="holder", **shared)) as holder,
        Server(options(directory / "entry", name="entry", http=HERE, **shared)) as entry,
    ):
        servers = entry, holder
        members = [Member(s.node_id, s.options.name, s.advertised, s.advertised) for s in servers]
        for server in servers:
            await server.initialise(
                CLUSTER, Membership.of_voters(sorted(members, key=lambda member: member.id))
            )
        await until(lambda: all(s.node.status().membership.versions.level >= LEVEL for s in servers))
        await move_all(entry, holder)
        for name, (kind, shards) in machines.items():
            await at_leader(servers, "add", name, spec_of_class(kind), kind, shards=shards, replicas=1)
        await until(
            lambda: all(s.node.machines.listed.groups_of(name) and s.node.knows_all_machines for s in servers)
        )
        assert entry.node.groups() == (0,)
        yield servers


async def at_leader(servers, request, *arguments, **keywords):
    async def attempt():
        for server in servers:
            if server.node.replica(0).raft.leads:
                with suppress(CallError):
                    return await getattr(server.node.extension(Shards).placer, request)(
                        *arguments, **keywords
                    )
        return None

    await until(attempt, 60, interval=0.05)


async def move_all(source, target):
    await at_leader(
        (source, target), "change", PlacementChange(drain=(source.node_id,), undrain=(target.node_id,))
    )
    await until(lambda: source.node.groups() == (0,), 120)


async def post(http, path, status=200, once=None, **arguments):
    async with http.post(path, json=arguments, headers={"Idempotency-Key": once} if once else {}) as response:
        assert response.status == status, await response.text()
        return await response.json()


async def next_event(response):
    while True:
        block = (await response.content.readuntil(b"\n\n")).decode()
        assert block, "the stream has ended"
        if "event" in (fields := dict(line.split(": ", 1) for line in block.splitlines() if line)):
            return fields


async def split(servers, name, shards):
    async def begin():
        for server in servers:
            if server.node.replica(0).raft.leads:
                with suppress(CallError):
                    return await server.node.extension(Shards).splits.begin(name, shards, replicas=1)
        return None

    def has_finished(listed):
        return listed.splits and listed.splits[-1].shards == shards and not running_split(listed.splits, name)

    await until(begin, 60, interval=0.05)
    await until(lambda: all(has_finished(server.node.machines.listed) for server in servers), 120)
