"""`ProcessGroup`: the base class that starts and stops the processes of a measured system."""

import asyncio
import pathlib
from typing import Self

from bench.harness.processes import Child, ChildFailed
from raftlog import TlsFiles


class ProcessGroup:
    """A single-use context manager for a system's processes. Subclasses implement `start`; exiting kills what still
    runs.
    """

    name = ""

    def __init__(self, directory: pathlib.Path, profiles: pathlib.Path | None = None) -> None:
        """Keep the processes' files in `directory`. If `profiles` is set, each process writes a profile there."""
        self._directory = directory
        self._profiles = profiles
        self._nodes: dict[str, Child] = {}
        """The processes by address."""
        self.addresses: tuple[str, ...] = ()
        """The addresses to which clients connect, the leader's first."""
        self.tls: TlsFiles | None = None
        """The files for mutual TLS between all processes, if the system supports TLS. Set them before `start`."""

    def start(self) -> None:
        """Start all processes, and set `addresses`."""
        raise NotImplementedError

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    async def __aenter__(self) -> Self:
        return await asyncio.to_thread(self.__enter__)  # `start` may run an event loop of its own

    async def __aexit__(self, *_: object) -> None:
        self.kill()

    @property
    def processes(self) -> dict[str, int]:
        """Process ids by role, the leader's first."""
        roles = ("leader", *(f"follower-{number}" for number in range(1, len(self.addresses))))
        return {role: self._nodes[address].pid for role, address in zip(roles, self.addresses, strict=True)}

    def stop(self) -> None:
        """Shut down all processes cleanly.

        Raises:
            ChildFailed: a process exited with a non-zero code.
        """
        for node in self._nodes.values():
            node.close_stdin()
        for node in self._nodes.values():
            if code := node.wait():
                raise ChildFailed(f"{node.name} ended with exit code {code}{node.stderr_tail()}")

    def kill(self) -> None:
        """Kill the processes that still run."""
        for node in self._nodes.values():
            node.__exit__()

    def kill_node(self, address: str) -> None:
        """Kill one node."""
        self._nodes[address].kill()

    def _leader_first(self, leader: str) -> tuple[str, ...]:
        return leader, *(address for address in self._nodes if address != leader)

    def _profile_of(self, name: str) -> pathlib.Path | None:
        return self._profiles / f"{self.name}-{name}.prof" if self._profiles else None
