"""The figures about a cluster's archives, for `raftlog status`, the console and the metrics."""

from collections.abc import Iterable, Iterator

from raftlog.admin import values
from raftlog.admin.codec import ArchiveStatus, StatusReply
from raftlog.admin.reports.figures import Figures, Gauges
from raftlog.util.timestamps import time_text

MAX_ARCHIVE_LAG = 10.0
"""An archive that lags by more seconds than this gets a warning."""
MAX_UNCONFIRMED_SECONDS = 1800.0
"""An archive that was last confirmed as restorable more seconds ago than this gets a warning."""
_SHOWN_GAPS = 3


def _merge(answers: Iterable[object]) -> list[ArchiveStatus]:
    """Return the status of each archive, from the node that reports the smallest lag."""
    known = (archive for answer in answers if isinstance(answer, StatusReply) for archive in answer.archives)
    by_id = {archive.archive: archive for archive in sorted(known, key=lambda archive: -archive.lag_seconds)}
    return sorted(by_id.values(), key=lambda archive: archive.place)


def describe_archive(archive: ArchiveStatus) -> str:
    """Describe an archive's lag, its archiver, and when the archive was last confirmed as restorable."""
    others = f" ({archive.standing_by} standing by)" if archive.standing_by else ""
    state = f"written from {archive.host}{others}" if archive.host else "no archiver runs"
    trouble = f": {archive.trouble}" if archive.trouble else ""
    is_confirmed = archive.HasField("confirmed_seconds")
    confirmed = f"confirmed {archive.confirmed_seconds:,.0f} s ago" if is_confirmed else "never confirmed"
    return f"archive {archive.place}: {archive.lag_seconds:,.1f} s behind, {confirmed}, {state}{trouble}"


def _warnings(archives: Iterable[ArchiveStatus]) -> Iterator[str]:
    for archive in archives:
        if (
            archive.lag_seconds > MAX_ARCHIVE_LAG
            or archive.trouble
            or archive.confirmed_seconds > MAX_UNCONFIRMED_SECONDS
        ):
            yield describe_archive(archive)
        yield from gap_warnings(archive)


def gap_warnings(archive: ArchiveStatus) -> Iterator[str]:
    """Yield a warning for each of an archive's newest gaps, and one that counts the older gaps."""
    gaps = sorted(archive.gaps, key=lambda gap: (gap.end, gap.group))
    if older := len(gaps[:-_SHOWN_GAPS]):
        yield f"archive {archive.place} has earlier gaps ({older}): `raftlog status --json` lists them"
    for gap in gaps[-_SHOWN_GAPS:]:
        yield (
            f"archive {archive.place} has a gap: {gap.machine} cannot be restored from {time_text(gap.start)} "
            f"to {time_text(gap.end, up=True)}"
        )


def _as_json(archive: ArchiveStatus) -> dict[str, object]:
    return {
        "id": f"{archive.archive:016x}",
        "place": archive.place,
        "lag_seconds": archive.lag_seconds,
        "host": archive.host or None,
        "standing_by": archive.standing_by,
        "trouble": archive.trouble or None,
        "confirmed_seconds": archive.confirmed_seconds if archive.HasField("confirmed_seconds") else None,
        "gaps": [
            {
                "machine": gap.machine,
                "group": gap.group,
                "from": time_text(gap.start),
                "until": time_text(gap.end, up=True),
            }
            for gap in archive.gaps
        ],
    }


ARCHIVES = Figures[ArchiveStatus](
    key="archives",
    collect=_merge,
    describe=lambda archives: map(describe_archive, archives),
    warn=_warnings,
    as_json=_as_json,
    gauges=Gauges[values.ArchiveStatus](
        labels={"archive": lambda archive: f"{archive.archive:016x}", "place": lambda archive: archive.place},
        values=(
            (
                "archive_lag_seconds",
                "Seconds of acknowledged commands that an archive may lack; it grows while no archiver runs.",
                lambda archive: archive.lag_seconds,
            ),
            (
                "archive_unconfirmed_seconds",
                "Seconds since an archiver last confirmed that an archive's latest moment is restorable.",
                lambda archive: archive.confirmed_seconds,
            ),
            (
                "archive_gaps",
                "Ranges of moments that an archive's retention rules keep, but that cannot be restored.",
                lambda archive: len(archive.gaps),
            ),
            (
                "archive_trouble",
                "1 if an archiver reports a failing activity, or damaged or unverifiable files.",
                lambda archive: bool(archive.trouble),
            ),
        ),
    ),
)
