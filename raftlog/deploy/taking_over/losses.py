"""`Losses`: what a takeover has found, and whether the new code may go on with that."""

from typing import Final

from raftlog.machine.releases.pending_messages import KEEP_OLD_FORM
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.stored_values.approvals import Approved
from raftlog.machine.stored_values.changes import Change, Kind

WRITE_MIGRATION: Final = "name the `predecessor`, write `migrate` and raise `version`, which cannot be undone"
_MAX_NAMED: Final = 5
WAYS_OUT: Final = {
    Kind.REPLACED: f"to convert a value, add ConvertedFrom, or {WRITE_MIGRATION}",
    Kind.UNCONVERTED: KEEP_OLD_FORM,
    Kind.MISTYPED: "to keep a mistyped value, let the annotation allow it, as in `int | float`",
}
MAKE_CONSTANT: Final = (
    "Give it a constant default in the class body, such as None, and assign the real value in a command"
)


class StateLost(Exception):
    """A class can restore a snapshot only by changing or losing a part of it. The message names that part."""

    named: Approved = frozenset()
    """The losses that the message names."""


class NameReplaced(StateLost):
    """Among the losses is a value whose class drops its name and adds another."""


class AttributeRefused(SnapshotRefused):
    """A class cannot restore one attribute of a snapshot. The message names that attribute."""

    attribute = ""


class VaryingDefault(SnapshotRefused):
    """Replicas would fill a new attribute or field with different values."""


class Losses:
    """The first change of each kind at each place. A rejection names all that lack an approval."""

    def __init__(self, *, accepts_loss: bool, only_reads: bool, approved: Approved = frozenset()) -> None:
        self._approved = approved
        self._accepts_loss = accepts_loss
        self._only_reads = only_reads
        self._changes: dict[tuple[Kind, str], Change] = {}
        self.table = ""
        """The table that is being checked."""
        self.affected_tables: set[str] = set()

    @property
    def dropped(self) -> list[str]:
        return list(dict.fromkeys(place for _, place in self._changes))

    @property
    def changes(self) -> list[Change]:
        return list(self._changes.values())

    def add(self, change: Change) -> None:
        self._changes.setdefault((change.kind, change.place), change)
        if self.table:
            self.affected_tables.add(self.table)

    def add_problem(self, problem: str, where: str = "", kind: Kind = Kind.CHANGED) -> None:
        """Add a change that is described as "PLACE would ...", unless the description is empty."""
        if problem:
            place, would, rest = f"{where} {problem}".lstrip().partition(" would ")
            self.add(Change(kind, place, f"{would}{rest}".lstrip()))

    def check(self) -> None:
        """Raise SnapshotRefused if replicas would differ, and StateLost if a change lacks its approval."""
        changes = [change for change in self._changes.values() if change.kind is not Kind.REMOVED]
        if not self._only_reads and (varying := [each for each in changes if each.kind is Kind.VARIES]):
            raise VaryingDefault(f"{_listed(varying)}. {MAKE_CONSTANT}")
        changes = [change for change in changes if change.digest not in self._approved]
        if changes and not self._accepts_loss:
            kinds = {change.kind for change in changes}
            renames = list(dict.fromkeys(f"`{each.annotation}`" for each in changes if each.annotation))
            declare = [f"to declare a rename, write {' and '.join(renames[:_MAX_NAMED])}"] if renames else []
            ways = "; ".join([*declare, *(way for kind, way in WAYS_OUT.items() if kind in kinds)])
            error = NameReplaced if kinds & {Kind.REPLACED, Kind.UNCONVERTED} else StateLost
            lost = error(_listed(changes) + (ways and f" ({ways})"))
            lost.named = frozenset(change.digest for change in changes)
            raise lost


def _listed(changes: list[Change]) -> str:
    ordered = sorted(changes, key=lambda change: change.kind is not Kind.REPLACED)
    texts = [f"{change.place} {change.detail}".rstrip() for change in ordered[:_MAX_NAMED]]
    more = ", ".join(change.place for change in ordered[_MAX_NAMED:])
    return "; ".join([*texts, f"further changes are in {more}"] if more else texts)
