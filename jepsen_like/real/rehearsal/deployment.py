"""The production setup on one host: three nodes with mutual TLS and roles, nginx in front, and an archiver."""

import asyncio
import os
import re
import secrets
import shutil
import signal
import ssl
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Self, get_args

import aiohttp

from jepsen_like.real.rehearsal import blobs, cells, configuration
from jepsen_like.real.rehearsal.configuration import CERTIFICATES, HOST, STORE, TOKENS, Port
from jepsen_like.real.rehearsal.program import TIME_LIMIT, Program, run_to_end
from jepsen_like.real.rehearsal.report import Violation
from raftlog import TlsFiles
from raftlog.admin.certificates import Authority
from raftlog.client.cluster_file import reserve_ports

PORTS: tuple[Port, ...] = get_args(Port)
ARCHIVE = "archive"
_NODES = ("n1", "n2", "n3")
_SHARDS = 3
_RECORD_GROUPS = 2
_POLL_SECONDS = 0.3
_CLEANUP_SECONDS = 10.0


class CannotRehearse(Exception):
    """The host lacks something that a rehearsal needs. The message says what to do."""


@dataclass
class Node:
    """A node's process and ports."""

    program: Program
    ports: Mapping[Port, int]
    has_tls: bool = True
    is_serving: bool = False
    """Whether the node has become ready, and no restart has begun since."""

    @property
    def name(self) -> str:
        return self.program.name

    def address(self, port: Port = "grpc") -> str:
        return f"{HOST}:{self.ports[port]}"


class Deployment:
    """The programs of a rehearsal and their files. Leaving the context ends every program that still runs.

    Invariant: every program listens only on loopback, and writes only below `directory`.
    """

    def __init__(self, directory: Path, python: str) -> None:
        """Write the certificates and the configuration to an empty directory.

        Raises:
            CannotRehearse: nginx or /proc is missing.
        """
        if (nginx := find_nginx()) is None:
            raise CannotRehearse("nginx is missing: install it, or put its program on PATH")
        if not Path("/proc/self/status").exists():
            raise CannotRehearse("the rehearsal reads the nodes' resources from /proc: run it on Linux")
        self.directory = directory = directory.resolve()
        self._python = python
        self.remaining_splits = [2, 4]
        """The numbers of shards that `CELLS` has yet to reach. Endless splits would look like a leak."""
        self._build = cells.BUILD
        self._certificates = directory / "certs"
        self._contexts: dict[tuple[str, bool], ssl.SSLContext] = {}
        self.tokens = {name: f"raftlog_{secrets.token_urlsafe()}" for name in TOKENS}
        # The caller's own variables could point the programs at another cluster.
        self._environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("RAFTLOG_")},
            "PYTHONUNBUFFERED": "1",
            "PYTHONFAULTHANDLER": "1",
            # By default, each of glibc's arenas learns to keep freed buffers of up to 32 MiB. Oversized requests
            # then raise a node's memory in steps for many minutes, which looks like a leak.
            "MALLOC_MMAP_THRESHOLD_": str(1 << 20),
        }

        self.proxy_port, *ports = reserve_ports(1 + (len(_NODES) + 1) * len(PORTS))
        *self.nodes, self.plain_node = (
            Node(
                self._program(name, python, "-m", "raftlog", "serve", "--config", f"{name}.toml"),
                {port: ports.pop() for port in PORTS},
                has_tls=name in _NODES,
            )
            for name in (*_NODES, "plain")
        )
        """`plain_node` is a cluster of its own without TLS, because a plain socket breaks with other errors."""
        self.proxy = self._program("nginx", nginx, "-p", f"{directory}/nginx", "-c", "nginx.conf")
        self.archiver = self._program(
            "archiver",
            *(
                python,
                "-m",
                "raftlog",
                "archive",
                *self.addresses(),
                "--to",
                ARCHIVE,
                "--snapshot-every",
                "5m",
            ),
            *self._operator_flags(),
        )

        self.issue_certificates()
        (directory / "access.toml").write_text(configuration.access_list(self.tokens))
        shutil.copy(blobs.__file__, directory)
        shutil.copy(cells.__file__, directory)
        for node in self.all_nodes:
            cluster = self.addresses() if node.has_tls else [node.address()]
            config = configuration.node_config(node.name, node.ports, cluster, tls=node.has_tls)
            (directory / f"{node.name}.toml").write_text(config)
        upstream_ports = [node.ports["http"] for node in self.nodes]
        config = configuration.nginx_config(self.proxy_port, upstream_ports, self._certificates)
        # Started by root, nginx would run its workers as `nobody`, who may not be able to enter the directory.
        (directory / "nginx").mkdir()
        (directory / "nginx/nginx.conf").write_text(("user root;\n" if os.geteuid() == 0 else "") + config)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        # SIGKILL would orphan the workers of nginx.
        self.proxy.is_stopping = True
        self.proxy.send_signal(signal.SIGTERM)
        with suppress(TimeoutError):
            async with asyncio.timeout(_CLEANUP_SECONDS):
                await self.proxy.wait()
        await asyncio.gather(*(program.kill() for program in self.programs))

    @property
    def all_nodes(self) -> list[Node]:
        return [*self.nodes, self.plain_node]

    @property
    def programs(self) -> list[Program]:
        return [*(node.program for node in self.all_nodes), self.archiver, self.proxy]

    @property
    def proxy_url(self) -> str:
        return f"https://{HOST}:{self.proxy_port}"

    def addresses(self, port: Port = "grpc") -> list[str]:
        return [node.address(port) for node in self.nodes]

    def pick_node(self, random: Random) -> Node:
        """Return a random node that is not being restarted."""
        return random.choice([node for node in self.nodes if node.is_serving])

    # -- processes

    async def start(self) -> None:
        """Start all programs, add the sharded store, and spread the topics. Raises Violation."""
        await asyncio.gather(*(node.program.start() for node in self.all_nodes))
        for node in self.all_nodes:
            await self.wait_until_ready(node)

        async def is_added() -> bool:
            return (await self.administer("machine", "add", f"{STORE}=kv", "--shards", str(_SHARDS)))[0] == 0

        async def is_spread() -> bool:
            return (await self.administer("topics", "spread", "--shards", str(_RECORD_GROUPS)))[0] == 0

        await until("the sharded store is added", is_added)
        await until("the topics are spread", is_spread)
        await self.archiver.start()
        await self.proxy.start()

    async def stop(self) -> None:
        """Stop all programs as an operator would. Raises Violation."""
        await self.archiver.stop()
        await self.proxy.stop()
        for node in self.all_nodes:
            node.is_serving = False
        await asyncio.gather(*(node.program.stop() for node in self.all_nodes))

    def install_next_build(self) -> int:
        """Change the code of `CELLS` in the nodes' files, approve its changed results, and return its `BUILD`."""
        if self._build == cells.BUILD:
            for node in self.nodes:
                with (self.directory / f"{node.name}.toml").open("a") as config:
                    config.write('accept-code = "results"\n')
        self._build += 1
        module = self.directory / "cells.py"
        module.write_text(re.sub(r"(?m)^BUILD = \d+", f"BUILD = {self._build}", module.read_text()))
        return self._build

    async def wait_until_ready(self, node: Node) -> None:
        """Wait until a node's `/readyz` returns 200. Raises Violation."""

        async def is_ready() -> bool:
            return (await self.get(node, "/readyz"))[0] == 200

        await until(f"{node.name} is ready", is_ready)
        node.is_serving = True

    async def administer(self, *arguments: str) -> tuple[int, str]:
        """Run a command against the cluster, with the admin role. Returns like `raftlog`."""
        nodes = (word for address in self.addresses() for word in ("--node", address))
        return await self.raftlog(*arguments, *nodes, *self._operator_flags())

    async def raftlog(self, *arguments: str) -> tuple[int, str]:
        """Run a command of the nodes' release, and return its exit code and output."""
        command = (self._python, "-m", "raftlog", *arguments)
        code, output = await run_to_end(command, self._environment, self.directory)
        return code, output.strip()

    async def get(self, node: Node, path: str) -> tuple[int, str]:
        """Return the status and body of a GET with the read-only token. The status is 0 if there is no response."""
        url = f"{'https' if node.has_tls else 'http'}://{node.address('http')}{path}"
        headers = {"Authorization": self.bearer("reader")} if node.has_tls else {}
        try:
            async with (
                aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=TIME_LIMIT / 3)) as session,
                session.get(url, headers=headers, ssl=self.ssl_context()) as response,
            ):
                return response.status, await response.text()
        except aiohttp.ClientError, OSError:
            return 0, ""

    # -- credentials

    def issue_certificates(self) -> None:
        """Create or renew all certificates, as `raftlog cert` does."""
        authority = Authority(self._certificates)
        for name in (*_NODES, "proxy"):
            authority.certify_node(name, [HOST], days=365)
        for name in CERTIFICATES:
            authority.certify_client(name, days=365)

    def certificate(self, name: str) -> Path:
        return self._certificates / f"{name}.pem"

    def tls_files(self, client: str) -> TlsFiles:
        """Return the files of one of `CERTIFICATES`, for raftlog's own clients."""
        cert = self.certificate(client)
        return TlsFiles(self.certificate("ca"), cert=cert, key=cert.with_suffix(".key"))

    def ssl_context(self, client: str = "", *, http2: bool = False) -> ssl.SSLContext:
        """Return a context that presents one of `CERTIFICATES`, or no certificate if `client` is empty."""
        if (client, http2) not in self._contexts:
            context = self._contexts[client, http2] = ssl.create_default_context(
                cafile=self.certificate("ca")
            )
            if client:
                context.load_cert_chain(
                    self.certificate(client), self.certificate(client).with_suffix(".key")
                )
            if http2:
                context.set_alpn_protocols(["h2"])
        return self._contexts[client, http2]

    def bearer(self, client: str) -> str:
        """Return the value of an `Authorization` header for one of `TOKENS`."""
        return f"Bearer {self.tokens[client]}"

    def _operator_flags(self) -> tuple[str, ...]:
        return "--tls-ca", "certs/ca.pem", "--tls-cert", "certs/ops.pem", "--tls-key", "certs/ops.key"

    def _program(self, name: str, *command: str) -> Program:
        return Program(name, command, self.directory, self._environment)


def find_nginx() -> str | None:
    """Return the path of nginx. Debian installs it in /usr/sbin, which only root has on PATH."""
    return shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")


async def until(
    description: str, condition: Callable[[], Awaitable[bool]], findings: Sequence[str] = ()
) -> None:
    """Poll until `condition` returns true.

    Raises:
        Violation: `TIME_LIMIT` has passed. The message ends with the last of `findings`, which `condition` may add to.
    """
    try:
        async with asyncio.timeout(TIME_LIMIT):
            while not await condition():  # noqa: ASYNC110 - other processes send no notification
                await asyncio.sleep(_POLL_SECONDS)
    except TimeoutError:
        message = f"timed out after {TIME_LIMIT:g} s waiting until {description}"
        raise Violation("; ".join([message, *findings[-1:]])) from None
