"""Starts and initialises the raftlog cluster that benchmarks measure, as processes on loopback."""

import asyncio
import pathlib
import shutil
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from bench.harness.process_group import ProcessGroup
from bench.harness.processes import START_SECONDS, Child, ChildFailed, python
from bench.harness.watched import LoopStall, read_gaps
from raftlog import TlsFiles
from raftlog.admin import Operator, Refused, StatusReply, Unreachable
from raftlog.admin.bootstrap import initialise
from raftlog.admin.certificates import Authority
from raftlog.client.cluster_file import reserve_ports

_POLL_SECONDS = 0.05


class RaftlogNodes(ProcessGroup):
    """A cluster of `raftlog serve` processes."""

    name = "raftlog"

    def __init__(
        self,
        directory: pathlib.Path,
        profiles: pathlib.Path | None = None,
        flags: Sequence[str] = (),
        count: int = 3,
        *,
        watched: bool = False,
        source: pathlib.Path | None = None,
        working_directory: pathlib.Path | None = None,
    ) -> None:
        """Configure the cluster without starting it.

        Args:
            flags: extra arguments for `raftlog serve`.
            watched: record event loop stalls, which `gaps` returns.
            source: the checkout whose code the nodes run.
            working_directory: where the nodes find the module of a state machine.
        """
        super().__init__(directory, profiles)
        self._flags = flags
        self._count = count
        self._names: dict[str, str] = {}
        self._watched = watched
        self._source = source
        self._working_directory = working_directory

    def start(self) -> None:
        for number, address in enumerate(_reserve_addresses(self._count), 1):
            self._start(f"n{number}", address)
        try:
            self.addresses = self._leader_first(asyncio.run(initialise_cluster(tuple(self._nodes), self.tls)))
        except (Unreachable, Refused) as failure:
            raise ChildFailed(f"the nodes did not become a cluster: {failure}") from failure

    def gaps(self, address: str, begin: float) -> list[LoopStall]:
        """Return the stalls of a node's event loop that ended after `begin`, a Unix time."""
        file = self._directory / f"{self._names[address]}.gaps"
        return [gap for gap in read_gaps(file) if gap.ended > begin]

    def log_lines(self, address: str) -> list[str]:
        """Return what a node's latest process has logged."""
        return (self._directory / f"{self._names[address]}.stderr").read_text().splitlines()

    def pid_of(self, address: str) -> int:
        return self._nodes[address].pid

    def stop_node(self, address: str) -> None:
        """Stop a node with SIGTERM, and wait until it has exited."""
        self._nodes[address].terminate()
        self._nodes[address].wait()

    def restart(self, address: str) -> None:
        """Restart a node that was killed or stopped."""
        self._start(self._names[address], address)

    def wipe(self, address: str) -> None:
        """Kill a node, delete its data, and start an empty node in its place."""
        self.kill_node(address)
        shutil.rmtree(self._directory / (name := self._names[address]))
        other = next(each for each in self.addresses if each != address)
        self._start(name, address, "--join", other, "--replace", address)

    def join(self) -> str:
        """Start a new node that joins the cluster, and return its address."""
        address = _reserve_addresses(1)[0]
        self._count += 1
        self._start(f"n{self._count}", address, "--join", self.addresses[0])
        self.addresses += (address,)
        return address

    def _start(self, name: str, address: str, *flags: str) -> None:
        home = self._directory / name
        arguments = ("serve", "--data-dir", str(home), "--listen", address, "--parent-fd", "0")
        if (tls := self.tls) is not None:
            flags += (f"--tls-ca={tls.ca}", f"--tls-cert={tls.cert}", f"--tls-key={tls.key}", "--tls-mutual")
        watch = ("bench.harness.watched", str(self._directory / f"{name}.gaps")) if self._watched else ()
        command = python(*watch, "raftlog", *arguments, *self._flags, *flags, profile=self._profile_of(name))
        self._names[address] = name
        self._nodes[address] = Child(
            name, command, self._directory / f"{name}.stderr", self._source, self._working_directory
        )


def _reserve_addresses(count: int) -> list[str]:
    """This module also runs with the previous release, which can only reserve ports."""
    return [f"127.0.0.1:{port}" for port in reserve_ports(count)]


def issue_certificates(directory: pathlib.Path) -> TlsFiles:
    """Create an authority in `directory`, and one certificate that all nodes and clients share."""
    authority = Authority(directory / "certificates")
    issued = authority.certify_node("bench", (), days=1)
    return TlsFiles(authority.cert, issued.cert, issued.key)


async def initialise_cluster(addresses: tuple[str, ...], tls: TlsFiles | None = None) -> str:
    """Initialise the nodes as a cluster, wait for an election, and return the leader's address."""
    async with Operator(tls) as operator:
        for address in addresses:
            await wait_for_status(operator, address, lambda status: True)
        await initialise(operator, addresses)
        deadline = time.monotonic() + START_SECONDS
        while time.monotonic() < deadline:
            for address in addresses:
                status = await operator.status(address)
                if any(group.leader == status.node_id for group in status.groups):
                    return address
            await asyncio.sleep(_POLL_SECONDS)
    raise ChildFailed(f"the nodes elected no leader within {START_SECONDS:.0f} s")


async def wait_for_status(
    operator: Operator, address: str, holds: Callable[[StatusReply], bool], seconds: float = START_SECONDS
) -> StatusReply:
    """Poll a node until its status satisfies `holds`, and return that status.

    Raises:
        ChildFailed: the condition did not hold within `seconds`.
    """
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with suppress(Unreachable):
            status = await operator.status(address)
            if holds(status):
                return status
        await asyncio.sleep(_POLL_SECONDS)
    raise ChildFailed(f"the node at {address} did not reach the expected status within {seconds:.0f} s")


def has_applied(index: int) -> Callable[[StatusReply], bool]:
    """Return a `wait_for_status` condition that holds once the node has applied group 0 up to `index`."""
    return lambda status: bool(status.groups) and status.groups[0].applied >= index
