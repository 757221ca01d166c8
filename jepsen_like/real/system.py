"""The interface between the test runner and a system under test: its nodes, its clients and its supported faults.

To test another system, implement `System`, as `examples/pysyncobj` does. Raftlog's own implementation is in
`jepsen_like.real.nodes.system`.
"""

from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Any, Protocol, Self, runtime_checkable

from jepsen_like.faults import AnyFault, How
from jepsen_like.real.control import ControlMessage
from jepsen_like.real.network.network import Network
from jepsen_like.real.trial import Trial
from raftlog.core.ids import Index

DEADLINE = 3.0
"""The seconds after which a client gives up on a call and treats the outcome as unknown."""


class ErrorWithLogs(Exception):
    """An error whose text is its cause, followed by the end of the nodes' logs.

    The pytest plugin removes `logs`, in order to show the timeline of faults in between.
    """

    logs = ""

    def __init__(self, *args: object, logs: str = "") -> None:
        super().__init__(*args)
        self.logs = logs

    def __str__(self) -> str:
        return "\n".join(filter(None, (super().__str__(), self.logs)))


class HostFailed(ErrorWithLogs):
    """A node is not running, or failed to do what the test asked.

    The message gives the reason or the node's log output.
    """


class System(Protocol):
    """A system under test: creates clusters and clients, and declares which faults it supports."""

    def nodes(self, trial: Trial, machine: str, directory: Path, random: Random) -> Nodes:
        """Return a cluster for a run, without starting the cluster."""
        ...

    def client(
        self, trial: Trial, addresses: Sequence[str], random: Random
    ) -> AbstractAsyncContextManager[Any]:
        """Return a client for `Workload.perform`.

        The client must give up after `DEADLINE`, and report errors as raftlog's `CallFailed` and `CallUnknown`.
        """
        ...

    def can(self, fault: AnyFault) -> bool:
        """Return whether the system supports a fault. Unsupported faults are dropped from schedules."""
        ...


class Nodes(Protocol):
    """A cluster under test, as an async context manager that starts and stops the nodes."""

    @property
    def hosts(self) -> Mapping[str, NodeUnderTest]:
        """The nodes by name: `n1`, `n2` and so on."""
        ...

    @property
    def network(self) -> Network:
        """The network between the nodes."""
        ...

    @property
    def names(self) -> tuple[str, ...]:
        """The names of all nodes."""
        ...

    @property
    def addresses(self) -> tuple[str, ...]:
        """The client addresses of all nodes, including nodes that are down."""
        ...

    async def __aenter__(self) -> Self:
        """Start the nodes, and wait until they have a leader."""
        ...

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Stop all nodes."""
        ...

    async def leader(self) -> str | None:
        """Return the name of the current leader, or None if there is no leader."""
        ...

    async def hand_over(self, to: str | None) -> None:
        """Ask the leader to transfer leadership to the node `to`, or to any node if `to` is None.

        The transfer may fail silently. This method is called only if `System.can` accepts a `Transfer`.
        """
        ...

    async def whole(self, names: Sequence[str]) -> bool:
        """Return whether all the named nodes are running, know a leader, and hold all data they acknowledged."""
        ...

    async def settled(self) -> Index:
        """Wait until all nodes are in the same state, then shut the nodes down gracefully.

        Returns:
            The last committed index in the nodes' directories, or 0 if the directories hold no readable log.

        Raises:
            HostFailed: the nodes did not reach the same state in time.
        """
        ...


@runtime_checkable
class Changeable(Protocol):
    """Optional methods of `Nodes`, for systems whose membership can be changed."""

    async def change_member(self, name: str, how: How) -> None:
        """Remove and wipe a node (`shrink`), add it as a new member (`grow`), or `demote` or `promote` the node."""
        ...

    async def restore_members(self) -> None:
        """Make all nodes voters again, except those that lost their disk without being removed first."""
        ...


class NodeUnderTest(Protocol):
    """One node of a cluster under test, running or not: a local process, a container, or a node of another system."""

    @property
    def name(self) -> str:
        """The node's name: `n1`, `n2` and so on."""
        ...

    @property
    def address(self) -> str:
        """The address at which clients reach the node."""
        ...

    @property
    def directory(self) -> Path:
        """The local directory that holds the node's Raft log after a graceful shutdown."""
        ...

    @property
    def disk(self) -> str:
        """`local`, or a kind of disk that loses unsynced writes when the node is killed."""
        ...

    @property
    def runs(self) -> bool:
        """Whether the node has a live process, paused or not."""
        ...

    @property
    def paused(self) -> bool:
        """Whether the node's process is paused."""
        ...

    @property
    def wiped(self) -> bool:
        """Whether the node lost its disk. A wiped node restarts as a new node outside the cluster."""
        ...

    async def start(self) -> None:
        """Start the node, unless the node is already running."""
        ...

    async def kill(self) -> None:
        """Kill the node, and wait for its process to exit."""
        ...

    async def stop(self) -> None:
        """Shut the node down gracefully, and wait for its process to exit."""
        ...

    async def pause(self) -> None:
        """Suspend the node, including its timers."""
        ...

    async def resume(self) -> None:
        """Resume the node if it is paused."""
        ...

    async def wipe(self) -> None:
        """Kill the node and erase its disk."""
        ...

    async def tell(self, message: ControlMessage) -> None:
        """Send a control message that begins or ends a fault inside the node's process.

        Raises:
            HostFailed: the node is not running, or does not support control messages.
        """
        ...

    def last_words(self) -> str:
        """Return the end of the node's log output."""
        ...
