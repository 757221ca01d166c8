"""`MoveProgress` prints the reason for a long wait on standard error."""

from raftlog.admin.placement_status import PlacementStatus
from raftlog.cli.placement_progress import MoveProgress
from raftlog.cli.terminal import progress


def test_a_long_wait_is_explained_once_a_minute(monkeypatch, capsys):
    now, notes = 0, {}
    monkeypatch.setattr("raftlog.cli.placement_progress.monotonic", lambda: now)
    empty = dict.fromkeys(("nodes", "moving", "planned", "short"), ())
    status = PlacementStatus(list_changes=1, paused=False, repair_after_seconds=1, warnings=("why",), **empty)
    show = MoveProgress(progress())
    for now in range(100):
        show(status)
        if note := capsys.readouterr().err:
            notes[now] = note
    assert notes == dict.fromkeys((15, 75), "still waiting: why\n")
