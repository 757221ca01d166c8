"""A progress bar for moving replicas, shared by `raftlog placement` and `raftlog member remove`."""

from time import monotonic

from rich.progress import Progress

from raftlog.admin.placement_status import PlacementStatus
from raftlog.cli.terminal import print_note

_FIRST_NOTE_SECONDS = 15.0
_NOTE_INTERVAL_SECONDS = 60.0


class MoveProgress:
    """A callback that shows finished moves out of the most moves that were outstanding at one time."""

    def __init__(self, bar: Progress) -> None:
        self._bar = bar
        self._task = bar.add_task("moving replicas", total=1, visible=False, unit="moves")
        self._total = 0
        self._note_at = monotonic() + _FIRST_NOTE_SECONDS

    def __call__(self, status: PlacementStatus) -> None:
        outstanding = len(status.moving) + len(status.planned)
        self._total = max(self._total, outstanding)
        done = self._total - outstanding + sum(move.percent for move in status.moving) / 100
        self._bar.update(self._task, completed=done, total=self._total, visible=bool(outstanding))
        self.explain_wait(status.summary())

    def explain_wait(self, reason: str) -> None:
        """Print the reason for a long wait once a minute, also without a terminal."""
        if reason and monotonic() >= self._note_at:
            self._note_at = monotonic() + _NOTE_INTERVAL_SECONDS
            print_note(f"still waiting: {reason}", self._bar)
