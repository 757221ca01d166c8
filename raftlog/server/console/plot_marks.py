"""Finds elections and deployments in successive polls of the nodes' statuses, as marks for the console's plots."""

from collections.abc import Sequence
from typing import Literal

import msgspec

from raftlog.admin.reports.deployments import known_codes
from raftlog.admin.reports.group_view import GroupView

_MAX_MARKS = 1_000


class PlotMark(msgspec.Struct, frozen=True, kw_only=True):
    """An election or a deployment in one group."""

    kind: Literal["election", "deployment"]
    machine: str
    number: int
    """The term, or the log index of the switch to the new code."""
    time: float
    """In Unix time. For an election, this is the first poll that has shown the new leader."""
    subject: str
    """The new leader, or the new code."""
    is_baseline: bool = False
    """Whether this is the first leader seen, who may have been elected at any time.

    A browser that knows an earlier term shows the mark, since the node has then restarted during the election.
    """


class PlotMarks:
    """The newest marks. Several elections between two polls count as one."""

    def __init__(self) -> None:
        self._marks: list[PlotMark] = []
        self._newest: dict[tuple[str, str], PlotMark] = {}
        """The last mark of each kind and group."""

    def add(self, now: float, views: Sequence[GroupView]) -> None:
        """Add the marks that a poll shows for the first time."""
        if views:  # a removed state machine's name may return with low terms
            names = {view.name for view in views}
            self._newest = {key: mark for key, mark in self._newest.items() if mark.machine in names}
        for view in views:
            if (leader := view.leader) is not None:
                self._add(
                    PlotMark(
                        kind="election",
                        machine=view.name,
                        number=leader.status.term,
                        time=now,
                        subject=leader.node.name,
                        is_baseline=("election", view.name) not in self._newest,
                    )
                )
        for code in known_codes(views):
            self._add(
                PlotMark(
                    kind="deployment",
                    machine=code.machine,
                    number=code.since_index,
                    time=code.since_time / 1e6,
                    subject=code.in_force,
                )
            )
        del self._marks[:-_MAX_MARKS]

    def since(self, time: float) -> list[PlotMark]:
        """Return the marks after `time`, and the last mark of each kind and group."""
        recent = (mark for mark in self._marks if mark.time > time)
        return list(dict.fromkeys([*recent, *self._newest.values()]))

    def _add(self, mark: PlotMark) -> None:
        # A deposed leader, or a node that replays its log, reports earlier numbers.
        newest = self._newest.get(key := (mark.kind, mark.machine))
        if newest is None or mark.number > newest.number:
            self._newest[key] = mark
            self._marks.append(mark)
