"""The hooks through which an add-on takes part in a node. Each default is what a node does without add-ons.

A node calls every hook of each `Extension`, in the order of `raftlog.add_ons`. In `on_replica_opened`, an extension may
also give the replica a `CodeKeeper` or a `CallObserver`. All hooks run on the event loop, and must not block.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Protocol

from raftlog.core.deployment import Code, Deployment
from raftlog.core.entry import Command, Entry
from raftlog.core.ids import GroupId, Index, Micros, NodeId
from raftlog.machine.applying.faults import OtherCode
from raftlog.machine.routing.split_risks import Risk
from raftlog.machine.state_machine import StateMachine
from raftlog.node.reporting.conditions import Condition
from raftlog.storage.snapshots import Manifest
from raftlog.transport.client.frames import Query
from raftlog.transport.peer.port import Frame

if TYPE_CHECKING:
    from raftlog.node.node import Node
    from raftlog.node.replica import Replica
    from raftlog.node.state.replica_state import ReplicaState


class Extension:
    """An add-on's part in one node. The hooks are listed in the order in which they first run."""

    def on_create(self, node: Node) -> None:
        """The node has its ports and its log, and no replica yet."""

    def identify(self, machine: Callable[[], StateMachine]) -> Code | None:
        """Return the identity of a class that a replica is about to run; None if it may run the entries of any code."""
        return None

    def on_replica_opened(self, replica: Replica) -> None:
        """A replica exists, and has not begun to restore its state."""

    def on_start(self) -> None:
        """The node has opened the groups in its log, and is about to receive frames."""

    def on_frame(self, peer: NodeId, frame: Frame) -> None:
        """A peer has sent a frame that belongs to neither Raft nor a call."""

    def after_full_run(self, replica: Replica, now: Micros) -> None:
        """A replica has done its time-based work."""

    def after_round(self) -> None:
        """The scheduled replicas have run, and at least one run was full."""

    def log_needed_after(self, group: GroupId) -> Index | None:
        """Return the index after which compaction should keep a group's entries, or None if it need keep none."""
        return None

    def on_replica_closed(self, group: GroupId) -> None:
        """A group was removed, or its replica has moved to another node."""


def log_needed_after(extensions: Iterable[Extension], group: GroupId) -> Index | None:
    """Return the lowest index after which one of the extensions needs a group's entries, or None."""
    indexes = (each.log_needed_after(group) for each in extensions)
    return min((index for index in indexes if index is not None), default=None)


class CallObserver(Protocol):
    """Sees how clients use a replica, which the log does not show. `client` describes the sender, and may be empty."""

    def on_calls(self, calls: Sequence[Command | Query], client: str) -> None:
        """An entrance has admitted a batch of calls."""

    def on_sender(self, body: bytes, client: str) -> None:
        """The node's own client is about to pass on a call."""

    def on_feature(self, risk: Risk, client: str) -> None:
        """A client relies on a feature that holds only within one group."""


class CodeKeeper:
    """Takes over a replica while its log names other code than the node's class. The replica then *stands by*.

    This default suits a node that identifies no class: its class runs every entry, and it never stands by.
    """

    def __init__(self, replica: ReplicaState) -> None:
        self._replica = replica

    # -- while a state is restored

    def foreign_code(self, deployment: Deployment | None) -> Code | None:
        """Return the code of a state with this deployment, unless the node's class may run that code."""
        return None

    def on_snapshot_read(self, deployment: Deployment | None) -> None:
        """The replica has read the head of a snapshot."""

    def stand_by(
        self, base: Manifest | None, code: Code | None, deployment: Deployment | None = None
    ) -> None:
        """Take over at the snapshot `base`, which belongs to the `foreign_code`."""
        raise AssertionError("a node that identifies no class has no foreign code")

    def on_superseded(self, deployment: Deployment, refusal: OtherCode, base: Manifest | None) -> None:
        """Take over, because the node's class has run into a switch from its `deployment` to other code."""
        raise AssertionError("a node that identifies no class runs every entry")

    def stop_standing_by(self) -> None:
        """The state is about to be replaced."""

    # -- in the replica's runs

    def run(self, now: Micros) -> None:
        """A full run has begun."""
        self._replica.raft.constrain(holds_version=self._replica.level_gate.is_closed)

    def on_applied(self, entry: Entry) -> None:
        """The node's class has applied an entry."""

    def on_run(self) -> None:
        """A run may have committed further entries."""

    def accept(self) -> list[str]:
        """An operator accepts whatever keeps the node's class from taking over. Return a sentence for each problem."""
        return []

    # -- what the replica may do

    @property
    def deployment(self) -> Deployment | None:
        """The newest deployment that the node knows of."""
        return self._replica.applier.gate.deployment

    @property
    def holds_commands(self) -> bool:
        """Whether this leader must not append commands yet, because other code may have to run them."""
        return False

    @property
    def why_stuck(self) -> str:
        """Why this leader rejects such commands instead of holding them, or ""."""
        return ""

    @property
    def obstacle(self) -> str | None:
        """Why the replica answers no calls, if the reason is its code."""
        return None

    @property
    def why_not_ready(self) -> str:
        """Why the replica keeps its node from being ready, or ""."""
        return ""

    @property
    def is_serving_by_proxy(self) -> bool:
        """Whether the replica stands by, and its leader serves the group."""
        return False

    @property
    def lacks_helper(self) -> bool:
        """Whether the replica stands by, and nothing applies its entries."""
        return False

    @property
    def knows_cluster_to(self) -> Index:
        """The index up to which a replica that stands by in group 0 knows the members and the group list."""
        return 0

    def conditions(self) -> Iterator[Condition]:
        yield from ()
