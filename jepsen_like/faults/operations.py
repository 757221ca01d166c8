"""Operators' actions on members, groups, placement and shards, and the faults that wait for their steps."""

from typing import Literal, TypeAlias

from jepsen_like.faults.base import ALL_TIERS, LEADER, Fault, Span
from raftlog.core.versions import LEVEL, Versions

# -- members and releases


class Campaign(Fault, frozen=True, kw_only=True):
    """A forced election: the node campaigns as if its election timeout had passed."""

    node: str

    tiers = ("core", "node")
    text = "campaign {node}"


How: TypeAlias = Literal[
    "grow", "learn", "promote", "demote", "shrink", "replace", "replace-later", "reshape"
]
"""The kind of a membership change.

- grow: non-members become learners, and voters once they have caught up.
- learn: non-members become learners permanently.
- promote, demote: learners become voters, or voters become learners.
- shrink: members are removed.
- replace, replace-later: a non-member replaces a member, at once or after catching up.
- reshape: exactly the named nodes become the voters.
"""


class MemberChange(Fault, frozen=True, kw_only=True):
    """A request to the leader to change the membership. Nodes to which `how` does not apply are ignored.

    With `blind`, the request does not name the membership that it is based on.
    """

    how: How
    nodes: tuple[str, ...]
    force: bool = False
    """Whether to bypass the leader's safety checks. A change that could never commit is still skipped."""
    blind: bool = False

    tiers = ALL_TIERS

    @property
    def text(self) -> str:
        return "membership: {how} {nodes}" + ", forced" * self.force + ", blind" * self.blind


class Transfer(Fault, frozen=True, kw_only=True):
    """A request to transfer leadership to `node`. If `node` is `leader`, the leader chooses the target."""

    node: str

    tiers = ALL_TIERS

    @property
    def text(self) -> str:
        return "transfer leadership" if self.node == LEADER else "transfer leadership to {node}"


class Upgrade(Fault, frozen=True, kw_only=True):
    """A node's process is killed and starts after `down` with the next release."""

    node: str
    down: Span

    tiers = ("core", "node")
    text = "upgrade {node}"


class Readdress(Fault, frozen=True, kw_only=True):
    """A move of the whole cluster to new addresses, as with `raftlog readdress`.

    All nodes are killed, the new addresses are written to each data directory, and the nodes restart after `down`.
    """

    down: Span

    text = "all nodes get other addresses"


NEXT_RELEASE = Versions(LEVEL + 1, 2)
"""The versions that an upgraded node supports."""


class NewCluster(Fault, frozen=True, kw_only=True):
    """A restore of the cluster's state into a new cluster, once the faults are over.

    `source` is `backup` (an additional backup is taken at `at`, under faults) or `survivor` (the data directory of
    one stopped node).
    """

    source: Literal["backup", "survivor"]

    text = "a new cluster is made from a {source}"


# -- further groups

MachineName: TypeAlias = Literal["key-value", "sql", "topics", "journals"]
"""The state machine of a group, which also selects the client workload (node tier)."""


class AddGroup(Fault, frozen=True, kw_only=True):
    """An operator adds a Raft group, and retries until the group is listed or the faults are over."""

    name: str
    machine: MachineName = "key-value"
    replicas: int = 0
    """The number of nodes that store the group, or 0 for all nodes."""
    shards: int = 0
    """The number of shards of a placed key-value store, or 0 for a single group."""

    @property
    def text(self) -> str:
        shards = ", {shards} shards" if self.shards else ""
        replicas = ", {replicas} replicas" if self.replicas else ""
        return "add the group {name}: {machine}" + shards + replicas


class RemoveGroup(Fault, frozen=True, kw_only=True):
    """An operator removes a Raft group while clients use it, and retries until the group is gone."""

    name: str

    text = "remove the group {name}"


# -- placement


class Drain(Fault, frozen=True, kw_only=True):
    """An operator drains a node for `span`: the named node, or else the next node that has a placed replica."""

    node: str
    span: Span

    text = "drain {node}"


class PauseMoves(Fault, frozen=True, kw_only=True):
    """An operator pauses placement, and resumes it after `span`."""

    span: Span

    text = "pause placement"


class SteerMoves(Fault, frozen=True, kw_only=True):
    """An operator limits the rate of moves for `span`, and meanwhile moves replicas by hand and cancels moves."""

    span: Span
    moves_per_minute: int = 0

    text = "move replicas by hand, and cancel moves"


class SetReplicas(Fault, frozen=True, kw_only=True):
    """An operator changes the number of replicas of a state machine, which places it if it was on all nodes."""

    name: str
    replicas: int

    text = "give {name} {replicas} replicas"


ScenarioName: TypeAlias = Literal[
    "stale-peer",
    "slow-deletion",
    "deposed-leader",
    "rolling-restart",
    "outage",
    "old-directory",
    "stale-list",
    "no-room",
]


class MoveScenario(Fault, frozen=True, kw_only=True):
    """A script of drains and faults (`jepsen_like.sim.node.nemesis.move_scenarios`), cut off after `span`."""

    how: ScenarioName
    span: Span

    text = "scenario {how}"


MaintenanceName: TypeAlias = Literal["may-stop", "readiness", "two-wiped", "duplicate-name"]


class Maintenance(Fault, frozen=True, kw_only=True):
    """An operator restarts and wipes nodes that have `--cluster` (`jepsen_like.sim.node.nemesis.maintenance`).

    `how` names the only signal that the operator trusts, or a mistake that must destroy nothing.
    """

    how: MaintenanceName
    span: Span

    text = "maintenance: {how}"


# -- splits


class SplitMachine(Fault, frozen=True, kw_only=True):
    """An operator splits the state machine `journals`, and tries again until the split has finished."""

    shards: int
    keep_parents: Span = 0
    """How long the parents stay afterwards, or 0 for the default, which outlasts the run."""

    text = "split the journals into {shards} shards"


SplitStep: TypeAlias = Literal["begun", "attempt", "sealed", "built", "started", "elected", "finished"]
"""A step of a split, reached when the first node has taken it. `attempt` to `elected` recur for each parent."""
SplitVictims: TypeAlias = Literal["driver", "leader", "follower", "followers", "all"]
"""The leader of group 0, or nodes by their roles in the parent. At the step `elected`, the roles are in the child."""
SplitTrouble: TypeAlias = Literal[
    "crash",
    "kill",
    "stop",
    "pause",
    "partition",
    "lost-responses",
    "disk-full",
    "disk-stall",
    "disk-fails",
    "damage",
    "damage-snapshot",
    "slow-commands",
    "division-fails",
    "cancel",
    "backup",
    "restore-point",
]


class AtSplitStep(Fault, frozen=True, kw_only=True):
    """A fault or operator action that waits for a step of a split, and then lasts for `span`.

    A `backup`, and the archive at a `restore-point`, are restored into a new cluster after the run.
    """

    step: SplitStep
    occurrence: int = 1
    how: SplitTrouble
    victims: SplitVictims = "leader"
    span: Span = 0

    text = "at the split's step {step} #{occurrence}: {how} ({victims})"


# -- spread topics


class SpreadTopics(Fault, frozen=True, kw_only=True):
    """An operator adds record groups to the topics `name`, until there are `shards` or the faults are over."""

    name: str
    shards: int

    text = "spread {name} over {shards} record groups"


SpreadStep: TypeAlias = Literal[
    "announced", "created", "deleted", "added", "decided", "delivered", "confirmed"
]
"""A command of spread topics, at the instant at which a front end gets its result."""
SpreadVictims: TypeAlias = Literal["caller", "home-leader", "record-leader", "all"]
SpreadTrouble: TypeAlias = Literal[
    "crash",
    "kill",
    "stop",
    "pause",
    "partition",
    "disk-stall",
    "transfer",
    "slow-delivery",
    "backup",
    "restore-point",
]


class AtSpreadStep(Fault, frozen=True, kw_only=True):
    """Like `AtSplitStep`, for the next occurrence of a step of spread topics."""

    step: SpreadStep
    how: SpreadTrouble
    victims: SpreadVictims = "caller"
    span: Span = 0

    text = "at the topics' step {step}: {how} ({victims})"
