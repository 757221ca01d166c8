"""`Presence`: tells all members how far the archive is, and hears from them whether this archiver is the one to run."""

import asyncio
from collections.abc import Callable

from raftlog.admin import Forbidden, Refused, Unreachable
from raftlog.admin.archive_values import ArchiveAnswer, ArchiveReport
from raftlog.archive.writing.context import ArchiverContext, now
from raftlog.core.ids import GroupId

_RUNNING_SECONDS, _STANDING_BY_SECONDS = 1.0, 0.25
"""Between two reports."""


class Presence:
    """Of several archivers, the one runs that most of the nodes which answer have chosen. For a moment two may."""

    def __init__(self, context: ArchiverContext, report: Callable[[], ArchiveReport]) -> None:
        self._context = context
        self._report = report
        self._membership = self._list = -1
        """How recent the members and the groups are."""
        self.groups: tuple[GroupId, ...] = ()
        self.is_chosen = False
        self._changed = asyncio.Event()

    async def run(self) -> None:
        """Until cancelled. Raises Forbidden if no member lets it in."""
        while True:
            begun = now()
            await self.report()
            await asyncio.sleep(
                begun + (_RUNNING_SECONDS if self.is_chosen else _STANDING_BY_SECONDS) - now()
            )

    async def until(self, *, chosen: bool) -> None:
        """Wait until this archiver is chosen, or is not any more."""
        while self.is_chosen != chosen:
            self._changed.clear()
            await self._changed.wait()

    async def report(self) -> None:
        """Tell all members once. Raises Forbidden if none lets it in."""
        report = self._report()
        replies = await asyncio.gather(*(self._tell(each, report) for each in self._context.members))
        answers = [each for each in replies if isinstance(each, ArchiveAnswer)]
        self._context.answers = answers
        if all(isinstance(each, Forbidden) for each in replies):
            raise Forbidden(str(replies[0]))
        self._context.note_trouble("the cluster", None if answers else Refused("; ".join(map(str, replies))))
        for answer in answers:
            if answer.membership_index > self._membership and answer.members:
                self._membership, self._context.members = answer.membership_index, answer.members
            if answer.group_changes > self._list:
                self._list, self.groups = answer.group_changes, answer.groups
                # Each change is an add or a remove, and each add takes the next id.
                added = (answer.group_changes + len(answer.groups) - 1) // 2
                self._context.last_group = max(added, *answer.groups)
        if answers:
            self.is_chosen = 2 * sum(each.chosen == report.archiver for each in answers) >= len(answers)
            self._context.is_alone = not any(each.running for each in answers)
            self._changed.set()

    async def _tell(self, address: str, report: ArchiveReport) -> ArchiveAnswer | Exception:
        try:
            return await self._context.nodes.report_archive(address, report, _RUNNING_SECONDS)
        except (Unreachable, Refused) as error:
            return error
