"""A client that overwrites keys in the journals' key-value store, and reads their past versions (F2)."""

import asyncio
from contextlib import suppress

from jepsen_like.sim.node.clients.callers import Caller, call_repeatedly
from jepsen_like.sim.node.clients.combined import FeatureWorkload
from jepsen_like.sim.node.clients.journals.journal_history import calling_by_name, reachable_keys
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.verdict import Violation
from raftlog.machine.call_errors import CallFailed, CallUnknown
from statemachines.kv import HistoryLimits, KeyValue, NoHistory, NotKept, Versioned

_KEYS = ("a", "b", "c")
_LIMITS = HistoryLimits(age="30min")
"""An age that no run reaches, unless a jump of the clocks is wrongly counted."""


class PastVersions(FeatureWorkload):
    """A key's history must have each acknowledged write once, and nothing else except writes of unknown outcome."""

    def __init__(self, plan: Plan) -> None:
        self._rate = 3 * plan.workload.rate
        self._written: dict[str, dict[int, bytes]] = {}
        """The acknowledged values, by key and version."""
        self._unknown: set[tuple[str, bytes | None]] = set()

    async def run_client(self, caller: Caller, until: float) -> None:
        caller = calling_by_name(caller).with_overtime("history")
        while not caller.is_over(until):
            try:
                await caller.call_all_shards(KeyValue.keep_history, _LIMITS)
            except CallFailed, CallUnknown:
                await asyncio.sleep(0.2)
            else:
                await call_repeatedly(caller, self._rate, until, self._write_or_read)

    async def audit(self, caller: Caller) -> None:
        for key in reachable_keys(caller, sorted(self._written)):
            await self._check_changes(calling_by_name(caller), key)
            await self._check_version(calling_by_name(caller), key)

    async def _write_or_read(self, caller: Caller) -> None:
        key = caller.random.choice(_KEYS)
        reads = (self._check_changes, self._check_version) if key in self._written else ()
        with suppress(CallFailed, CallUnknown):
            await caller.random.choice((*[self._write] * 4, *reads))(caller, key)

    async def _write(self, caller: Caller, key: str) -> None:
        value = b"%d" % caller.world.trace.serial()
        try:
            version = await caller.call(KeyValue.put, key, value)
        except CallUnknown:
            self._unknown.add((key, value))
            raise
        written = self._written.setdefault(key, {})
        if version <= max(written, default=0):
            raise Violation("F2", f"{key} gets version {version} after {max(written)}")
        written[version] = value

    async def _check_changes(self, caller: Caller, key: str) -> None:
        try:
            changes = (await caller.call(KeyValue.key_history, key)).changes
        except NoHistory:
            raise Violation("F2", f"the history of {key} is gone") from None
        known = [
            (each.version, each.value) for each in reversed(changes) if (key, each.value) not in self._unknown
        ]
        if known != list(self._written[key].items()) or len({each.value for each in changes}) < len(changes):
            raise Violation("F2", f"{key} was written as {self._written[key]}, and has the history {changes}")

    async def _check_version(self, caller: Caller, key: str) -> None:
        version, value = caller.random.choice(list(self._written[key].items()))
        try:
            found = await caller.call(KeyValue.get_as_of, key, version)
        except (NoHistory, NotKept) as error:
            raise Violation("F2", f"version {version} of {key} is gone: {error}") from None
        if found != Versioned(value, version):
            raise Violation("F2", f"version {version} of {key} was {value!r}, and is read as {found}")
        if version < max(self._written[key]):
            caller.world.trace.count("event/past-version-read")
