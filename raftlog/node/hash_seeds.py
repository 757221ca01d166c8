"""`HashSeeds`: the `PYTHONHASHSEED` that a node runs with, and the seed that its cluster's log demands.

The seed decides the hashes of strings, and so the order of sets. Replicas share one seed, or a command that iterates
over a set would make them diverge. Python reads the seed only at startup, so a node with another seed must restart.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Final, Protocol

from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.membership import Membership
from raftlog.core.versions import LOGS_SECRETS
from raftlog.machine.applying.applier import Applier
from raftlog.node.reporting.conditions import Condition, Notice

AWAITS_RESTART: Final = "it waits for its turn to restart with the cluster's hash seed"


class _Replica(Protocol):
    applier: Applier

    @property
    def membership(self) -> Membership: ...


class HashSeeds:
    """Finds the cluster's hash seed in the node's replicas. The leader of group 0 chooses it, and other groups copy it.

    Invariant: a node that `may_restart` applies no entry of a user's class under another seed than the log names.
    """

    def __init__(
        self, own: int = 0, *, may_restart: bool = False, on_known: Callable[[int], None] = lambda seed: None
    ) -> None:
        """`own` is the seed of this process, or 0 if it has none that a cluster could use.

        `on_known` is called once with the cluster's seed. If that is not `own`, the caller restarts the node if it may.
        """
        self.own = own
        self.may_restart = may_restart
        self._on_known = on_known
        self.replicas: Mapping[GroupId, _Replica] = {}
        self.of_cluster = 0
        """The cluster's seed, or 0 while the node knows of none."""

    @property
    def enforced(self) -> int | None:
        """The `Applier.hash_seed` of the node's states. An embedded node applies entries under any seed."""
        return self.own if self.may_restart else None

    @property
    def awaits_restart(self) -> bool:
        return self.may_restart and self.of_cluster not in (0, self.own)

    @property
    def is_choice_due(self) -> bool:
        """Whether the leader of group 0 is free to choose a seed, and this node has yet to learn the choice."""
        first = self.replicas[META_GROUP]
        seal = first.applier.seal
        is_free = first.membership.versions.level >= LOGS_SECRETS and (seal is None or seal.is_released)
        table = first.applier.tables.secrets
        has_declared_no_seed = bool(table.secret) and not table.hash_seed  # its leader had none to offer
        return is_free and not self.of_cluster and not has_declared_no_seed

    def conditions(self) -> Iterator[Condition]:
        if self.awaits_restart:
            yield Condition(Notice.AWAITS_RESTART, AWAITS_RESTART)

    def learn(self, seed: int) -> None:
        """Note a seed from a committed entry."""
        if seed and not self.of_cluster:
            self.of_cluster = seed
            self._on_known(seed)

    def update(self) -> None:
        """Search the replicas for the cluster's seed."""
        for replica in () if self.of_cluster else self.replicas.values():
            self.learn(replica.applier.tables.secrets.hash_seed)
