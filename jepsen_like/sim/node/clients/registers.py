"""The default workload: clients read, write and compare-and-set keys in the key-value store."""

import itertools
from random import Random

from xxhash import xxh64_intdigest

from jepsen_like.check import History, Verdict, check_linearizable
from jepsen_like.check import KeyValue as KeyValueModel
from jepsen_like.sim.machines.kv_unversioned_edit import Mended
from jepsen_like.sim.machines.kv_v1 import Store, Way
from jepsen_like.sim.machines.kv_v2 import Migrated
from jepsen_like.sim.node.clients.callers import Caller, call_repeatedly
from jepsen_like.sim.node.clients.watchers import Watchers
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.world import World
from jepsen_like.sim.plan import Workload
from jepsen_like.sim.verdict import Violation
from raftlog.core.entry import EntryKind
from raftlog.core.versions import COMMANDS_ARE_ATOMIC
from raftlog.machine.call_errors import CallError, CallFailed, CallUnknown, MachineFault
from raftlog.transport.client.consistency import Level
from statemachines.kv import KeyValue, Mismatch, Versioned

FAILURE_WAYS: tuple[Way, ...] = ("value", "by-hand", "file", "recursion", "exit")
"""The ways to make a command fail identically on all replicas."""
MAX_SEARCH_STEPS = 20_000_000
"""The step limit of the linearizability search. A history that needs more steps is left undecided."""


class Registers:
    """The `GroupWorkload` for the key-value store. Values are unique, so each read identifies the write it saw.

    Invariants:
    - `_sent_values` holds every value ever sent.
    - `_acknowledged` holds the value and version of every acknowledged write.
    - The versions that one client sees for one key never decrease.
    """

    def __init__(self, workload: Workload, levels: Random | None = None) -> None:
        """Create the workload. `levels` chooses which reads use the lease; pass None if clocks drift too much."""
        self._workload = workload
        self._levels = levels
        self.history = History()
        self.watchers = Watchers()
        self._serial = 0
        self._counts: set[int] = set()
        self._sent_values: dict[bytes, str] = {}
        self._rejected_values: set[bytes] = set()
        self._acknowledged: dict[bytes, int] = {}
        self._versions: dict[int, bytes] = {}
        self._newest_versions: dict[tuple[str, str], int] = {}
        self._last_values: dict[tuple[str, str], bytes | None] = {}

    # -- what clients do

    async def run_client(self, caller: Caller, until: float) -> None:
        """Make random calls until `until`. The highest-numbered clients subscribe to events instead."""
        if int(caller.name[1:]) > self._workload.clients:
            return await self.watchers.run_client(caller, until)
        return await call_repeatedly(caller, self._workload.rate, until, self._call_any)

    async def _call_any(self, caller: Caller) -> None:
        work, random = self._workload, caller.random
        key = _key(caller.group, random.randrange(work.keys))
        try:
            if caller.group.poison:
                caller.group.poison -= 1
                await self._call_failing(caller, key, "memory")
            elif work.others and random.random() < work.others:
                await self._call_other(caller, key)
            elif random.random() < work.reads:
                await self._read(caller, key)
            elif random.random() < work.swaps:
                await self._compare_and_set(caller, key)
            else:
                await self._write(caller, key)
        except CallFailed, CallUnknown:
            return

    async def _read(self, caller: Caller, key: str) -> None:
        self.history.invoke(caller.name, "read", time=caller.nanos, key=key)
        lease = self._levels is not None and self._levels.random() < self._workload.leases
        try:
            result = await (caller.at(Level.LEASE) if lease else caller).call(KeyValue.get, key)
        except CallError as error:
            self._record_error(caller, error)
            raise
        self._check_read(caller, key, result)
        self.history.ok(caller.name, _value_text(result), time=caller.nanos)

    async def _write(self, caller: Caller, key: str) -> None:
        value = self._new_value(key)
        self.history.invoke(caller.name, "write", _text(value), time=caller.nanos, key=key)
        try:
            version = await caller.call(KeyValue.put, key, value)
        except CallError as error:
            self._record_error(caller, error, value)
            raise
        self._check_write(caller, key, value, version)
        self.history.ok(caller.name, time=caller.nanos)

    async def _compare_and_set(self, caller: Caller, key: str) -> None:
        value, expected = self._new_value(key), self._last_values.get((caller.name, key))
        pair = [_text(expected), _text(value)]
        self.history.invoke(caller.name, "cas", pair, time=caller.nanos, key=key)
        try:
            version = await caller.call(KeyValue.compare_and_set, key, expected, value)
        except Mismatch as mismatch:
            self._rejected_values.add(value)
            self._check_version(caller, key, mismatch.version)
            self.history.ok(caller.name, False, time=caller.nanos)
            return
        except CallError as error:
            self._record_error(caller, error, value)
            raise
        self._check_write(caller, key, value, version)
        self.history.ok(caller.name, True, time=caller.nanos)

    async def _call_other(self, caller: Caller, key: str) -> None:
        """Increment the counter, call a command that only upgraded classes have, or call a failing command."""
        fate = caller.random.random()
        if fate < 0.4:
            await self._call_counter(caller)
        elif fate < 0.5:
            later = Migrated if 2 in caller.group.machines.used else Mended
            await caller.call(later.round_up)
        else:
            await self._call_failing(caller, key, caller.random.choice(FAILURE_WAYS))

    async def _call_counter(self, caller: Caller) -> None:
        """Increment the counter, and check that no count is returned twice unless nodes run different code."""
        world = caller.world
        try:
            count = (await caller.call(Store.tell)).count
        except MachineFault as fault:
            raise Violation(
                "client", f"{caller.name} received an error that occurred on only one node: {fault}"
            ) from fault
        if count in self._counts and not (caller.group.machines.edited or world.diverged):
            raise Violation("client", f"{caller.name} is given the count {count}, which was given before")
        self._counts.add(count)

    async def _call_failing(self, caller: Caller, key: str, way: Way) -> None:
        """Call a command that writes and then raises. The write must be undone, or persist at an earlier level."""
        value, first_level = self._new_value(key), caller.group.membership.versions.level
        if first_level >= COMMANDS_ARE_ATOMIC:
            self._rejected_values.add(value)
        self.history.invoke(caller.name, "write", _text(value), time=caller.nanos, key=key)
        try:
            await caller.call(Store.stumble, key, value, way)
        except MachineFault as fault:
            if first_level >= COMMANDS_ARE_ATOMIC:
                self.history.fail(caller.name, time=caller.nanos, error=str(fault))
            elif caller.group.membership.versions.level < COMMANDS_ARE_ATOMIC:
                self.history.ok(caller.name, time=caller.nanos)
            else:  # the level has risen during the call
                self.history.info(caller.name, time=caller.nanos, error=str(fault))
            caller.world.effects.count(f"broke-{way}")
        except CallError as error:
            self._record_error(caller, error, value)
            raise
        else:
            raise Violation("client", f"{caller.name}: a command that must fail ({way}) returned a result")

    def _new_value(self, key: str) -> bytes:
        self._serial += 1
        value = f"{key}.{self._serial}".encode() + bytes(self._workload.size)
        self._sent_values[value] = key
        return value

    # -- checks of each response: no phantoms, read your writes, monotonic reads

    def _check_read(self, caller: Caller, key: str, result: Versioned | None) -> None:
        if result is not None:
            if self._sent_values.get(result.value) != key or result.value in self._rejected_values:
                raise Violation(
                    "client", f"{caller.name} reads {_text(result.value)} of {key}: nobody wrote it"
                )
            known = self._versions.setdefault(result.version, result.value)
            if known != result.value:
                raise Violation(
                    "client", f"version {result.version} is {_text(known)} and {_text(result.value)}"
                )
        self._check_version(caller, key, result.version if result is not None else 0)
        self._last_values[caller.name, key] = result.value if result is not None else None

    def _check_write(self, caller: Caller, key: str, value: bytes, version: int) -> None:
        if (listed := caller.group.listed) is not None and listed.shards:
            log = caller.group.checker.log
            if not any(value in entry.payload for entry in log.written_entries()):
                raise Violation("G13", f"{key} belongs to {listed.name}, and was written elsewhere")
        self._acknowledged[value] = version
        known = self._versions.setdefault(version, value)
        if known != value:
            raise Violation("client", f"version {version} is {_text(known)} and {_text(value)}")
        self._check_version(caller, key, version)
        self._last_values[caller.name, key] = value

    def _check_version(self, caller: Caller, key: str, version: int) -> None:
        floor = self._newest_versions.get((caller.name, key), 0)
        if version < floor:
            raise Violation(
                "client", f"{caller.name} knew version {floor} of {key} but now sees version {version}"
            )
        self._newest_versions[caller.name, key] = version

    def _record_error(self, caller: Caller, error: CallError, value: bytes | None = None) -> None:
        if isinstance(error, CallFailed):
            if value is not None:
                self._rejected_values.add(value)
            self.history.fail(caller.name, time=caller.nanos, error=str(error))
        elif isinstance(error, CallUnknown):
            self.history.info(caller.name, time=caller.nanos, error=str(error))
        else:
            raise Violation(
                "client", f"{caller.name}: the key-value store raised an unexpected error: {error}"
            )

    # -- after the faults

    async def try_node(self, caller: Caller, calls: int) -> None:
        for at in range(calls):
            await (self._read if at % 3 == 2 else self._write)(
                caller, _key(caller.group, at % self._workload.keys)
            )

    async def audit(self, caller: Caller) -> None:
        """Check that each key holds its newest acknowledged version or a later version, then read all events."""
        newest: dict[str, int] = {}
        for value, version in self._acknowledged.items():
            key = self._sent_values[value]
            newest[key] = max(version, newest.get(key, 0))
        for key, version in sorted(newest.items()):
            stored = await caller.call(KeyValue.get, key)
            if stored is None or stored.version < version:
                raise Violation(
                    "client",
                    f"{caller.name} reads {_value_text(stored)} of {key}; version {version} was acknowledged",
                )
        await self.watchers.audit(caller)

    def check_group(self, world: World, group: SimGroup) -> None:
        """Check that acknowledged writes are in the log, events match the log, and the history is linearizable."""
        self._check_log(group)
        self.watchers.check_group(group)
        judged = check_linearizable(self.history, KeyValueModel(), budget=MAX_SEARCH_STEPS)
        if judged.verdict is Verdict.UNKNOWN:
            world.trace.count("event/not-judged")
        if judged.verdict is Verdict.INVALID:
            raise Violation("linearizable", f"{judged.impossible}")

    def _check_log(self, group: SimGroup) -> None:
        payloads = b"".join(
            entry.payload for entry in group.committed_log() if entry.kind is EntryKind.COMMANDS
        )
        for value in self._acknowledged:
            if value not in payloads:
                raise Violation("client", f"{_text(value)} was acknowledged and is not in the log")


def _key(group: SimGroup, number: int) -> str:
    """Return a key of a group. The hash for shards follows the manual, and does not share the client's code."""
    if (listed := group.listed) is None or not listed.shards:
        return f"k{number}"
    keys = (f"k{number}-{suffix}" for suffix in itertools.count())
    return next(key for key in keys if xxh64_intdigest(key.encode()) % listed.shards == listed.shard)


def _text(value: bytes | None) -> str | None:
    return None if value is None else value.rstrip(b"\0").decode()


def _value_text(result: Versioned | None) -> str | None:
    return None if result is None else _text(result.value)
