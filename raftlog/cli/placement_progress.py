"""A progress bar for moving replicas, shared by `raftlog placement` and `raftlog member remove`."""

from rich.progress import Progress

from raftlog.node.placement.status import PlacementStatus


class MoveProgress:
    """A callback that shows finished moves out of the most moves that were outstanding at one time."""

    def __init__(self, bar: Progress) -> None:
        self._bar = bar
        self._task = bar.add_task("moving replicas", total=1, visible=False, unit="moves")
        self._total = 0

    def __call__(self, status: PlacementStatus) -> None:
        outstanding = len(status.moving) + len(status.planned)
        self._total = max(self._total, outstanding)
        done = self._total - outstanding + sum(move.percent for move in status.moving) / 100
        self._bar.update(self._task, completed=done, total=self._total, visible=bool(outstanding))
