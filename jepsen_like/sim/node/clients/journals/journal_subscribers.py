"""Subscribers to the journals, which resume from their newest position or from any older position (G18)."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from jepsen_like.sim.machines.journals import Appended
from jepsen_like.sim.node.clients.callers import Caller
from jepsen_like.sim.node.clients.journals.journal_history import JournalHistory
from jepsen_like.sim.node.world import World
from jepsen_like.sim.verdict import Violation
from raftlog.client import Compacted
from raftlog.machine.event import BEGINNING, Position

_AUDIT_SECONDS = 40.0
"""The time within which a subscriber must catch up, although it may first try a host that hangs."""


class _Bookmark(NamedTuple):
    position: str
    lengths: Mapping[str, int]
    """The length of each journal at the position. After a gap, a key is absent until its next event."""
    replaced: int = 0
    """The number of parents whose children had started when the position was saved."""


class JournalSubscribers:
    """Checks each event on arrival: the lengths in a key's events must be consecutive."""

    def __init__(self, history: JournalHistory, keys: Sequence[str]) -> None:
        self._history = history
        self._bookmarks = [_Bookmark(str(BEGINNING), dict.fromkeys(keys, 0))]

    async def run_client(self, caller: Caller, until: float) -> None:
        loop, random = caller.world.loop, caller.random
        while not caller.is_over(until):
            start = random.choice((self._bookmarks[-1], random.choice(self._bookmarks)))
            with suppress(TimeoutError):
                async with asyncio.timeout_at(min(until, loop.time() + random.choice((0.5, 2.0, 30.0)))):
                    await self._read(caller, start, lambda lengths: False)
            await asyncio.sleep(min(max(0.01, until - loop.time()), random.choice((0.01, 1.0))))

    async def audit(self, caller: Caller) -> None:
        """Read from a saved position until all values that clients have seen have arrived."""
        wanted, start = self._history.lengths.copy(), caller.random.choice(self._bookmarks)
        try:
            async with asyncio.timeout(_AUDIT_SECONDS):
                await self._read(
                    caller, start, lambda lengths: all(lengths[key] >= wanted[key] for key in lengths)
                )
        except TimeoutError:
            raise Violation(
                "G18", f"a subscriber from {start.position} stays at {self._bookmarks[-1]}, short of {wanted}"
            ) from None

    async def _read(
        self, caller: Caller, start: _Bookmark, is_done: Callable[[Mapping[str, int]], bool]
    ) -> None:
        world, lengths = caller.world, dict(start.lengths)
        if start.replaced < _replaced_parents(world):
            world.trace.count("event/resumed-across-split")
        world.trace.note(caller.name, "note", f"subscribes from {start.position}")
        subscription = caller.client.subscribe(Appended, start=Position.parse(start.position))
        try:
            while not is_done(lengths):
                batch = await subscription.batch()
                for event in batch.events:
                    if lengths.get(event.key) not in (None, event.length - 1):
                        raise Violation(
                            "G18",
                            f"a subscriber from {start.position} gets {event} after {lengths[event.key]} values",
                        )
                    lengths[event.key] = event.length
                    self._history.observe(event.key, event.length, event.value, world.loop.micros)
                self._bookmarks.append(
                    _Bookmark(str(batch.position), dict(lengths), _replaced_parents(world))
                )
        except Compacted as compacted:
            if not _may_lack_events(world, caller):
                raise Violation(
                    "G18", f"the retained position {start.position} is rejected: {compacted}"
                ) from None
            world.trace.count("event/events-gone")
            self._bookmarks.append(_Bookmark(str(compacted.first), {}, _replaced_parents(world)))
        finally:
            await subscription.close()


def _replaced_parents(world: World) -> int:
    return sum(len(split.seals) for split in world.listed.splits)


def _may_lack_events(world: World, caller: Caller) -> bool:
    """Return whether parents have reached their age limit, or a replica may have skipped entries for a snapshot."""
    if any(split.finished_at and split.keep_parents <= world.plan.span for split in world.listed.splits):
        return True
    counts = world.trace.counts
    if caller.probed_host is not None:
        # A probe cannot turn to another node, and its node may get a snapshot even if the plan has none.
        has_switched = counts["event/code-switched"]
        # A damaged node gets one, and so does a node that has never had the code before a switch.
        if (counts["fault/damage"] or has_switched) and counts["event/snapshot-installed"]:
            return True
        # So does a fenced node.
        if counts["effect/fenced"]:
            return True
        # During a deployment, a node with a full disk has events only in memory, and loses them when it is killed.
        if counts["fault/disk-full"] and has_switched:
            return True
    return bool(
        world.plan.snapshot.entries and (counts["event/snapshot-installed"] or counts["fault/damage"])
    )
