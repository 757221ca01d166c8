"""`AnyFault`, the union of the faults that a plan can contain, and the functions on that union."""

from typing import TypeAlias

import msgspec

from jepsen_like.faults.archives_and_links import ArchiveFault, ChangeTable
from jepsen_like.faults.base import LEADER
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
from jepsen_like.faults.machine_code import ChangeClass, DamageTables, FailAlone, Poison, SlowCommands
from jepsen_like.faults.operations import (
    AddGroup,
    AtSplitStep,
    AtSpreadStep,
    Campaign,
    Drain,
    Maintenance,
    MemberChange,
    MoveScenario,
    NewCluster,
    PauseMoves,
    Readdress,
    RemoveGroup,
    SetReplicas,
    SplitMachine,
    SpreadTopics,
    SteerMoves,
    Transfer,
    Upgrade,
)
from raftlog.core.ids import Micros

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
    | DamageTables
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
