"""`EventCheck`: finds the events that a subscriber would misread, because another release has emitted them."""

from bisect import bisect_right
from collections.abc import Sequence
from operator import itemgetter

from raftlog.core.deployment import Deployment
from raftlog.core.ids import Index
from raftlog.machine.call_layout import Part, compare, why_misread
from raftlog.machine.event import Emitted
from raftlog.machine.releases.call_history import eras_of, removed_paths

type _Era = tuple[Index, list[tuple[Part, str]]]
"""The first index of an era, and each class that has emitted events in that era with its reason from `compare`."""


class EventCheck:
    """Compares the outlines that a subscriber has declared with those in one group's history.

    Events are looked at only if some release has had an outline of their kind that the subscriber would misread.
    """

    def __init__(self, outlines: Sequence[Part]) -> None:
        self._outlines = outlines
        self._since: Index | None = None
        """The index of the switch whose history `_suspects` reflects."""
        self._suspects: dict[str, list[_Era]] = {}

    def first_misread(
        self, deployment: Deployment | None, rows: Sequence[Emitted]
    ) -> tuple[Emitted, str] | None:
        """Return the first event that the subscriber would misread, and why. `deployment` is not older than `rows`."""
        if deployment is not None and deployment.since != self._since:
            self._read_history(deployment)
        for row in rows if self._suspects else ():
            if eras := self._suspects.get(row.kind):
                _, reasons = eras[bisect_right(eras, row.index, key=itemgetter(0)) - 1]
                if reason := why_misread(row.body, reasons):
                    return row, reason
        return None

    def _read_history(self, deployment: Deployment) -> None:
        self._since, self._suspects, removed = deployment.since, {}, removed_paths(deployment)
        for reader in self._outlines:
            eras = [
                (since, [(writer, compare(writer, reader, path, removed).reason) for writer in writers])
                for path in [f"/{reader.name}"]
                for since, writers in eras_of(deployment, path)
            ]
            if any(reason for _, reasons in eras for _, reason in reasons):
                self._suspects[reader.name] = eras
