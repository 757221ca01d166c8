"""The faults that a plan can inject: what happens to which nodes, when and for how long.

Nodes are named `n1`, `n2` and so on, and clients `c1`, `c2`. `leader` stands for the leader at the start of the
fault; without a leader, the fault is skipped. Times are microseconds of virtual time since the start of the run.
The class names are tags in saved plans, so a renamed class must keep its tag.

- `text`: one-line descriptions.
- `links`: the links that a network fault cuts.
- `membership_changes`: the changes that a `MemberChange` requests.
- `disk_fault_budget` and `quorums`: limits that keep faults within what Raft tolerates.
"""

from typing import TYPE_CHECKING, Any, Literal, TypeAlias

import msgspec

from raftlog.core.ids import Micros
from raftlog.core.versions import LEVEL, Versions
from raftlog.testing.network import NetworkConditions

LEADER = "leader"
"""The name that stands for the node that leads when the fault begins."""
FOREVER: Micros = 10**15
"""The duration of a fault that lasts until a test ends it: longer than any test may run."""


class Skipped(Exception):
    """A fault cannot be injected in the current state of the cluster. The message says why."""


class Fault(msgspec.Struct, frozen=True, kw_only=True, tag=True, tag_field="fault"):
    """The base class of faults and operator actions. `at` is the virtual time at which the fault begins."""

    at: Micros


# -- processes


class Crash(Fault, frozen=True, kw_only=True):
    """A simultaneous power failure of `nodes`, which restart after `down`.

    Each unsynced sector and directory change survives or is lost at random.

    Example:
        Crash(at=2_000_000, nodes=("leader", "n2"), down=500_000)
    """

    nodes: tuple[str, ...]
    down: Micros


class Kill(Fault, frozen=True, kw_only=True):
    """A SIGKILL of `nodes`, which restart after `down`. All their writes survive, synced or not."""

    nodes: tuple[str, ...]
    down: Micros


class Stop(Fault, frozen=True, kw_only=True):
    """A clean shutdown of `nodes`, one at a time. The nodes restart after `down`."""

    nodes: tuple[str, ...]
    down: Micros


class Pause(Fault, frozen=True, kw_only=True):
    """A freeze of `nodes`, as after SIGSTOP or on a swapping host. Their clocks keep running."""

    nodes: tuple[str, ...]
    span: Micros


class Wipe(Fault, frozen=True, kw_only=True):
    """The permanent loss of a node's disk. After `down`, the node starts empty, as a non-member at the old address."""

    node: str
    down: Micros


# -- the network


class Partition(Fault, frozen=True, kw_only=True):
    """A network partition that blocks all messages between different sides. Nodes on no side reach every node.

    Example:
        Partition(at=1_000_000, sides=(("n1",), ("n2", "n3")), span=3_000_000)
    """

    sides: tuple[tuple[str, ...], ...]
    span: Micros


class OneWay(Fault, frozen=True, kw_only=True):
    """An asymmetric partition that blocks messages from `origins` to `targets`, but not the other way."""

    origins: tuple[str, ...]
    targets: tuple[str, ...]
    span: Micros


class Ring(Fault, frozen=True, kw_only=True):
    """A ring-shaped partition in which each node sees a different majority.

    Each node reaches only its nearest neighbours.
    """

    nodes: tuple[str, ...]
    span: Micros


class IsolatedLeader(Fault, frozen=True, kw_only=True, tag="Maroon"):
    """A partition that cuts each leader within `span` off from all nodes except `node`, for the time `alone`.

    Leaders of several terms then write different entries at the same indexes of that node's log. With `stalls`, the
    node's disk completes no write before the end of `span`, so that all these writes are pending together.
    """

    node: str
    alone: Micros
    stalls: bool
    span: Micros


class Squall(Fault, frozen=True, kw_only=True):
    """A period of unreliable networking on all links.

    `weather` holds the network conditions: how much messages are delayed, lost, duplicated and reordered.
    """

    weather: NetworkConditions
    span: Micros


class SlowLink(Fault, frozen=True, kw_only=True):
    """An extra `delay` for all messages from `origin` to `target`."""

    origin: str
    target: str
    delay: Micros
    span: Micros


class Hang(Fault, frozen=True, kw_only=True):
    """A period in which `nodes` read nothing from the network.

    Connections stay open, and timers and disks keep working.
    """

    nodes: tuple[str, ...]
    span: Micros


NetworkFault: TypeAlias = Partition | OneWay | Ring | IsolatedLeader | Squall | SlowLink


# -- clocks


class Drift(Fault, frozen=True, kw_only=True):
    """A node's monotonic and wall clock run at (1 + ppm / 1,000,000) of the true rate."""

    node: str
    ppm: int
    span: Micros


class WallJump(Fault, frozen=True, kw_only=True):
    """A node's wall clock is set forward or back by `by`, and not corrected."""

    node: str
    by: Micros


class CorrectClocks(Fault, frozen=True, kw_only=True):
    """An operator sets the wall clocks of all nodes to the true time (node tier)."""


# -- disks


class DiskStall(Fault, frozen=True, kw_only=True):
    """A stalled disk, on which no sync returns before `span` has passed."""

    node: str
    span: Micros


class DiskSlow(Fault, frozen=True, kw_only=True):
    """A slow disk, on which every sync takes `latency`."""

    node: str
    latency: Micros
    span: Micros


class DiskFails(Fault, frozen=True, kw_only=True):
    """A single EIO from the next `operation` (`read`, `write`, `sync` or `allocate`) on a node's disk.

    If the error stops the node, the node restarts after `down`.
    """

    node: str
    operation: str
    down: Micros


class DiskFull(Fault, frozen=True, kw_only=True):
    """A period in which a node's disk has no space for new files."""

    node: str
    span: Micros


class Damage(Fault, frozen=True, kw_only=True):
    """A power failure that also corrupts synced data in the node's log.

    `how` is `flip` (one bit), `zero` (one sector) or `misdirect` (two sectors of a file are swapped). `place`
    locates the damage as a fraction of the file's written part. The node restarts after `down`, or refuses to
    start.
    """

    node: str
    how: str
    place: float
    down: Micros


class DamageSnapshot(Fault, frozen=True, kw_only=True):
    """A power failure that also corrupts or deletes one of the node's snapshot files.

    `how` is `flip` (one bit), `zero` (one sector) or `lose` (the whole file). `place` locates the damage as a
    fraction of all files or of their contents. The node restarts after `down`.
    """

    node: str
    how: str
    place: float
    down: Micros


class Failpoint(Fault, frozen=True, kw_only=True):
    """A failpoint armed on a node, in the notation of `raftlog.util.failpoints`. A resulting crash lasts for `down`."""

    node: str
    arm: str
    down: Micros


# -- what operators do


class Campaign(Fault, frozen=True, kw_only=True):
    """A forced election: the node campaigns as if its election timeout had passed."""

    node: str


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


class Transfer(Fault, frozen=True, kw_only=True):
    """A request to transfer leadership to `node`. If `node` is `leader`, the leader chooses the target."""

    node: str


class Upgrade(Fault, frozen=True, kw_only=True):
    """A node's process is killed and starts after `down` with the next release."""

    node: str
    down: Micros


class Readdress(Fault, frozen=True, kw_only=True):
    """A move of the whole cluster to new addresses, as with `raftlog readdress`.

    All nodes are killed, the new addresses are written to each data directory, and the nodes restart after `down`.
    """

    down: Micros


LAST_RELEASE_LEVEL = 7
"""The feature level of a node that starts on an earlier release: that of 0.3.0.

Saved plans depend on this level, and an upgrade from it enables the features of every later level.
"""
NEXT_RELEASE = Versions(LEVEL + 1, 2)
"""The versions that an upgraded node supports."""


class NewCluster(Fault, frozen=True, kw_only=True):
    """A restore of the cluster's state into a new cluster, once the faults are over.

    `source` is `backup` (an additional backup is taken at `at`, under faults) or `survivor` (the data directory of
    one stopped node).
    """

    source: Literal["backup", "survivor"]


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


class RemoveGroup(Fault, frozen=True, kw_only=True):
    """An operator removes a Raft group while clients use it, and retries until the group is gone."""

    name: str


# -- placement


class Drain(Fault, frozen=True, kw_only=True):
    """An operator drains a node for `span`: the named node, or else the next node that has a placed replica."""

    node: str
    span: Micros


class PauseMoves(Fault, frozen=True, kw_only=True):
    """An operator pauses placement, and resumes it after `span`."""

    span: Micros


class SteerMoves(Fault, frozen=True, kw_only=True):
    """An operator limits the rate of moves for `span`, and meanwhile moves replicas by hand and cancels moves."""

    span: Micros
    moves_per_minute: int = 0


class SetReplicas(Fault, frozen=True, kw_only=True):
    """An operator changes the number of replicas of a state machine, which places it if it was on all nodes."""

    name: str
    replicas: int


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
    span: Micros


MaintenanceName: TypeAlias = Literal["may-stop", "readiness", "two-wiped", "duplicate-name"]


class Maintenance(Fault, frozen=True, kw_only=True):
    """An operator restarts and wipes nodes that have `--cluster` (`jepsen_like.sim.node.nemesis.maintenance`).

    `how` names the only signal that the operator trusts, or a mistake that must destroy nothing.
    """

    how: MaintenanceName
    span: Micros


# -- splits


class SplitMachine(Fault, frozen=True, kw_only=True):
    """An operator splits the state machine `journals`, and tries again until the split has finished."""

    shards: int
    keep_parents: Micros = 0
    """How long the parents stay afterwards, or 0 for the default, which outlasts the run."""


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
    span: Micros = 0


# -- spread topics


class SpreadTopics(Fault, frozen=True, kw_only=True):
    """An operator adds record groups to the topics `name`, until there are `shards` or the faults are over."""

    name: str
    shards: int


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
    span: Micros = 0


# -- the state machine's own code


class ChangeClass(Fault, frozen=True, kw_only=True):
    """A node is killed, and restarts after `down` with another version of the state machine class.

    `to` is the number of the version in `jepsen_like.sim.machines`, counted from 0. Users upgrade and roll back a
    state machine node by node in this way.
    """

    node: str
    down: Micros
    to: int


class FailAlone(Fault, frozen=True, kw_only=True):
    """A failure on a single node of the next command that uses local resources.

    With `file`, a file error makes the command's result differ from that of other nodes. With `memory`, the node
    runs out of memory and stops applying.
    """

    node: str
    how: Literal["file", "memory"]


class SlowCommands(Fault, frozen=True, kw_only=True):
    """A period in which each batch of commands takes `latency` to apply on one node."""

    node: str
    latency: Micros
    span: Micros


class Poison(Fault, frozen=True, kw_only=True):
    """A client sends a command that no node can apply. An operator then skips it (`raftlog skip`)."""


# -- archives and links


class StoreTrouble(Fault, frozen=True, kw_only=True):
    """A period in which the archive's object store misbehaves.

    - `down`: every request fails.
    - `full`: a new file fits only after another file was removed.
    - `slow`: requests take up to a second.
    - `lost-replies`: some writes and removals take effect but are reported as failed.
    - `conflicts`: some writes are rejected with S3's status 409.
    """

    how: Literal["down", "full", "slow", "lost-replies", "conflicts"]
    span: Micros


class LoseArchive(Fault, frozen=True, kw_only=True):
    """The archive's store loses data: `all` files, the `identity` file, one `file`, or the end of one file (`damage`).

    `place` selects the file, as a fraction of all files.
    """

    how: Literal["all", "identity", "file", "damage"]
    place: float = 0.0


class RestartArchiver(Fault, frozen=True, kw_only=True):
    """An archiver is killed and starts again after `down`.

    With `new_key`, all archivers of an encrypted archive are restarted with a new public key.
    """

    number: int
    down: Micros
    new_key: bool = False


class ArchiveOnce(Fault, frozen=True, kw_only=True):
    """An operator runs `raftlog archive --once`, whether or not other archivers run."""


class CloneCluster(Fault, frozen=True, kw_only=True):
    """The disks of all nodes are copied, and the copies run as a second cluster on a separate network.

    The clone receives its own writes, and later starts an archiver on the store of the original cluster.
    """


TableChange: TypeAlias = Literal[
    "wider-key", "narrower-key", "text-key", "no-key", "add-column", "recreate", "empty", "relink"
]
"""The kind of a change to the linked table.

- wider-key, narrower-key, text-key, no-key: the table is rebuilt with another primary key.
- recreate: the table is dropped, and created again with half of its rows.
- empty: all rows are deleted.
- relink: the link from the table to the topic is removed and added again.
"""


class ChangeTable(Fault, frozen=True, kw_only=True):
    """An operator changes the linked table, and retries until the change is acknowledged or the faults are over."""

    how: TableChange


ArchiveFault: TypeAlias = StoreTrouble | LoseArchive | RestartArchiver | ArchiveOnce | CloneCluster

AnyFault: TypeAlias = (
    Crash
    | Kill
    | Stop
    | Pause
    | Wipe
    | Partition
    | OneWay
    | Ring
    | IsolatedLeader
    | Squall
    | SlowLink
    | Hang
    | Drift
    | WallJump
    | DiskStall
    | DiskSlow
    | DiskFails
    | DiskFull
    | Damage
    | DamageSnapshot
    | Failpoint
    | Campaign
    | MemberChange
    | Transfer
    | Upgrade
    | Readdress
    | NewCluster
    | AddGroup
    | RemoveGroup
    | ChangeClass
    | FailAlone
    | SlowCommands
    | Poison
    | CorrectClocks
    | ArchiveFault
    | ChangeTable
    | Drain
    | PauseMoves
    | SteerMoves
    | SetReplicas
    | MoveScenario
    | Maintenance
    | SplitMachine
    | AtSplitStep
    | SpreadTopics
    | AtSpreadStep
)


# -- faults that a test begins and ends itself, through the methods of a fixture


class RollingUpgrade(Fault, frozen=True, kw_only=True):
    """A restart of `nodes`, one at a time, with another class. The other nodes follow when the fault ends."""

    nodes: tuple[str, ...]
    to: Any
    """The class, or a value for `raftlog serve --machine`."""


class CompactEvents(Fault, frozen=True, kw_only=True):
    """The deletion of all retained events on all nodes, as if newer events had displaced them."""


class RejectSubscribers(Fault, frozen=True, kw_only=True):
    """A period in which a node has reached its limit of subscribers."""

    node: str


class CutOff(Fault, frozen=True, kw_only=True):
    """A partition between an application and all nodes. Nothing that either side sends meanwhile ever arrives."""

    application: str


class Delay(Fault, frozen=True, kw_only=True):
    """An extra `delay` for an application's requests, or for its `responses`."""

    application: str
    delay: Micros
    responses: bool = False


class LoseRequest(Fault, frozen=True, kw_only=True):
    """The loss of an application's next requests that match `call`, or of its next writes."""

    application: str
    call: str = ""
    times: int = 1


class LoseResponse(Fault, frozen=True, kw_only=True):
    """Like `LoseRequest`, but the requests run, and their responses are lost."""

    application: str
    call: str = ""
    times: int = 1


class ResetConnections(Fault, frozen=True, kw_only=True):
    """A reset of all connections of an application."""

    application: str


class ExpireSessions(Fault, frozen=True, kw_only=True):
    """The loss of an application's commands and renewals until its sessions have expired.

    With `during`, the fault begins with the lost response to the next command of that name.
    """

    application: str
    during: str = ""


ApplicationFault: TypeAlias = CutOff | Delay | LoseRequest | LoseResponse | ResetConnections | ExpireSessions
FixtureOnly: TypeAlias = RollingUpgrade | CompactEvents | RejectSubscribers | ApplicationFault
"""The faults that no plan can contain."""
FixtureFault: TypeAlias = (
    Crash
    | Kill
    | Stop
    | Pause
    | Wipe
    | Partition
    | OneWay
    | SlowLink
    | Drift
    | WallJump
    | DiskStall
    | DiskSlow
    | DiskFull
    | Damage
    | FixtureOnly
)
"""The faults that the fixtures `cluster` and `raft_cluster` have as methods."""

Maroon = IsolatedLeader
"""An alias of `IsolatedLeader`, kept for compatibility."""


def ends(fault: AnyFault) -> Micros:
    """Return the virtual time at which a fault ends."""
    return fault.at + int(getattr(fault, "span", 0) or getattr(fault, "down", 0))


def with_leader_named(fault: AnyFault, leader: str) -> AnyFault:
    """Return the fault with the placeholder `leader` replaced by the name of the actual leader."""
    if not leader or isinstance(fault, Transfer):
        return fault
    if isinstance(fault, Partition) and any(LEADER in side for side in fault.sides):
        # The leader may also be listed by name on another side. Keep only the placeholder.
        sides = tuple(tuple(node for node in side if node != leader) for side in fault.sides)
        fault = msgspec.structs.replace(fault, sides=sides)
    named = {field: _with_name(getattr(fault, field), leader) for field in fault.__struct_fields__}
    return msgspec.structs.replace(fault, **named)


def _with_name(value: object, leader: str) -> object:
    if isinstance(value, tuple):
        return tuple(_with_name(item, leader) for item in value)
    return leader if value == LEADER else value


def name(fault: Fault) -> str:
    """Return the kind of a fault as coverage gates and ledgers spell it, such as `crash` or `disk-full`."""
    kind = str(fault.__struct_config__.tag)
    return "".join(f"-{letter.lower()}" if letter.isupper() else letter for letter in kind)[1:]


if TYPE_CHECKING:  # former names, which `raftlog.util.aliases` provides at run time
    from raftlog.testing.network import Weather as Weather

    LATER = NEXT_RELEASE
