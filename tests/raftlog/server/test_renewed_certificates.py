"""Certificates are replaced while nodes serve: no call fails, and the old ones are refused afterwards."""

import asyncio
import shutil
import ssl
from contextlib import AsyncExitStack
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from raftlog.admin import Operator, Unreachable
from raftlog.admin.bootstrap import initialise
from raftlog.admin.certificates import Authority
from raftlog.client import Client
from raftlog.core.ids import ClusterId
from raftlog.server import Server
from raftlog.transport.client.grpc_link import GrpcDialer
from raftlog.transport.tls import TlsFiles
from statemachines.counter import Counter
from tests.support.servers import HERE, options

pytestmark = pytest.mark.real


def make_certificates(directory, *, days=30):
    """An authority, the certificate of a node and that of a client."""
    authority = Authority(directory)
    authority.certify_node("node", (), days=days)
    authority.certify_client("client", days=days)
    return directory


def make_certificate_folders(directory):
    """Those of an old authority, those of a new one, and a copy of the old ones for the nodes to use."""
    old, new = (make_certificates(directory / name) for name in ("old", "new"))
    return old, new, shutil.copytree(old, directory / "used")


def files(directory, name):
    return TlsFiles(directory / "ca.pem", directory / f"{name}.pem", directory / f"{name}.key", mutual=True)


class LoggedServer:
    """A server whose log lines a test can wait for."""

    def __init__(self, directory, tls, **more):
        self.lines = []
        self.changed = asyncio.Event()
        self.server = Server(options(directory, tls=tls, **more), on_event=self.record_event)

    def record_event(self, text, _):
        self.lines.append(text)
        self.changed.set()

    async def wait_for_line(self, start):
        """Wait for a line that begins so; the lines before it are forgotten."""
        async with asyncio.timeout(30):
            while not any(text.startswith(start) for text in self.lines):
                self.changed.clear()
                await self.changed.wait()
        self.lines.clear()


async def replace_files(nodes, source, target, *names):
    """Put other files in place of those that all nodes use, and wait until they do."""
    for name in names:
        shutil.copy(source / name, target / name)
    for node in nodes:
        await node.wait_for_line("certificates were read again")


@pytest.mark.medium
async def test_an_authority_is_replaced_under_load_and_no_call_fails(tmp_path):
    old, new, used = make_certificate_folders(tmp_path)
    async with AsyncExitStack() as stack:
        nodes = [LoggedServer(tmp_path / name, files(used, "node")) for name in ("n1", "n2")]
        addresses = [str((await stack.enter_async_context(node.server)).address) for node in nodes]
        async with Operator(files(old, "client")) as operator:
            await initialise(operator, addresses, ClusterId(5))
        dialer = GrpcDialer(tls=files(used, "client"))
        client = await stack.enter_async_context(Client(addresses, dialer=dialer))
        done, ending = 0, False

        async def load():
            nonlocal done
            while not ending:
                done += 1
                assert await client.call(Counter.add, 1) == done

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(load())
            both = tmp_path / "both"
            both.mkdir()
            (both / "ca.pem").write_bytes((old / "ca.pem").read_bytes() + (new / "ca.pem").read_bytes())
            await replace_files(nodes, both, used, "ca.pem")
            await replace_files(nodes, new, used, "node.pem", "node.key", "client.pem", "client.key")
            await replace_files(nodes, new, used, "ca.pem")
            before = done
            async with Operator(files(new, "client")) as operator:
                while done < before + 10:
                    assert (await operator.status(addresses[0])).cluster_id == 5
            replaced = TlsFiles(new / "ca.pem", old / "client.pem", old / "client.key")
            async with Operator(replaced) as operator:
                with pytest.raises(Unreachable):
                    await operator.status(addresses[0])
            ending = True
        await dialer.close()


@pytest.mark.medium
async def test_a_broken_certificate_leaves_the_old_one_in_use_and_is_reported(tmp_path):
    used = make_certificates(tmp_path / "used")
    node = LoggedServer(tmp_path / "n1", files(used, "node"))
    async with node.server as server, AsyncExitStack() as stack:
        good = (used / "node.pem").read_bytes()
        (used / "node.pem").write_text("half a certif")
        await node.wait_for_line("certificates stay as they were")
        operator = await stack.enter_async_context(Operator(files(used, "client")))
        (trouble,) = (await operator.status(str(server.address))).impairments
        assert "node.pem" in trouble
        (used / "node.pem").write_bytes(good)
        await node.wait_for_line("certificates were read again")
        assert not (await operator.status(str(server.address))).impairments


def get(server, directory):
    """The answer to a request with the certificates of `directory`."""
    context = ssl.create_default_context(cafile=directory / "ca.pem")
    context.load_cert_chain(directory / "client.pem", directory / "client.key")
    with urlopen(f"https://{server.http_address}/status", timeout=30, context=context) as answer:
        return answer.status


@pytest.mark.medium
async def test_a_certificate_that_expires_soon_is_reported(tmp_path):
    used = make_certificates(tmp_path / "used", days=6)
    node = LoggedServer(tmp_path / "n1", files(used, "node"))
    async with node.server as server:
        (trouble,) = server.status().impairments
        assert "its certificate is valid until" in trouble
        make_certificates(used)
        await node.wait_for_line("certificates were read again")
        assert not server.status().impairments


@pytest.mark.medium
async def test_the_http_port_reloads_certificates_too(tmp_path):
    old, new, used = make_certificate_folders(tmp_path)
    (tmp_path / "access.toml").write_text('[read]\nnames = ["client"]')
    access = tmp_path / "access.toml"
    node = LoggedServer(tmp_path / "n1", files(used, "node"), http=HERE, access=access)
    async with node.server as server:
        assert await asyncio.to_thread(get, server, old) == 200
        await replace_files([node], new, used, "ca.pem", "node.pem", "node.key")
        assert await asyncio.to_thread(get, server, new) == 200
        shutil.copy(new / "ca.pem", old / "ca.pem")
        with pytest.raises(OSError, match=r"closed|reset|alert|Broken pipe") as refused:
            await asyncio.to_thread(get, server, old)
        assert not isinstance(refused.value, HTTPError), "it was let in, as far as the roles"


def fetch_metrics(server, directory):
    """Request the metrics under a name that only the node's certificate has."""
    request = Request(f"https://{server.http_address}/metrics", headers={"Host": "node"})
    with urlopen(request, timeout=30, context=files(directory, "client").client_context()) as response:
        return response.read().decode()


@pytest.mark.medium
async def test_nodes_that_get_another_authority_in_one_step_switch_together(tmp_path):
    old, new, _ = make_certificate_folders(tmp_path)
    folders = [shutil.copytree(old, tmp_path / name) for name in ("of-n1", "of-n2")]
    first = LoggedServer(tmp_path / "n1", files(folders[0], "node"), http=HERE)
    second = LoggedServer(tmp_path / "n2", files(folders[1], "node"))
    async with first.server, second.server:
        addresses = [str(node.server.address) for node in (first, second)]
        async with Operator(files(old, "client")) as operator:
            await initialise(operator, addresses, ClusterId(5))
        shutil.copytree(new, folders[0], dirs_exist_ok=True)
        await first.wait_for_line("certificates stay as they were")
        metrics = await asyncio.to_thread(fetch_metrics, first.server, old)
        assert 'raftlog_problem{problem="reload_failed"} 1' in metrics
        async with first.server._context.operator() as operator:
            assert (await operator.status(addresses[1])).cluster_id == 5
        await replace_files([first, second], new, folders[1], "ca.pem", "node.pem", "node.key")
        async with Operator(files(new, "client")) as operator:
            assert [(await operator.status(address)).cluster_id for address in addresses] == [5, 5]
