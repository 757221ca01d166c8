"""A real node that serves Kafka clients with TLS and an access list."""

import asyncio

from raftlog.admin.certificates import Authority
from raftlog.server.access import fingerprint
from raftlog.transport.tls import TlsFiles
from statemachines.topics import Topics
from tests.raftlog.server.front_end.support import port_of
from tests.support.servers import HERE, member_of_all

ROLES = {"admin": "node", "write:topics/orders": "checkout", "write:sql": "clerk"}


async def with_access_list(directory, use):
    """Call `use` in a thread with the address of a node, and a function that revokes the token `checkout`."""
    Authority(directory).certify_node("n1", (), days=1)
    path = directory / "access.toml"
    path.write_text(
        "".join(f"[{role!r}]\ntokens = [{fingerprint(token)!r}]\n" for role, token in ROLES.items())
    )
    tls = TlsFiles(directory / "ca.pem", directory / "n1.pem", directory / "n1.key", token="node")
    async with member_of_all(directory / "data", Topics, {}, front_end=HERE, tls=tls, access=path) as server:

        def revoke():
            path.write_text(path.read_text().replace(fingerprint("checkout"), fingerprint("other")))
            server._context.access.reload()

        await asyncio.to_thread(use, f"127.0.0.1:{port_of(server)}", revoke)
