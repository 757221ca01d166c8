"""Checks that splits only move forward in the group list (G15), and that a parent stays sealed (G14).

The codes name invariants in `jepsen_like.sim.invariants.catalog`.
"""

from collections.abc import Callable

from jepsen_like.sim.verdict import Violation
from raftlog.core.group_list import GroupList
from raftlog.core.ids import META_GROUP, EntryId
from raftlog.core.split import Split
from raftlog.machine.applying.applier import Applier


def check_split_steps(before: GroupList, after: GroupList, count: Callable[[str], None]) -> None:
    """Check a change of the group list, and count the steps that its splits have taken."""
    remaining = {split.first_child: split for split in after.splits}
    for old in before.splits:
        if (new := remaining.get(old.first_child)) is None:
            if not old.seals:
                count("event/split-cancelled")
            elif not (old.finished_at and old.name in after.removed_names):
                raise Violation("G15", f"the split of {old.name} is cancelled after children have started")
        elif new.seals[: len(old.seals)] != old.seals or old.finished_at not in (0, new.finished_at):
            raise Violation("G15", f"{old} is followed by {new}")
        elif new.finished_at and not old.finished_at:
            count(f"event/split-of-{_kind_of_parent(before, new)}")
        elif old.attempt and new.seals == old.seals and not new.attempt:
            count("event/split-attempt-withdrawn")
        elif before.find(old.first_parent) and not after.find(old.first_parent):
            count("event/parents-removed")


def _kind_of_parent(listed: GroupList, split: Split) -> str:
    if split.first_parent == META_GROUP:
        return "first"
    parent = listed.find(split.first_parent)
    assert parent is not None, f"the parents of {split} were removed while it ran"
    if parent.placement is None:
        return "unplaced"
    return "children" if parent.birth else "sharded" if parent.shards else "placed"


def check_stays_sealed(parent: Applier, seal: EntryId) -> None:
    """Check the entry that a replay of a parent has just applied. Its children have started from `seal`."""
    if parent.applied >= seal and (parent.seal is None or parent.seal.at != seal):
        raise Violation(
            "G15", f"its children have started from {seal}, and {parent.applied} leaves it unsealed"
        )
    if parent.applied > seal and (parent.emitted or parent.timer_changes):
        raise Violation(
            "G14", f"its children have started from {seal}, and it runs a command in {parent.applied}"
        )
