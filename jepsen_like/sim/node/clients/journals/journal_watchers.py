"""Clients that watch queries of the journals, and check each result against the history (F7).

F7 requires that:

- the first result is linearizable, and each later result differs from the result before and is not older;
- each shard's part of a result is a state that a replay of the committed log passes through;
- a waiting watcher gets each change, a later state or `CallFailed` within its deadline plus `_GRACE_SECONDS`;
- a replica answers a held poll only while it may pass on its state, and so never while it is fenced.
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import pairwise
from typing import Any, NamedTuple, cast

from jepsen_like.faults import FailAlone
from jepsen_like.sim.machines.combined import BilledJournals
from jepsen_like.sim.machines.journals import Journals
from jepsen_like.sim.node.clients.callers import (
    Caller,
    addresses,
    call_repeatedly,
    run_client_process,
    run_on_hosts,
)
from jepsen_like.sim.node.clients.journals.journal_history import (
    JournalHistory,
    has_key,
    reachable_keys,
    serving_groups,
)
from jepsen_like.sim.node.clients.journals.journal_writers import JournalWriters, journal_keys
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.hosts.host import Host
from jepsen_like.sim.node.world import World
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.verdict import Violation
from raftlog.core.ids import Micros
from raftlog.machine.call_errors import CallFailed, CallUnknown

_GRACE_SECONDS = 8.0
"""How long after the client's deadline `QueryWatch` promises a result or `CallFailed`."""
_DEADLINE_SECONDS = 1.0
"""The deadline of the watchers' own clients, which many faults outlast."""
_APPENDS_PER_SECOND = 6.0
_FENCE_POLL: Micros = 1_000
_TIMEOUTS = (0.002, 0.05, 0.5, 0.5)
"""The timeouts of `get` in seconds. The shortest often interrupts a poll on its way."""
_PAUSES = (0.0, 0.0, 0.0, 0.1, 0.7)
"""The seconds for which a watcher may be busy with each result."""


class _Query(NamedTuple):
    method: Any
    """A `Method`. A type checker would bind that descriptor to the tuple."""
    args: tuple[str, ...]
    keys: Sequence[str]
    """The keys whose journals or fees the query returns."""

    @property
    def has_fees(self) -> bool:
        return self.method is BilledJournals.read_fees

    def __str__(self) -> str:
        return f"{self.method.name}({', '.join(self.args)})"


class JournalWatchers:
    """The `FeatureWorkload` of `watches`.

    The first client watches while it writes. Of the further clients, one follows the leaders, one stays at any node
    that answers, and each of the others knows a single node.
    """

    def __init__(self, plan: Plan, writers: JournalWriters) -> None:
        self._writers = writers
        self._keys = keys = journal_keys(plan)
        self._busy_keys = keys[1:3]
        """The keys that get further writes, and that several watchers share."""
        self._queries = [
            *(_Query(Journals.read, (key,), [key]) for key in self._busy_keys),
            _Query(Journals.read_all, (), keys),
            _Query(BilledJournals.read_between, (keys[1], keys[-1]), keys[1:-1]),
        ]
        if plan.has_feature("deployments"):
            self._queries += [_Query(BilledJournals.read_fees, (keys[1],), keys[1:2])] * 2
        self._watchers: list[_Watcher] = []

    async def run_client(self, caller: Caller, until: float) -> None:
        world = caller.world
        if not await world.wait_until(
            world.plan.span, lambda: any(world.leader(group.id) for group in serving_groups(world))
        ):
            return

        def process(name: str, hosts: Sequence[Host], *, follow: bool) -> Any:
            use = partial(self._watch_twice, until=until, host=hosts[0] if len(hosts) == 1 else None)
            return run_client_process(
                world, name, addresses(hosts), use, deadline=_DEADLINE_SECONDS, follow=follow
            )

        works = {
            f"watch-{host.name}": process(f"watch-{host.name}", [host], follow=False)
            for host in world.hosts[: world.founders]
        }
        works["watch-leader"] = process("watch-leader", world.hosts, follow=True)
        works["watch-any"] = process("watch-any", world.hosts, follow=False)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(run_on_hosts(world, works))
            tasks.create_task(self._watch_twice(caller, until=until, host=None))
            await call_repeatedly(caller, _APPENDS_PER_SECOND, until, self._append)

    async def _append(self, caller: Caller) -> None:
        with suppress(CallFailed, CallUnknown):
            await self._writers.append(caller, caller.random.choice(self._busy_keys))

    async def _watch_twice(self, caller: Caller, *, until: float, host: Host | None) -> None:
        """Keep one watch through all faults, and concurrently close and begin others."""

        async def keep_watching(max_seconds: float) -> None:
            while not caller.is_over(until):
                watcher = self._new_watcher(caller, caller.random.choice(self._queries), host)
                ends_at = caller.world.loop.time() + caller.random.uniform(max_seconds / 10, max_seconds)
                async with watcher.watch:
                    await watcher.follow(min(until, ends_at), caller.random.choice(_PAUSES))
                    if caller.is_over(until):
                        with suppress(CallFailed):
                            await watcher.catch_up()

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(keep_watching(10 * until))
            tasks.create_task(keep_watching(2.0))
            if host is not None:
                await self._watch_when_fenced(caller, until, host)

    async def _watch_when_fenced(self, caller: Caller, until: float, host: Host) -> None:
        """Begin a watch as soon as the node is fenced, because a small state is replaced within milliseconds."""
        world = caller.world

        def is_fenced() -> bool:
            cores = (host.core_of(group.id) for group in serving_groups(world))
            return any(core is not None and core.state.fence.active for core in cores)

        if any(isinstance(fault, FailAlone) and fault.node == host.name for fault in world.plan.faults):
            await world.wait_until(round(until * 1e6) - world.loop.micros, is_fenced, _FENCE_POLL)
            watcher = self._new_watcher(caller, self._queries[0], host)
            async with watcher.watch:
                await watcher.follow(until, 0.0)

    def _new_watcher(self, caller: Caller, query: _Query, host: Host | None) -> _Watcher:
        self._watchers.append(watcher := _Watcher(caller, query, self._writers.history, host))
        return watcher

    # -- after the faults

    async def try_node(self, caller: Caller, calls: int) -> None:
        """Do nothing, because a result may take longer than this step allows."""

    async def audit(self, caller: Caller) -> None:
        """Watch a key that does not exist, and write it once. No later write can make up for a missed change."""
        world, host = caller.world, caller.probed_host
        for key in reachable_keys(caller, [f"new-{caller.name}-{number}" for number in range(8)])[:1]:
            queries = [_Query(Journals.read, (key,), [key])] * 2
            if host is None or all(host.id in group.membership.ids for group in serving_groups(world)):
                queries.append(_Query(BilledJournals.read_between, (key, f"{key}~"), [key]))
            watchers = [self._new_watcher(caller, query, host) for query in queries]
            for watcher in watchers:
                await watcher.catch_up()
            await self._writers.append(caller, key)
            # The second watcher asks only after the node has given the change to the first.
            for watcher in watchers:
                async with watcher.watch:
                    await watcher.catch_up()
            world.trace.count("event/watched-after-recovery")
        for key in reachable_keys(caller, self._keys[1:2] * world.plan.has_feature("deployments")):
            watched = [
                each.results[-1][key] for each in self._watchers if each.query.has_fees and each.results
            ]
            fees = await caller.call(BilledJournals.read_fees, key)
            for earlier in watched:
                if not _extends(fees, earlier, may_differ=_may_fees_differ(world)):
                    raise Violation("F7", f"{key} has the fees {fees}, and a watcher got {earlier}")

    def check_run(self, world: World) -> None:
        """Check that each shard's part of a result is one state. `JournalHistory` checks the values."""
        for group in serving_groups(world):
            states = list(_lengths_after_entries(group, [key for key in self._keys if has_key(group, key)]))
            # A query may run between two commands of an entry.
            steps = [(before, after) for before, after in pairwise([{}, *states]) if before != after]
            for watcher in self._watchers:
                keys = [key for key in watcher.query.keys if has_key(group, key)]
                for result in watcher.results if len(keys) > 1 else ():
                    if not any(
                        all(before.get(key, 0) <= len(result[key]) <= after[key] for key in keys)
                        for before, after in steps
                    ):
                        raise Violation("F7", f"{watcher} got {result}, which group {group.id} never had")


class _Watcher:
    """One watch, with the results that it has yielded. `host` is the only node that the client knows, if any."""

    def __init__(self, caller: Caller, query: _Query, history: JournalHistory, host: Host | None) -> None:
        self.query = query
        self.watch = caller.client.watch(query.method, *query.args)
        self.results: list[dict[str, list[Any]]] = []
        self._caller, self._world, self._history, self._host = caller, caller.world, history, host
        self._known_at_start = history.lengths.copy()
        self._waited: Micros = 0
        """The time spent in `get` since the last result or failure."""
        self._interruptions: set[str] = set()
        self._circumstances: dict[str, object] = {}

    def __str__(self) -> str:
        return f"the watch of {self.query} by {self._caller.name}"

    async def follow(self, until: float, pause: float) -> None:
        """Take results until a loop time, pause after each, and go on after failures."""
        while not self._caller.is_over(until):
            try:
                if await self._get(self._caller.random.choice(_TIMEOUTS)):
                    await asyncio.sleep(pause)
            except CallFailed:
                await asyncio.sleep(0.2)

    async def catch_up(self) -> None:
        """Take results until one has all the values that any client has seen by now."""
        known = self._history.lengths.copy()
        while not self.results or any(len(self.results[-1][key]) < known[key] for key in self.query.keys):
            await self._get(max(_TIMEOUTS))

    async def _get(self, timeout: float) -> bool:
        """Wait for a result and check it. Return False after a timeout."""
        loop, trace = self._world.loop, self._world.trace
        began = loop.micros
        try:
            value = await self.watch.get(timeout)
        except TimeoutError:
            self._waited += loop.micros - began
            self._interruptions.add("timeout")
            self._check_patience()
            return False
        except CallFailed as failed:
            self._waited = 0
            self._interruptions.add("failure")
            trace.note(self._caller.name, "note", f"the watch of {self.query} fails: {failed.refusal.reason}")
            raise
        self._waited = 0
        rows = dict(value) if self.query.method.call.merge else {self.query.args[0]: value}
        result = {key: rows.get(key, []) for key in self.query.keys}
        lengths = [len(values) for values in result.values()]
        trace.note(self._caller.name, "note", f"the watch of {self.query} yields {lengths} values")
        if self.query.method.call.merge and len(rows) < len(value):
            raise Violation("F7", f"{self} yields a key twice: {value}")
        self._check_result(result)
        self._count_circumstances()
        self.results.append(result)
        return True

    def _check_patience(self) -> None:
        bound = round((self._caller.deadline + _GRACE_SECONDS) * 1e6)
        if self._waited <= bound:
            return
        for key in self.query.keys:
            due = self._history.length_at(key, self._world.loop.micros - bound)
            if not self.results or len(self.results[-1][key]) < due:
                raise Violation(
                    "F7", f"{self} misses value {due} of {key} for {bound / 1e6} s, without an error"
                )

    def _check_result(self, result: dict[str, list[Any]]) -> None:
        if [result] == self.results[-1:] and "failure" not in self._interruptions:
            raise Violation("F7", f"{self} repeats {result}")
        may_differ = self.query.has_fees and _may_fees_differ(self._world)
        for key, values in result.items():
            # Each value has a fee, so a key has at least as many fees as values.
            if not self.results and len(values) < (known := self._known_at_start[key]):
                raise Violation("F7", f"{self} begins with {len(values)} of the {known} values of {key}")
            if self.results and not _extends(values, last := self.results[-1][key], may_differ=may_differ):
                raise Violation("F7", f"{self} goes back from {last} to {values}")
            if not self.query.has_fees:
                self._history.observe_read(key, values, 0, self._world.loop.micros)

    def _count_circumstances(self) -> None:
        """Count the result for each kind of event that the watch has outlived since the result before."""
        world, counts = self._world, self._world.trace.counts
        now: dict[str, object] = {
            "reconnection": self._host and self._host.node,
            "failover": counts["event/leader-change"],
            "split": [group.id for group in serving_groups(world)],
            "switch": counts["event/code-switched"],
        }
        changed = {name for name, before in self._circumstances.items() if before != now[name]}
        for name in sorted(changed | self._interruptions):
            world.trace.count(f"event/watched-after-{name}")
        if self.results:
            world.trace.count("event/watched-change")
            world.trace.count(f"event/watched-{self.query.method.name}")
        self._circumstances, self._interruptions = now, set()


def _extends(values: Sequence[object], earlier: Sequence[object], *, may_differ: bool) -> bool:
    return len(values) >= len(earlier) and (may_differ or values[: len(earlier)] == earlier)


def _may_fees_differ(world: World) -> bool:
    """Return whether other code than the log names may have decided fees, which I13 and F5 check."""
    classes = (group.machines for group in world.groups.values())
    return any(each.is_unverified or each.overruled or each.edited for each in classes)


def _lengths_after_entries(group: SimGroup, keys: Sequence[str]) -> Iterator[dict[str, int]]:
    """Replay a group's ancestors and the group, and yield the lengths of some journals after each entry."""
    if group.parent is not None:
        yield from _lengths_after_entries(group.parent, keys)
    applier = group.new_applier()
    for entry in group.committed_log():
        applier.apply(entry)
        journals = cast(Journals, applier.machine).journals
        yield {key: len(journals.get(key, ())) for key in keys}
