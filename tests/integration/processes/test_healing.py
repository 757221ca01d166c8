"""Three real nodes with TLS, roles and shards replace themselves under load, started only with `--cluster`."""

import asyncio
import shutil
import time
from contextlib import ExitStack, asynccontextmanager
from itertools import count

import aiohttp
import pytest

from raftlog.admin.certificates import Authority
from raftlog.client import Client
from raftlog.client.cluster_file import reserve_ports
from raftlog.transport.client.consistency import Level
from raftlog.transport.tls import TlsFiles
from statemachines.kv import KeyValue
from tests.support.polling import until
from tests.support.processes import TIMEOUT, process, running_node

pytestmark = [pytest.mark.real, pytest.mark.linux]


class Cluster:
    def __init__(self, folder, stack, web):
        self.folder, self._stack, self._web = folder, stack, web
        ports = reserve_ports(8)
        # Each node has a host and a certificate of its own, as in production.
        hosts = [f"127.0.0.{n + 2}" for n in range(4)]
        self.addresses = [f"{host}:{port}" for host, port in zip(hosts, ports[:4], strict=True)]
        self._http = [f"{host}:{port}" for host, port in zip(hosts, ports[4:], strict=True)]
        self.nodes = {}
        authority = Authority(folder)
        for n, host in enumerate(hosts):
            authority.certify_node(f"n{n}", (host,), days=30)
        authority.certify_client("ops", days=30)
        (folder / "access.toml").write_text('[admin]\nnames = ["ops", "n3"]\n')
        self.tls = TlsFiles(folder / "ca.pem", folder / "ops.pem", folder / "ops.key")
        self._context = self.tls.client_context()  # a new context would need a new connection for each poll

    def _tls_flags(self, name):
        return [
            f"--tls-{flag}={self.folder / file}"
            for flag, file in (("ca", "ca.pem"), ("cert", f"{name}.pem"), ("key", f"{name}.key"))
        ]

    def start(self, n, name=""):
        flags = ["--name", name or f"n{n}", "--listen", self.addresses[n], "--http", self._http[n]]
        flags += ["--cluster", ",".join(self.addresses[:3]), "--machine", "locks", "--tls-mutual"]
        flags += [*self._tls_flags(f"n{n}"), f"--access={self.folder / 'access.toml'}"]
        self.nodes[n] = self._stack.enter_context(running_node(self.folder / f"n{n}", *flags))

    async def wipe(self, n):
        self.nodes[n].process.kill()
        await asyncio.to_thread(self.nodes[n].end)
        await asyncio.to_thread(shutil.rmtree, self.folder / f"n{n}")

    async def get(self, n, path):
        try:
            async with self._web.get(f"https://{self._http[n]}{path}", ssl=self._context) as response:
                return response.status, await response.text()
        except aiohttp.ClientError as error:
            return 0, str(error)

    async def until_ok(self, n, path):
        async def is_ok():
            assert self.nodes[n].process.poll() is None, self.nodes[n].lines[-5:]
            return (await self.get(n, path))[0] == 200

        await until(is_ok, TIMEOUT, interval=0.1, what=f"{path} of n{n}")

    async def raftlog(self, *words):
        environ = {"RAFTLOG_NODES": ",".join(self.addresses[:3])}
        return await asyncio.to_thread(process, *words, *self._tls_flags("ops"), environ=environ)


@asynccontextmanager
async def sharded_cluster(folder, shards):
    with ExitStack() as stack:
        async with aiohttp.ClientSession() as web:
            cluster = Cluster(folder, stack, web)
            for n in range(3):
                cluster.start(n)
            for n in range(3):
                await cluster.until_ok(n, "/readyz")
            added = await cluster.raftlog("machine", "add", "kv", "--shards", str(shards), "--timeout", "120")
            assert added.code == 0, added.err
            yield cluster


@pytest.mark.parametrize(
    "signal, shards",
    [
        pytest.param("/readyz", 6, marks=pytest.mark.slow),
        pytest.param("/may-stop", 6, marks=pytest.mark.accept),
        pytest.param("/readyz", 48, marks=pytest.mark.accept),
    ],
)
async def test_each_node_in_turn_is_wiped_as_soon_as_the_signal_allows(tmp_path, signal, shards):
    numbers, acknowledged, waits, is_done = count(), [], [], False

    async def write():
        while not is_done:
            number, began = next(numbers), time.monotonic()
            await client.call(KeyValue.increment, f"k{number % 500}")
            waits.append(time.monotonic() - began)
            acknowledged.append(number)
            # Fill the shards quickly, then leave the processors to the nodes that catch up.
            await asyncio.sleep(0.25 if len(acknowledged) > 500 else 0)

    async with (
        sharded_cluster(tmp_path, shards) as cluster,
        Client(cluster.addresses[:3], tls=cluster.tls, deadline=TIMEOUT) as client,
    ):
        await cluster.until_ok(0, "/may-stop")
        async with asyncio.TaskGroup() as tasks:
            for _ in range(8):
                tasks.create_task(write())
            await until(lambda: len(acknowledged) > 500, TIMEOUT)
            for n in range(3):
                began = time.monotonic()
                await cluster.wipe(n)
                if signal == "/may-stop":
                    assert (await cluster.get((n + 1) % 3, signal))[0] == 503
                cluster.start(n)
                await cluster.until_ok(n if signal == "/readyz" else (n + 1) % 3, signal)
                print(f"n{n} was replaced in {time.monotonic() - began:.1f} s")  # noqa: T201
            is_done = True
        print(f"{len(waits):,} calls; the longest took {max(waits):.2f} s")  # noqa: T201
        values = await client.call_many(KeyValue.increment, [(f"k{key}", 0) for key in range(500)])
        assert sum(outcome.value for outcome in values) == len(acknowledged)
        answer = await cluster.raftlog("may-stop", "n1", "--wait", "120")
        assert (answer.code, answer.out) == (0, "n1 may be stopped now\n")
        answer = await cluster.raftlog("may-stop", "n0", "n1")
        assert (answer.code, answer.error.startswith("do not stop n0, n1 now")) == (1, True)


@pytest.mark.accept
async def test_a_duplicate_name_and_a_wiped_majority_destroy_nothing(tmp_path):
    async with sharded_cluster(tmp_path, 4) as cluster:
        async with Client(cluster.addresses[:3], tls=cluster.tls, deadline=TIMEOUT) as client:
            await client.call(KeyValue.put, "k", b"v")
        members = (await cluster.raftlog("member", "list", "--json")).out
        cluster.start(3, name="n1")
        await asyncio.to_thread(cluster.nodes[3].event, "has not joined yet: the member n1 is alive")
        assert (await cluster.raftlog("member", "list", "--json")).out.count('"id"') == members.count('"id"')
        await cluster.wipe(3)

        await cluster.until_ok(0, "/may-stop")
        for n in (1, 2):
            await cluster.wipe(n)
        for n in (1, 2):
            cluster.start(n)
        for n in (1, 2):
            assert await asyncio.to_thread(cluster.nodes[n].end) == 1
            assert "raftlog docs lost-quorum" in cluster.nodes[n].lines[-1]
        async with Client(cluster.addresses[:1], tls=cluster.tls, deadline=TIMEOUT) as client:
            assert (await client.at(Level.LOCAL).call(KeyValue.get, "k")).value == b"v"
