"""The faults that a plan can inject: what happens to which nodes, when and for how long.

Nodes are named `n1`, `n2` and so on, and clients `c1`, `c2`. `leader` stands for the leader at the start of the
fault; without a leader, the fault is skipped. Times count from the start of the run. Pass times and durations as
`timedelta`s or as texts such as `"250ms"`; the fields hold microseconds, and `simulate` rejects bare numbers.
The class names are tags in saved plans, so a renamed class must keep its tag.

- `base`, `infrastructure`, `operations`, `machine_code`, `archives_and_links`: the faults, by what they affect.
- `planned` and `fixtures`: the faults that plans can contain, and those that tests inject.
- `text`: one-line descriptions. `spelling` has the names by which users select faults.
- `links`: the links that a network fault cuts.
- `membership_changes`: the changes that a `MemberChange` requests.
- `disk_fault_budget` and `quorums`: limits that keep faults within what Raft tolerates.
"""

from typing import TYPE_CHECKING

from jepsen_like.faults.archives_and_links import (
    ArchiveFault,
    ArchiveOnce,
    ChangeTable,
    CloneCluster,
    LoseArchive,
    RestartArchiver,
    StoreTrouble,
    TableChange,
)
from jepsen_like.faults.base import FOREVER, LEADER, Fault, Skipped, name
from jepsen_like.faults.fixtures import (
    ApplicationFault,
    CompactEvents,
    CutOff,
    Delay,
    ExpireSessions,
    FixtureFault,
    FixtureOnly,
    LoseRequest,
    LoseResponse,
    RejectSubscribers,
    ResetConnections,
    RollingUpgrade,
)
from jepsen_like.faults.infrastructure import (
    CorrectClocks,
    Crash,
    Damage,
    DamageSnapshot,
    DiskFails,
    DiskFull,
    DiskSlow,
    DiskStall,
    Drift,
    Failpoint,
    Hang,
    IsolatedLeader,
    Kill,
    NetworkFault,
    OneWay,
    Partition,
    Pause,
    Ring,
    SlowLink,
    Squall,
    Stop,
    WallJump,
    Wipe,
)
from jepsen_like.faults.machine_code import (
    ChangeClass,
    DamageTables,
    Deploy,
    FailAlone,
    Poison,
    SlowCommands,
    SwitchStep,
)
from jepsen_like.faults.operations import (
    LAST_RELEASE_LEVEL,
    NEXT_RELEASE,
    AddGroup,
    AtSplitStep,
    AtSpreadStep,
    Campaign,
    Drain,
    How,
    MachineName,
    Maintenance,
    MaintenanceName,
    MemberChange,
    MoveScenario,
    NewCluster,
    PauseMoves,
    Readdress,
    RemoveGroup,
    ScenarioName,
    SetReplicas,
    SplitMachine,
    SplitStep,
    SplitTrouble,
    SplitVictims,
    SpreadStep,
    SpreadTopics,
    SpreadTrouble,
    SpreadVictims,
    SteerMoves,
    Transfer,
    Upgrade,
)
from jepsen_like.faults.planned import AnyFault, ends, with_leader_named
from raftlog.testing.network import NetworkConditions

__all__ = [
    "FOREVER",
    "LAST_RELEASE_LEVEL",
    "LEADER",
    "NEXT_RELEASE",
    "AddGroup",
    "AnyFault",
    "ApplicationFault",
    "ArchiveFault",
    "ArchiveOnce",
    "AtSplitStep",
    "AtSpreadStep",
    "Campaign",
    "ChangeClass",
    "ChangeTable",
    "CloneCluster",
    "CompactEvents",
    "CorrectClocks",
    "Crash",
    "CutOff",
    "Damage",
    "DamageSnapshot",
    "DamageTables",
    "Delay",
    "Deploy",
    "DiskFails",
    "DiskFull",
    "DiskSlow",
    "DiskStall",
    "Drain",
    "Drift",
    "ExpireSessions",
    "FailAlone",
    "Failpoint",
    "Fault",
    "FixtureFault",
    "FixtureOnly",
    "Hang",
    "How",
    "IsolatedLeader",
    "Kill",
    "LoseArchive",
    "LoseRequest",
    "LoseResponse",
    "MachineName",
    "Maintenance",
    "MaintenanceName",
    "Maroon",
    "MemberChange",
    "MoveScenario",
    "NetworkConditions",
    "NetworkFault",
    "NewCluster",
    "OneWay",
    "Partition",
    "Pause",
    "PauseMoves",
    "Poison",
    "Readdress",
    "RejectSubscribers",
    "RemoveGroup",
    "ResetConnections",
    "RestartArchiver",
    "Ring",
    "RollingUpgrade",
    "ScenarioName",
    "SetReplicas",
    "Skipped",
    "SlowCommands",
    "SlowLink",
    "SplitMachine",
    "SplitStep",
    "SplitTrouble",
    "SplitVictims",
    "SpreadStep",
    "SpreadTopics",
    "SpreadTrouble",
    "SpreadVictims",
    "Squall",
    "SteerMoves",
    "Stop",
    "StoreTrouble",
    "SwitchStep",
    "TableChange",
    "Transfer",
    "Upgrade",
    "WallJump",
    "Wipe",
    "ends",
    "name",
    "with_leader_named",
]

Maroon = IsolatedLeader
"""An alias of `IsolatedLeader`, kept for compatibility."""


if TYPE_CHECKING:  # former names, which `raftlog.util.aliases` provides at run time
    from raftlog.testing.network import Weather as Weather

    LATER = NEXT_RELEASE
