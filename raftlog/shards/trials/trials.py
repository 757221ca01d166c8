"""`SplitTrials`, a node's running trials of splits.

A trial is not replicated: an entry in the group list would change how a cluster routes calls, and could not be taken
back without a trace. Each node saves its own trials and findings, and `raftlog.shards.admin.split_trials` combines
them.

The file `split-trials` (format 1, magic "RAFTLTRI") uses the layout of `raftlog.storage.checksummed_file`.
"""

import asyncio
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from raftlog.admin.values import CallSample, SplitUsage, TrialRecord
from raftlog.core.ids import GroupId, Micros
from raftlog.core.split import Split
from raftlog.machine.builtin.groups import MachineNotChanged
from raftlog.node import Node
from raftlog.node.reporting.conditions import Condition, Notice
from raftlog.shards.call_samples import samples_of
from raftlog.storage import Disk, DiskError, LogDamaged, StorageRefused
from raftlog.storage.checksummed_file import load_checksummed, save_checksummed
from raftlog.util.process.process_limits import MemoryUse

if TYPE_CHECKING:
    from raftlog.shards.trials.replica_trial import ReplicaTrial

FILE: Final = "split-trials"
FORMAT: Final = 1
_MAGIC: Final = b"RAFTLTRI"
_CHECK: Final = "split_trial"
_SAVE_EVERY: Final[Micros] = 10_000_000
_IDLE_SECONDS: Final = 0.2
_PAUSE_FACTOR: Final = 3
"""Trials pause for this multiple of the time that they have worked, so they use about a quarter of a processor."""
_MAX_PAUSE_SECONDS: Final = 1.0
"""A longer pause after a copy would let the log run away."""
_REPORT_WAIT_SECONDS: Final = 3.0
_MAX_SAMPLE_BYTES: Final = 1 << 20


class _Stored(msgspec.Struct, frozen=True):
    trials: tuple[TrialRecord, ...]


class SplitTrials:
    """Runs at most one trial for each state machine, until an operator ends the trial or the real split replaces it."""

    def __init__(self, node: Node, disk: Disk, memory_use: Callable[[], MemoryUse | None]) -> None:
        self._memory_use = memory_use
        self._node = node
        self._disk = disk
        self._records: dict[GroupId, TrialRecord] = {}
        """The trials, by their first parent."""
        self._running: dict[GroupId, ReplicaTrial] = {}
        self._task: asyncio.Task[object] | None = None
        self._saving = asyncio.Lock()
        self._saved = b""

    async def load(self, names: Collection[str]) -> None:
        """Continue the trials from before a restart, if their file is among the `names` in the data directory."""
        if FILE not in names:
            return
        try:
            stored = await load_checksummed(self._disk, FILE, _MAGIC, _Stored, FORMAT)
        except (DiskError, LogDamaged, StorageRefused) as error:
            self._node.skipped_checks.update(
                _CHECK, f"the file `{FILE}` cannot be read, so begin the trial again: {error}"
            )
        else:
            self._records = {record.first_parent: record for record in stored.trials} if stored else {}
            self._restart()

    async def begin(self, split: Split) -> None:
        """Begin the trial of a planned split, unless it runs. Raises MachineNotChanged if another trial runs."""
        if (old := self._records.get(split.first_parent)) is not None and old.shards != split.shards:
            raise MachineNotChanged(f"a trial of {old.shards} shards runs: end it with --cancel first")
        if old is None:
            self._records[split.first_parent] = TrialRecord(
                name=split.name,
                first_parent=split.first_parent,
                old_shards=split.old_shards,
                shards=split.shards,
                since=self._node.clock.wall(),
            )
            self._restart()
            await self.save()

    async def end(self, name: str) -> TrialRecord | None:
        """End a state machine's trial, and return its record; None if there was no trial."""
        record = next((record for record in self._records.values() if record.name == name), None)
        if record is not None:
            self._remove(record.first_parent)
            self._restart()
        await self.save()
        return record

    async def usage(self, parents: list[GroupId]) -> SplitUsage:
        """Return what this node knows about the use of some groups, after a short wait for unchecked calls."""
        trials = [self._running[group] for group in parents if group in self._running]
        with suppress(TimeoutError):
            async with asyncio.timeout(_REPORT_WAIT_SECONDS):
                while any(trial.backlog or not trial.is_ready for trial in trials):  # noqa: ASYNC110 - no event tells
                    await asyncio.sleep(_IDLE_SECONDS / 4)
        replicas = [self._node.replica(group) for group in parents if self._node.serves(group)]
        samples = []
        for replica in replicas:
            room = _MAX_SAMPLE_BYTES // len(replicas)
            for body in samples_of(replica).bodies:
                room -= len(body)
                if room >= 0:
                    samples.append(CallSample(replica.group, body))
        return SplitUsage(
            trial=self._records.get(parents[0]),
            is_copying=not all(trial.is_ready for trial in trials),
            backlog=sum(trial.backlog for trial in trials),
            samples=tuple(samples),
            features=tuple(
                dict.fromkeys(str(risk) for each in replicas for risk in samples_of(each).features)
            ),
        )

    def conditions(self) -> Iterator[Condition]:
        if trials := ", ".join(f"{each.name} into {each.shards} shards" for each in self._records.values()):
            yield Condition(
                Notice.SPLIT_TRIAL, f"it tries a split of {trials}: see `raftlog machine split --help`"
            )

    async def save(self) -> None:
        """Save the trials if they have changed. A failure shows in the node's status."""
        async with self._saving:
            stored = _Stored(tuple(self._records.values())) if self._records else None
            if (content := msgspec.msgpack.encode(stored)) == self._saved:
                return
            try:
                self._saved = b""
                await save_checksummed(self._disk, FILE, _MAGIC, FORMAT, stored)
            except DiskError as error:
                self._node.skipped_checks.update(_CHECK, f"the file `{FILE}` cannot be written: {error}")
            else:
                self._saved = content
                self._node.skipped_checks.update(_CHECK, "")

    async def close(self) -> None:
        """Save the last findings of a node that stops."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])
            await self.save()

    def _remove(self, first_parent: GroupId) -> None:
        record = self._records.pop(first_parent, None)
        for group in record.parents if record else ():
            if group in self._running:
                self._running.pop(group).close()

    def _restart(self) -> None:
        self._follow_replicas()
        if self._records and (self._task is None or self._task.done()):
            self._task = self._node.start_background(self._run())

    def _follow_replicas(self) -> None:
        """Check the replicas that this node has now, and drop the trials whose groups are gone."""
        node, listed = self._node, self._node.machines.listed
        for first, record in list(self._records.items()):
            from raftlog.shards.trials.replica_trial import ReplicaTrial  # few nodes ever need the checks

            if listed.was_removed(first) or listed.topology.is_parent(first):
                self._remove(first)
                continue
            # A real split needs the memory of the copies. If that split is cancelled, the trial continues.
            is_paused = any(split.first_parent == first for split in listed.splits)
            for shard, group in enumerate(record.parents):
                replica = node.replica(group) if node.serves(group) and not is_paused else None
                if group in self._running and self._running[group].replica is not replica:
                    self._running.pop(group).close()
                if replica is not None and group not in self._running:
                    numbers = range(shard, record.shards, len(record.parents))
                    self._running[group] = ReplicaTrial(
                        replica, record, {each: GroupId(each + 1) for each in numbers}, self._memory_use
                    )

    async def _run(self) -> None:
        now, save_at, findings = self._node.clock.monotonic, 0, 0
        try:
            while self._records:
                began = now()
                for group in list(self._running):
                    if group in self._running:
                        await self._running[group].step()
                is_idle = not any(trial.backlog for trial in self._running.values())
                pause = max(_PAUSE_FACTOR * (now() - began) / 1e6, _IDLE_SECONDS if is_idle else 0.001)
                earlier, findings = findings, sum(len(record.findings) for record in self._records.values())
                if now() >= save_at or findings != earlier:
                    save_at = now() + _SAVE_EVERY
                    await self.save()
                await asyncio.sleep(min(pause, _MAX_PAUSE_SECONDS))
                self._follow_replicas()
                if not self._records:
                    await self.save()
        finally:
            while self._running:
                self._running.popitem()[1].close()
