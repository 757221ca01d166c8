"""`MisplacedKeys`, which reports the entries of `ByKey` attributes that are stored in a shard which does not own them.

Calls with such a key go to another shard, and miss the entry. From `CHECKS_SHARD_KEYS` on, a command cannot store such
an entry, but earlier levels and migrations can. The scan only reads, and results stay as they are.
"""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from sortedcontainers import SortedSet

from raftlog.core.ids import Index
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.routing.split_risks import keyed_attributes
from raftlog.machine.shard_key import ShardNumbers, shard_of_entry
from raftlog.machine.state_kinds import MisplacedRows, access_to, unwrapped_class, unwrapped_machine
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.node.reporting.conditions import Condition, Problem
from raftlog.node.state.replica_state import ReplicaState
from raftlog.transport.peer.connection_log import ERROR, OnEvent
from raftlog.util.log_events import LogEvent

_KEYS_PER_STEP: Final = 1000
_STEP_SECONDS: Final = 0.05
"""The pause after each step of a scan, for each replica of the node. Scans then take about 1 % of a processor."""
_SCAN_DELAY_SECONDS: Final = 0.5
_CONTAINERS: Final = (dict, set, frozenset, SortedSet)


class MisplacedKeys:
    """Scans all keys in the background after each change of the state.

    A table reports each change of its keys, so it is scanned only after a restore or a migration, and when the known
    misplaced keys are gone.
    """

    def __init__(self, state: ReplicaState, on_event: OnEvent) -> None:
        self._state = state
        self._context = context = state.context
        self._queue = queue = state.apply_queue
        self._on_event = on_event
        listed = context.wal.listed.find(queue.applier.group)
        self._numbers = ShardNumbers(listed.shard, listed.shards) if listed else ShardNumbers(0, 0)
        newest = unwrapped_class(queue.applier.class_versions.newest)
        self._names = keyed_attributes(newest) if self._numbers.shards > 1 else []
        self.is_enabled = bool(self._names)
        self._found: dict[str, tuple[object, str]] = {}
        """For each attribute, one misplaced key and its description."""
        self._scanned: Index = 0
        self._is_scanning = False

    def conditions(self) -> Iterator[Condition]:
        for _, sentence in self._found.values():
            yield Condition(Problem.KEY_MISPLACED, sentence)

    def scan_if_changed(self) -> None:
        """Start a background scan if the state has changed since the last scan."""
        if not self._is_scanning and self._scanned != self._queue.applied and self._state.may.query:
            self._is_scanning = True
            self._context.start_background(self._scan())

    async def _scan(self) -> None:
        queue = self._queue
        while self._scanned != queue.applied and self._state.may.query:
            await asyncio.sleep(_SCAN_DELAY_SECONDS)
            await self._wait_until_idle()
            self._scanned, containers = queue.applied, dict(self._containers())
            containers |= await self._decode_attributes()
            await self._wait_until_idle()
            self._check_tables()
            tables = self._tables()
            self._found = {
                name: found
                for name, found in self._found.items()
                if name in tables or found[0] in containers.get(name, ())
            }
            copies = {
                name: list(_keys_of(each)) for name, each in containers.items() if name not in self._found
            }
            del containers  # the state may be replaced during the scan
            for name, keys in copies.items():
                while keys and name not in self._found:
                    self._check(name, keys[-_KEYS_PER_STEP:])
                    share = min(len(keys) / _KEYS_PER_STEP, 1)
                    del keys[-_KEYS_PER_STEP:]
                    await asyncio.sleep(share * _STEP_SECONDS * len(self._context.wal.groups()))
            for name, rows in tables.items():
                if not rows.is_complete and not rows.keys:
                    # Like a snapshot, a scan needs descriptors and a WAL. A failed file is rebuilt, and scanned then.
                    async with self._context.snapshot_slots:
                        with suppress(LocalFailure):
                            await self._scan_table(name, rows)
        self._is_scanning = False

    async def _scan_table(self, name: str, rows: MisplacedRows) -> None:
        """Search a table up to its first misplaced key, without pauses, because the file's WAL grows meanwhile."""
        await self._wait_until_idle()
        if self._tables().get(name) is not rows or not self._state.may.query:
            return
        batches, changes, offload = rows.scan(), rows.changes, self._context.offload
        while (found := await offload.run(partial(next, batches, None))) == []:
            pass
        await offload.run(batches.close)
        await self._wait_until_idle()
        if rows.changes == changes:  # otherwise the command that made the change has caused another scan
            rows.is_complete = found is None
            for key in found or ():
                rows(key, True)
            self._check_tables()

    async def _wait_until_idle(self) -> None:
        while self._queue.running:  # noqa: ASYNC110 - a long command is rare
            await asyncio.sleep(_STEP_SECONDS)

    @property
    def _current_names(self) -> Sequence[str]:
        """The attributes to check: none while they belong to an older class, which may key them differently."""
        applier = self._queue.applier
        is_migrated = type(unwrapped_machine(applier.machine)).version == applier.class_versions.version
        return self._names if is_migrated else ()

    def _containers(self) -> Iterator[tuple[str, Any]]:
        for name, value in access_to(self._queue.applier.machine).live_values(self._current_names).items():
            if isinstance(value, _CONTAINERS):
                yield name, value

    async def _decode_attributes(self) -> dict[str, Any]:
        """Return copies of the encoded dicts and sets. Decoding may be slow, and may run the user's code."""
        applier, containers = self._queue.applier, dict[str, Any]()
        for name, decode in access_to(applier.machine).decoders(self._current_names).items():
            with suppress(*USER_ERRORS):  # the calls that use the attribute report the error
                containers[name] = await self._context.offload.run(partial(applier.run_isolated, decode))
        return {name: each for name, each in containers.items() if isinstance(each, _CONTAINERS)}

    def _tables(self) -> dict[str, MisplacedRows]:
        state = access_to(self._queue.applier.machine)
        return state.misplaced_rows(self._current_names, self._numbers.shard, self._numbers.shards)

    def _check_tables(self) -> None:
        for name, rows in self._tables().items():
            if not rows.keys and rows.is_complete:
                self._found.pop(name, None)
            elif name not in self._found or self._found[name][0] not in rows.keys.values():
                self._check(name, rows.keys.values())

    def _check(self, name: str, keys: Iterable[Any]) -> None:
        for key in filter(self._numbers.is_foreign, keys):
            self._report(name, key)
            return

    def _report(self, name: str, key: object) -> None:
        sentence = (
            f"the ByKey attribute {name} of shard {self._numbers.shard} has the key {key!r:.100} of shard "
            f"{shard_of_entry(key, self._numbers.shards)}, so calls with that key do not find it: correct the command "
            "or migration that has stored the key, and move the entry (`raftlog docs splitting`)"
        )
        self._found[name] = key, sentence
        self._on_event(sentence, {"kind": LogEvent.UNSEEN_FAULT, "index": self._queue.applied, **ERROR})


def _keys_of(container: Any) -> Iterator[Any]:
    """Iterate over a container without running the user's code, and without sorting an ordered set."""
    base: Any = next(kind for kind in _CONTAINERS if isinstance(container, kind))
    keys: Iterator[Any] = base.__iter__(container)
    return keys
