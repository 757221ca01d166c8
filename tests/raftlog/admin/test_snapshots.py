"""`take_snapshot` waits as long as the node shows progress, and times out without it."""

import asyncio
from collections.abc import Callable

import pytest

from raftlog.admin import SnapshotProgress, TakenSnapshot
from raftlog.admin.snapshots import NoSnapshot, take_snapshot
from raftlog.core.ids import GroupId, Index, Term
from raftlog.testing.loop import run


class Node:
    """Answers as `progress` says after so many seconds."""

    def __init__(self, progress: Callable[[float], SnapshotProgress]) -> None:
        self._progress = progress

    async def snapshot(
        self,
        address: str,
        group: GroupId,
        *,
        covers: Index = 0,
        linearizable: bool = False,
        stays: bool = False,
    ) -> SnapshotProgress:
        return self._progress(asyncio.get_running_loop().time())


def messages(*, writing: bool, newest: TakenSnapshot | None = None) -> SnapshotProgress:
    return SnapshotProgress(covers=5, newest=newest, writing=writing, written=0, failures=0, trouble="")


def ask(node: Node) -> TakenSnapshot:
    return run(take_snapshot(node, "n1", GroupId(0), stall_timeout=30), seed=1)


def test_a_large_state_is_replayed_for_minutes_before_anything_is_written() -> None:
    made = TakenSnapshot(1, 5, Term(1), 100)
    assert ask(Node(lambda now: messages(writing=now < 600, newest=made if now >= 600 else None))) == made


@pytest.mark.medium
@pytest.mark.virtual_time_limit(7_200)
@pytest.mark.parametrize(
    "writing, expected", [(False, "begun no snapshot .* in 30 s"), (True, "made no progress .* in 3600 s")]
)
def test_a_snapshot_without_progress_times_out(writing: bool, expected: str) -> None:
    with pytest.raises(NoSnapshot, match=expected):
        ask(Node(lambda now: messages(writing=writing)))
