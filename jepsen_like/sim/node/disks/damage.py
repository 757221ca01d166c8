"""Corrupts the log or a snapshot on a simulated disk, only in places where the node promises to detect it.

The nemesis calls this module for the faults `Damage` and `DamageSnapshot`.
"""

from collections.abc import Sequence
from typing import NamedTuple

from jepsen_like.sim.node.disks.images import examine_platter, snapshots_on
from raftlog.storage.disk import SECTOR
from raftlog.storage.segments.format import LogPosition, segment_sequence
from raftlog.storage.wal.recovery import ExaminedLog
from raftlog.testing.disk_contents import DiskContents


def damage(platter: DiskContents, kind: str, place: float) -> str | None:
    """Corrupt one log sector and return a description, or None if there is nothing to corrupt.

    `place`, from 0 to 1, selects among the sectors before the last sync that the log itself records. Later sectors
    are left intact, because a bit flip in the last batch can look like a torn write (see `raftlog docs guarantees`).
    """
    log = examine_platter(platter)
    sectors = list(_synced_sectors(platter, log))
    if not sectors:
        return None
    name, at = sectors[min(int(place * len(sectors)), len(sectors) - 1)]
    return _corrupt_sector(
        platter, name, at, kind, place, [offset for file, offset in sectors if file == name]
    )


def _synced_sectors(platter: DiskContents, log: ExaminedLog) -> list[tuple[str, int]]:
    """Return the file name and offset of each non-empty sector that a later batch records as synced."""
    limit: LogPosition = log.last.synced_to
    sectors = []
    for name in sorted(platter.names):
        sequence = segment_sequence(name)
        if sequence is None or not log.first <= sequence <= limit.segment or sequence in log.cut_segments:
            continue
        content = platter.names[name].cache
        end = limit.offset if sequence == limit.segment else len(content)
        sectors += [(name, at) for at in range(0, end, SECTOR) if any(content[at : at + SECTOR])]
    return sectors


class SnapshotDamage(NamedTuple):
    """The name of a damaged snapshot file, and a description of the damage."""

    file: str
    text: str


def damage_snapshot(platter: DiskContents, kind: str, place: float) -> SnapshotDamage | None:
    """Corrupt or delete one snapshot file. Return None if there is nothing to damage.

    Parts of a group's newest snapshot may be deleted but are never corrupted: a node that finds corruption while
    restoring reports it and applies nothing until an operator helps. Shared files are left intact, because damage to a
    shared file can destroy all snapshots.
    """
    intact = snapshots_on(platter)
    files = [stored.manifest.name for stored in intact]
    newest = {stored.manifest.group: stored for stored in intact}
    for stored in intact:
        if kind == "lose" or stored is not newest[stored.manifest.group]:
            files += stored.manifest.own_names
    if not files:
        return None
    name = files[min(int(place * len(files)), len(files) - 1)]
    sectors = range(0, len(platter.names[name].cache), SECTOR)
    at = sectors[int(place * 7_919) % len(sectors)]
    if kind == "lose":
        platter.lose(name)
        return SnapshotDamage(name, f"{name} is gone")
    text = _corrupt_sector(platter, name, at, kind, place, ())
    return None if text is None else SnapshotDamage(name, text)


def _corrupt_sector(
    platter: DiskContents, name: str, at: int, kind: str, place: float, others: Sequence[int]
) -> str | None:
    """Corrupt the sector at offset `at` and return a description. `misdirect` swaps it with one of `others`."""
    content = platter.names[name].cache
    original, choice = bytes(content[at : at + SECTOR]), int(place * 7_919)
    match kind:
        case "flip":
            bit = at * 8 + choice % (max(1, len(original.rstrip(b"\0"))) * 8)
            platter.flip(name, bit)
            return f"bit {bit} of {name} is turned"
        case "zero":
            platter.replace(name, at, bytes(len(original)))
            return f"the sector at {at} of {name} is zeros"
        case "misdirect":
            different = [offset for offset in others if bytes(content[offset : offset + SECTOR]) != original]
            if not different:
                return None
            swap_at = different[choice % len(different)]
            platter.replace(name, at, bytes(content[swap_at : swap_at + SECTOR]))
            platter.replace(name, swap_at, original)
            return f"the sectors at {at} and {swap_at} of {name} have changed places"
        case _:
            raise ValueError(f"unknown kind of damage: {kind!r}")
