"""`SplitPreparer`: divides a parent's tables on one node while commands go on, so that the pause follows the change."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from raftlog.core.ids import Micros
from raftlog.core.split import Split
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.state_kinds import Preparation
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.node.applying.rounds import needs_another_round, pause_after_round
from raftlog.node.replica import Replica
from raftlog.shards.dividing.children import Division
from raftlog.shards.splitting.state_copier import StateCopier

MIN_PREPARED_BYTES = 256 << 10
"""Smaller tables are divided within the pause."""
_PERCENT_STEP: Final = 10
"""The step in which progress is reported. It is coarse, because each change is an entry in the log of group 0."""


class SplitPreparer:
    """Divides copies of the state in rounds. It ignores a failure, which the attempt then meets and reports."""

    def __init__(self, parent: Replica, split: Split) -> None:
        self.parent = parent
        self._division = Division(split.children_of(parent.group), split.shards)
        self.preparation = Preparation(parent.context.scratch, self._on_progress)
        self.progress = "it begins"
        """What the node is doing; empty once an attempt may begin."""
        self._is_wanted = True

    @staticmethod
    def is_needed(parent: Replica) -> bool:
        return parent.apply_queue.table_watch.size >= MIN_PREPARED_BYTES

    def stop(self) -> None:
        """End the running round, and free the divided tables."""
        self._is_wanted, self.progress = False, ""
        self.preparation.tables.clear()

    async def run(self, announce: Callable[[], object]) -> None:
        """Repeat the division until `stop` is called, except while the parent is sealed."""
        clock, earlier = self.parent.context.clock, None
        try:
            while self._is_wanted:
                began = clock.monotonic()
                if self.parent.applier.seal is None:
                    with suppress(*USER_ERRORS, LocalFailure):
                        await self._divide()
                duration: Micros = clock.monotonic() - began
                if self.progress and needs_another_round(duration, earlier):
                    earlier = duration
                    continue
                if self.progress:
                    self.progress = ""
                    announce()
                await asyncio.sleep(pause_after_round(duration, is_linear=False) / 1e6)
        finally:
            self.stop()

    async def _divide(self) -> None:
        copier = StateCopier(self.parent, lambda: self._is_wanted)
        workspace = copier.open_workspace(preparation=self.preparation)
        try:
            if (pieces := await copier.serialize(workspace)) is not None:
                children = self._division.of_snapshot(self.parent.applier, pieces, workspace)
                while await self.parent.context.offload.run(partial(next, children, None)) is not None:
                    pass
        finally:
            copier.close_workspace(workspace)

    def _on_progress(self, table: str, share: float) -> None:
        if not self._is_wanted:
            raise LocalFailure("the divided tables are no longer needed")
        if self.progress:
            percent = int(share * 100) // _PERCENT_STEP * _PERCENT_STEP
            self.progress = f"{percent}% of {table}, in pass {len(self.preparation.tables)}"
