"""Describes retention rules, ranges to forget and what they removed from an archive, for people and as JSON."""

from collections.abc import Iterator, Sequence

from raftlog.archive.stored.format import FOREVER, Forgotten
from raftlog.archive.writing.removal import KeepRule, Removal
from raftlog.core.ids import Micros
from raftlog.times import time_in_words, time_text
from raftlog.units import format_size

_MAX_RANGES = 10


def rules_in_words(rules: Sequence[KeepRule], now: Micros) -> str:
    """Describe what the rules keep, and from when."""
    if not rules:
        return "keeps everything"
    kept = [
        f"{each}, now since {time_in_words(max(now - each.span, 0) // 10**6 * 10**6)}"
        for each in sorted(rules)
    ]
    return f"keeps {'; '.join(kept)}; and the newest state. The rest is removed"


def range_in_words(forgotten: Forgotten) -> str:
    """Describe the state machines and the time to forget."""
    start = time_in_words(forgotten.start) if forgotten.start else "the beginning"
    end = "on, for ever" if forgotten.end == FOREVER else f"to {time_in_words(forgotten.end)}"
    return f"{forgotten.machine or 'all machines'} from {start} {end}"


def removal_lines(removal: Removal, *, dry_run: bool = False) -> Iterator[str]:
    """Describe the removed files, and the moments that were lost with them."""
    verb, lost = ("would remove", "would lose") if dry_run else ("removed", "lost")
    if not removal.files:
        yield f"{verb} nothing"
        return
    files = f"{removal.files:,} file{'s' * (removal.files != 1)}"
    yield f"{verb} {files} ({format_size(removal.size)}) with {removal.entries:,} entries"
    for each in removal.lost[:_MAX_RANGES]:
        start = time_text(each.start) if each.start else "the beginning"
        yield f"  {each.machine} {lost} the moments from {start} to {time_text(each.end)}"
    if len(removal.lost) > _MAX_RANGES:
        yield f"  ... and {len(removal.lost) - _MAX_RANGES:,} more ranges; --json has all"
    for name in removal.emptied:
        yield f"  {name} {lost} its last snapshot: no moment of it can be restored until the next one"


def removal_value(removal: Removal) -> dict[str, object]:
    """Return a removal as JSON values."""
    return {
        "files": removal.files,
        "bytes": removal.size,
        "entries": removal.entries,
        "ranges": [
            {"machine": each.machine, "from": time_text(each.start), "until": time_text(each.end)}
            for each in removal.lost
        ],
        "without_snapshot": list(removal.emptied),
    }
