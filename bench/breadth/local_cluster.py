"""Runs `raftlog cluster` and other commands for a section, and calls the cluster over HTTP."""

import asyncio
import json
import pathlib
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final

from bench.breadth.meter import Meter
from bench.harness.processes import Child, ChildFailed, family_use, python
from raftlog import Client

PATIENCE: Final = timedelta(seconds=120)
_TIMEOUTS: Final = ("--election-timeout", "5s", "--heartbeat", "500ms")
"""A busy host must not cause elections."""


@dataclass(frozen=True)
class Cluster:
    """Three running nodes, and a client of them."""

    directory: pathlib.Path
    description: dict[str, Any]
    """What `raftlog cluster --json` has printed."""
    client: Client
    start_seconds: float
    """The processor time until the nodes were serving."""

    def run(self, *words: str) -> bytes:
        """Run a `raftlog` command on the cluster, and return its output."""
        return run(*python("raftlog", *words, "--dir", str(self.directory)))

    def leader_http(self) -> HttpClient:
        """Return an HTTP client of the first state machine's leader."""
        status = json.loads(self.run("status", "--json"))
        [leader] = (node["address"] for node in status["nodes"] if node["role"] == "leader")
        [url] = (node["http"] for node in self.description["nodes"] if node["address"] == leader)
        return HttpClient(int(url.rpartition(":")[2]))


@asynccontextmanager
async def running_cluster(meter: Meter, name: str, *machines: str) -> AsyncIterator[Cluster]:
    """Run the cluster in the directory `name`, and let the meter include its processes."""
    flags = (f"--machine={machine}" for machine in machines)
    command = python("raftlog", "cluster", "--dir", name, "--json", *_TIMEOUTS, *flags)
    child = Child("the cluster", command, meter.home / f"{name}.stderr")
    try:
        description = json.loads(child.read_line(PATIENCE.total_seconds()))
        start_seconds, _ = family_use(child.pid)
        async with meter.include(child.pid), Client(meter.home / name, deadline=PATIENCE) as client:
            yield Cluster(meter.home / name, description, client, start_seconds)
    finally:
        child.terminate()
        child.wait()


def run(*command: str) -> bytes:
    """Run a command that must succeed, and return its output."""
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    if done.returncode:
        raise ChildFailed(f"`{' '.join(command)}` failed:\n{(done.stdout + done.stderr).decode()}")
    return done.stdout


class HttpClient:
    """Posts JSON on kept connections. A library's client would cost more than the node that it measures."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def post(self, path: str, arguments: dict[str, Any]) -> bytes:
        """Return the body of the response, which must be a success."""
        connection = (
            self._idle.pop() if self._idle else await asyncio.open_connection("127.0.0.1", self._port)
        )
        reader, writer = connection
        body = json.dumps(arguments).encode()
        writer.write(
            b"POST %b HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%b"
            % (path.encode(), len(body), body)
        )
        head = (await reader.readuntil(b"\r\n\r\n")).lower()
        response = await reader.readexactly(int(head.partition(b"content-length:")[2].partition(b"\r")[0]))
        if not head.startswith(b"http/1.1 200"):
            raise ChildFailed(f"POST {path} failed: {(head + response).decode()}")
        self._idle.append(connection)
        return response

    def close(self) -> None:
        for _, writer in self._idle:
            writer.close()
