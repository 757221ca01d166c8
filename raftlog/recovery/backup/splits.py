"""The rules that give each key of a backup exactly one serving group, although groups are copied at different times.

The group list in group 0 decides. A parent that the list has replaced must be sealed, and its state does not matter.
A listed child must have at least its first state. Any other group must still have its state: if that group is sealed,
the restored cluster lifts the seal.
"""

from raftlog.core.group_list import GroupList
from raftlog.core.ids import NOTHING, EntryId, GroupId, Micros
from raftlog.core.split import replacing_split
from raftlog.machine.applying.applier import Applier
from raftlog.machine.routing.division import NotDivisible
from raftlog.machine.seal import Seal
from raftlog.shards import Division
from raftlog.util.text import describe_error


def required_entry(listed: GroupList, group: GroupId) -> EntryId:
    """Return the entry that a group's state must include to fit the list: its own seal, or else its parent's seal."""
    if (seal := listed.topology.seal_of(group)) is not None:
        return seal
    entry = listed.find(group)
    return NOTHING if entry is None or entry.birth is None else entry.birth.seal


def has_lost_keys(listed: GroupList, group: GroupId, seal: Seal | None) -> bool:
    """Return whether a group has released its state to children that the list lacks."""
    return seal is not None and seal.is_released and not listed.topology.is_parent(group)


def fit_to_list(applier: Applier, listed: GroupList, time: Micros) -> None:
    """Move an empty or outdated state forward to its `required_entry`, and seal it if the list has replaced it."""
    if applier.applied.index < (entry := required_entry(listed, applier.group)).index:
        split = replacing_split(listed.splits, applier.group)
        applier.skip_to(entry, applier.log_time or time, sealed_by=None if split is None else split.cluster)


def turn_into_child(parent: Applier, listed: GroupList, child: GroupId) -> None:
    """Reduce a parent's state to that of a child which has no snapshot. Raises NotDivisible."""
    split = replacing_split(listed.splits, parent.group)
    assert split is not None, f"group {parent.group} has no children"
    division = Division(split.children_of(parent.group), split.shards)
    try:
        division.reduce_to(parent, child - split.first_child)
    except Exception as error:
        raise NotDivisible(
            f"{listed.name_of(child)} cannot be built from its parent: {describe_error(error)}"
        ) from error
