"""Servers with an access list, their callers, and the gRPC methods that the list guards."""

import ssl
from contextlib import asynccontextmanager

import aiohttp
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2

from raftlog import Client
from raftlog.admin.certificates import Authority
from raftlog.pb import admin_pb2, client_pb2, raft_pb2
from raftlog.server.access import fingerprint
from raftlog.transport.tls import TlsFiles
from statemachines.kv import KeyValue
from statemachines.sql import Sql
from statemachines.topics import Topics
from tests.integration.groups.machines import Notes
from tests.support.servers import HERE, member_of_all

CALLERS = {
    "admin": ["admin"],
    "reader": ["read"],
    "clerk": ["write:notes", "read:sql"],
    "broker": ["write:topics"],
    "checkout": ["write:topics/orders"],
    "billing": ["read:topics/orders", "write:topics/group:billing"],
}
"""Each has a certificate and a token of its name."""
MACHINES = {"notes": Notes, "drafts": Notes, "sql": Sql, "topics": Topics}


def write_list(directory, callers):
    holders = {}
    for name, roles in callers.items():
        for role in roles:
            holders.setdefault(role, []).append(name)
    sections = (
        f"[{role!r}]\nnames = {names}\ntokens = {[*map(fingerprint, names)]}\n"
        for role, names in holders.items()
    )
    (directory / "access.toml").write_text("".join(sections))


def change_list(server, directory, **changed):
    write_list(directory, CALLERS | changed)
    server._port._reload_access()


@asynccontextmanager
async def guarded(directory, *, mutual=False):
    authority = Authority(directory)
    authority.certify_node("n1", (), days=1)
    for name in CALLERS:
        authority.certify_client(name, days=1)
    write_list(directory, CALLERS)
    tls = TlsFiles(
        directory / "ca.pem", directory / "n1.pem", directory / "n1.key", mutual=mutual, token="admin"
    )
    ports = {"http": HERE, "front_end": HERE, "tls": tls, "access": directory / "access.toml"}
    async with member_of_all(directory / "data", KeyValue, MACHINES, **ports) as server:
        yield server


def client_of(server, directory, caller):
    return Client([server.advertised], tls=TlsFiles(directory / "ca.pem", token=caller), deadline=60)


def http_of(server, directory, caller):
    connector = aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=directory / "ca.pem"))
    headers = {"Authorization": f"Bearer {caller}"}
    return aiohttp.ClientSession(f"https://{server.http_address}", headers=headers, connector=connector)


PROTOCOLS = (raft_pb2, client_pb2, admin_pb2, health_pb2, reflection_pb2)
OPEN = {"Health/Check", "Health/Watch", "Health/List"}
"""Nodes have no List, and say so to everyone."""
READ = {"Log/Stream", "Log/Subscribe", "Log/Call", "Admin/Status", "ServerReflection/ServerReflectionInfo"}


def methods():
    """All methods of all services that a node has, from the protocols' own descriptions."""
    services = [service for module in PROTOCOLS for service in module.DESCRIPTOR.services_by_name.values()]
    return [method for service in services for method in service.methods]
