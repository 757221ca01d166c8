"""Roles over gRPC: the role that each method requires, and the end of streams whose caller has lost its role."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import grpc
import pytest

from raftlog.admin import Forbidden, Operator
from raftlog.admin.bootstrap import CannotInitialise, InitialCluster, initialise, until_serving
from raftlog.admin.certificates import Authority
from raftlog.admin.members import Members
from raftlog.admin.state_comparison import compare
from raftlog.client import Client
from raftlog.client.cluster_file import reserve_ports
from raftlog.client.subscription import SubscriptionRefused
from raftlog.core.ids import ClusterId
from raftlog.machine.call_errors import CallFailed
from raftlog.recovery.backup.online import BackupOptions, CannotBackUp, back_up
from raftlog.server import Address, BadOptions, Server
from raftlog.server.access import AccessRole, BadAccessList, fingerprint
from raftlog.transport.client.grpc_link import UnaryCallFailed
from raftlog.transport.grpc_errors import DENIED
from raftlog.transport.tls import TlsFiles
from raftlog.util.clock import SystemClock
from statemachines.kv import Changed, KeyValue
from tests.raftlog.server.access.support import OPEN, READ, methods
from tests.raftlog.server.unary_calls import call
from tests.support.servers import options as node_options

pytestmark = pytest.mark.real


@pytest.fixture
def directory(tmp_path):
    """An access list with a token of each role, named like it, and the node's own; and the certificates."""
    authority = Authority(tmp_path)
    authority.certify_node("n1", (), days=1)
    for name in ("shop", "ops"):
        authority.certify_client(name, days=1)
    roles = "".join(
        f'[{role}]\ntokens = ["sha256:{fingerprint(role)}"]\n' for role in ("read", "write", "admin")
    )
    (tmp_path / "access.toml").write_text(roles)
    return tmp_path


def options(directory, **more):
    return node_options(directory / "data", KeyValue, access=directory / "access.toml", **more)


def by_token(directory, token):
    return TlsFiles(directory / "ca.pem", directory / "n1.pem", directory / "n1.key", token=token)


async def is_refused(channel, method):
    """Whether a call without content is refused for want of a role, however it would end otherwise."""
    call = channel.stream_stream(f"/{method.containing_service.full_name}/{method.name}")(timeout=30)
    try:
        if (
            not method.client_streaming
        ):  # a stream may be refused already, and then gRPC calls the write INTERNAL
            await call.write(b"")
        await call.done_writing()
        if await call.read() is not grpc.aio.EOF:
            call.cancel()
            return False
    except grpc.aio.AioRpcError, asyncio.InvalidStateError:
        pass
    return await call.code() in DENIED


@pytest.mark.medium
@pytest.mark.parametrize("role", AccessRole)
async def test_each_method_requires_its_role(directory, role):
    async with Server(options(directory, tls=by_token(directory, "admin"))) as server:
        tls = by_token(directory, role.name.lower())
        async with grpc.aio.secure_channel(str(server.address), tls.channel_credentials()) as channel:
            for method in methods():
                name = f"{method.containing_service.name}/{method.name}"
                needs = (
                    AccessRole.NONE if name in OPEN else AccessRole.READ if name in READ else AccessRole.ADMIN
                )
                assert await is_refused(channel, method) is (role < needs), name


def by_name(directory, name):
    return TlsFiles(directory / "ca.pem", directory / f"{name}.pem", directory / f"{name}.key", mutual=True)


@asynccontextmanager
async def running_cluster(directory, lists):
    """A cluster with a node for each access list, and what its log says of roles."""
    role_events = asyncio.Queue()
    async with AsyncExitStack() as stack:
        servers = []
        for number, text in enumerate(lists):
            (directory / f"{number}.toml").write_text(text)
            settings = options(directory, tls=by_name(directory, "n1"))
            settings = replace(
                settings, data_dir=directory / f"data{number}", access=directory / f"{number}.toml"
            )
            hear = lambda text, _: role_events.put_nowait(text) if text.startswith("access") else None  # noqa: E731
            servers.append(await stack.enter_async_context(Server(settings, on_event=hear)))
            await role_events.get()
        addresses = [str(server.address) for server in servers]
        async with Operator(by_name(directory, "ops")) as operator:
            await initialise(operator, addresses, ClusterId(5))
        yield addresses, role_events


@pytest.mark.medium
async def test_a_connected_client_loses_its_roles_one_by_one(directory):
    ops = '[admin]\nnames = ["ops"]\n'
    async with (
        running_cluster(directory, [ops + '[write]\nnames = ["shop"]']) as (addresses, role_events),
        Client(addresses, tls=by_name(directory, "shop"), deadline=3600) as client,
    ):
        changes = client.subscribe(Changed)
        await client.call(KeyValue.put, "a", b"1")
        assert (await anext(changes)).key == "a"
        (directory / "0.toml").write_text(ops + '[read]\nnames = ["shop"]')
        await role_events.get()
        with pytest.raises(CallFailed, match=r"needs the role write, .* only the role read to shop"):
            await client.call(KeyValue.put, "a", b"2")
        assert (await client.call(KeyValue.get, "a")).value == b"1"
        assert (await call(addresses[0], "get", "a", tls=by_name(directory, "shop"))).result_json
        with pytest.raises(UnaryCallFailed, match="needs the role write"):
            await call(addresses[0], "put", "a", "1", tls=by_name(directory, "shop"))
        (directory / "0.toml").write_text(ops)
        await role_events.get()
        with pytest.raises(SubscriptionRefused, match=r"needs the role read, .* no role to shop"):
            await anext(changes)
        with pytest.raises(CallFailed, match=r"needs the role read, .* no role to shop"):
            await client.call(KeyValue.get, "a")


@pytest.mark.medium
async def test_nodes_with_different_access_lists_stay_connected(directory):
    """None of them names a node: two nodes of three would not elect a leader, and the third would get nothing."""
    lists = [
        '[admin]\nnames = ["ops"]',
        '[admin]\nnames = ["ops"]\n[read]\nnames = ["n1"]',
        '[admin]\nnames = ["ops", "x"]',
    ]
    async with (
        running_cluster(directory, lists) as (addresses, _),
        Client(addresses, tls=by_name(directory, "ops")) as client,
    ):
        await client.call(KeyValue.put, "a", b"1")
        async with asyncio.timeout(120), Operator(by_name(directory, "ops")) as operator:
            for address in addresses:
                while (await operator.status(address)).groups[0].applied < client.applied:  # noqa: ASYNC110 - no event tells
                    await asyncio.sleep(0.05)


@pytest.mark.medium
async def test_nodes_form_a_cluster_without_being_in_an_access_list(directory):
    (directory / "access.toml").write_text('[admin]\nnames = ["ops"]')
    ports = reserve_ports(2)
    addresses = [f"127.0.0.1:{port}" for port in ports]
    async with AsyncExitStack() as stack:
        for port in ports:
            found = replace(
                options(directory, tls=by_name(directory, "n1")),
                data_dir=directory / str(port),
                listen=Address("127.0.0.1", port),
                initial=InitialCluster(tuple(addresses), 2),
            )
            await stack.enter_async_context(Server(found))
        async with Client(addresses, tls=by_name(directory, "ops"), deadline=30) as client:
            await client.call(KeyValue.put, "a", b"1")


async def test_an_access_list_without_tls_or_the_nodes_own_token_is_refused(directory):
    with pytest.raises(BadOptions, match="only TLS carries them"):
        options(directory)
    with pytest.raises(BadAccessList, match="this node's own token"):
        async with Server(options(directory, tls=by_token(directory, "write"))):
            pass


@pytest.mark.medium
async def test_operators_without_the_role_are_refused_without_retries(directory, tmp_path):
    async with running_cluster(directory, ['[read]\nnames = ["shop"]\n[admin]\nnames = ["ops"]\n']) as (
        addresses,
        role_events,
    ):
        async with Operator(by_name(directory, "shop")) as operator, asyncio.timeout(120):
            members = Members(operator, addresses)
            await until_serving(operator, addresses, 120)
            with pytest.raises(Forbidden, match="needs the role admin"):
                await compare(members, timeout=600)
            options = BackupOptions(stall_timeout=600)
            with pytest.raises(CannotBackUp, match="needs the role admin"):
                await back_up(operator, addresses, tmp_path / "x", clock=SystemClock(), options=options)
        (directory / "0.toml").write_text('[admin]\nnames = ["ops"]\n')
        async with Operator(by_name(directory, "shop")) as operator, asyncio.timeout(120):
            await role_events.get()
            with pytest.raises(Forbidden, match="needs the role read"):
                await Members(operator, addresses).view()
            with pytest.raises(CannotInitialise, match="needs the role read"):
                await initialise(operator, addresses, ClusterId(5), wait=600)
