"""`AnyFault`, the union of the faults that a plan can contain, and the functions on that union."""

from typing import TypeAlias

import msgspec

from jepsen_like.faults import archives_and_links, infrastructure, machine_code, operations
from jepsen_like.faults.base import LEADER
from raftlog.core.ids import Micros

AnyFault: TypeAlias = (
    infrastructure.Crash
    | infrastructure.Kill
    | infrastructure.Stop
    | infrastructure.Pause
    | infrastructure.Wipe
    | infrastructure.Partition
    | infrastructure.OneWay
    | infrastructure.Ring
    | infrastructure.IsolatedLeader
    | infrastructure.Squall
    | infrastructure.SlowLink
    | infrastructure.Hang
    | infrastructure.Drift
    | infrastructure.WallJump
    | infrastructure.DiskStall
    | infrastructure.DiskSlow
    | infrastructure.DiskFails
    | infrastructure.DiskFull
    | infrastructure.Damage
    | infrastructure.DamageSnapshot
    | infrastructure.Failpoint
    | operations.Campaign
    | operations.MemberChange
    | operations.Transfer
    | operations.Upgrade
    | operations.Readdress
    | operations.NewCluster
    | operations.AddGroup
    | operations.RemoveGroup
    | machine_code.ChangeClass
    | machine_code.Deploy
    | machine_code.FailAlone
    | machine_code.DamageTables
    | machine_code.SlowCommands
    | machine_code.Poison
    | infrastructure.CorrectClocks
    | archives_and_links.ArchiveFault
    | archives_and_links.ChangeTable
    | operations.Drain
    | operations.PauseMoves
    | operations.SteerMoves
    | operations.SetReplicas
    | operations.MoveScenario
    | operations.Maintenance
    | operations.SplitMachine
    | operations.AtSplitStep
    | operations.SpreadTopics
    | operations.AtSpreadStep
)


def ends(fault: AnyFault) -> Micros:
    """Return the virtual time at which a fault ends."""
    return fault.at + int(getattr(fault, "span", 0) or getattr(fault, "down", 0))


def with_leader_named(fault: AnyFault, leader: str) -> AnyFault:
    """Return the fault with the placeholder `leader` replaced by the name of the actual leader."""
    if not leader or isinstance(fault, operations.Transfer):
        return fault
    if isinstance(fault, infrastructure.Partition) and any(LEADER in side for side in fault.sides):
        # The leader may also be listed by name on another side. Keep only the placeholder.
        sides = tuple(tuple(node for node in side if node != leader) for side in fault.sides)
        fault = msgspec.structs.replace(fault, sides=sides)
    named = {field: _with_name(getattr(fault, field), leader) for field in fault.__struct_fields__}
    return msgspec.structs.replace(fault, **named)


def _with_name(value: object, leader: str) -> object:
    if isinstance(value, tuple):
        return tuple(_with_name(item, leader) for item in value)
    return leader if value == LEADER else value
