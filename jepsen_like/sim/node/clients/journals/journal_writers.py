"""The workload of runs with splits, whose clients know only the state machine and nothing of its groups.

Clients append unique values to lists: directly, by timer, with idempotency keys and in all shards. An idle client
binds keys to its session.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import get_args

from jepsen_like.faults import Partition
from jepsen_like.sim.machines.combined import HANDLED, BilledJournals, DraftEnding, DraftRejected
from jepsen_like.sim.machines.journals import Journals
from jepsen_like.sim.machines.registry import CLASSES
from jepsen_like.sim.node.clients.callers import Caller, call_repeatedly
from jepsen_like.sim.node.clients.journals.journal_history import (
    ALL_SHARDS,
    JournalHistory,
    Write,
    has_key,
    reachable_keys,
    serving_groups,
)
from jepsen_like.sim.node.clients.journals.journal_subscribers import JournalSubscribers
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.world import World
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.swarm.feature_plans import MAJORITY_CLIENT
from jepsen_like.sim.verdict import Violation
from raftlog.core.entry import EntryKind, decode_commands
from raftlog.core.ids import Micros
from raftlog.core.versions import COMMANDS_ARE_ATOMIC
from raftlog.machine.call_errors import CallFailed, CallUnknown, MachineFault
from raftlog.machine.seal import SEAL
from raftlog.machine.state_machine import StateMachine
from raftlog.transport.client.consistency import Level

_MAX_DELAY: Micros = 2_500_000
_TIMER_PATIENCE: Micros = 20_000_000
_ATTEMPT_POLL: Micros = 20_000
_SEAL_POLL: Micros = 1_000
_STEADY_READ_SECONDS = 0.025
_BOUNDED = Level.bounded(0.1)
_MAX_STALENESS: Micros = 110_000
"""The bound of `_BOUNDED`, as the slowest clock may measure it."""
_LEVELS = (Level.LINEARIZABLE, Level.LINEARIZABLE, Level.LEASE, Level.OWN_WRITES, _BOUNDED, Level.LOCAL)
_STEADY_KINDS = {"witnesses": ("all",), "levels": ("read",), "blocking": (*["one"] * 4, "append")}
"""The calls that the subscriber makes for each feature. Witnesses and blocking links need frequent calls."""
_READER = "c3"
"""A third client only reads, so that no rejected command tells it of a split."""
_KINDS = ("append", "append", "read", "read", "read", "all", "timer", "mark", "once", "again")


class JournalWriters:
    """The `ClientWorkload` for `Journals`.

    Writers make few calls, except for a burst around each seal. The subscriber also holds all keys, and then only
    renews its session. With the features in `_STEADY_KINDS`, the subscriber calls steadily too. With
    `rollbacks`, the first writer also sends commands that fail after their changes, and queries that change the state.
    With `tokens`, it sends commands that use clocks and randomness.
    """

    later: Sequence[Callable[[], StateMachine]] = ()

    def __init__(self, plan: Plan) -> None:
        self.machine: Callable[[], StateMachine] = CLASSES[plan.machine][0]
        self._workload = plan.workload
        self._keys = journal_keys(plan)
        self._has_timers = plan.has_feature("timers") or not plan.is_combined
        self._kinds = (*_KINDS, *["timer"] * 4) if plan.has_feature("timers") else _KINDS
        self._steady_kinds = [
            kind for name, kinds in _STEADY_KINDS.items() if plan.has_feature(name) for kind in kinds
        ]
        self.history = JournalHistory()
        self._own_lengths: Counter[tuple[str, str]] = Counter()
        """The greatest length that each client has written or read of each journal."""
        self._subscribers = JournalSubscribers(self.history, self._keys)
        self._repeatable: list[Write] = []
        """The writes with an idempotency key that no client is sending."""
        self._levels: Counter[str] = Counter()
        """The feature level at which the last draft of each key ran. The levels of shards rise separately."""
        self._tokens: dict[str, str] = {}
        """The key of each acknowledged token."""
        self._is_deposing = False
        """Whether the steady reader waits, so that it still has its witnesses when its leader's state is stale."""

    async def run_client(self, caller: Caller, until: float) -> None:
        world = caller.world
        if not await world.wait_until(
            world.plan.span, lambda: any(world.leader(group.id) for group in serving_groups(world))
        ):
            return
        has_witnesses = world.plan.has_feature("witnesses")
        async with asyncio.TaskGroup() as tasks:
            if has_witnesses and caller.name == MAJORITY_CLIENT:
                tasks.create_task(self._write_during_cuts(caller, tasks))
            if world.plan.has_feature("rollbacks") and caller.name == "c1":
                patient = caller.with_overtime("rollbacks")
                tasks.create_task(call_repeatedly(patient, 3 * self._workload.rate, until, self._try_draft))
            if world.plan.has_feature("tokens") and caller.name == "c1":
                patient = caller.with_overtime("tokens")
                tasks.create_task(call_repeatedly(patient, self._workload.rate, until, self._try_token))
            if int(caller.name[1:]) > self._workload.clients:
                if self._steady_kinds:
                    tasks.create_task(self._call_steadily(caller.with_overtime(*_STEADY_KINDS), until))
                tasks.create_task(self._hold_keys(caller, until))
                await self._subscribers.run_client(caller, until)
            elif caller.name == _READER:
                await call_repeatedly(
                    caller, 2 * self._workload.rate, until, partial(self._call_any, kinds=("read", "all"))
                )
            else:
                tasks.create_task(self._call_around_seals(caller, until, tasks))
                await call_repeatedly(caller, self._workload.rate, until, self._call_any)

    async def _hold_keys(self, caller: Caller, until: float) -> None:
        async def hold(key: str) -> None:
            with suppress(CallFailed, CallUnknown):
                await caller.call(Journals.hold, key)
                await asyncio.sleep(until - caller.world.loop.time())
                if not await caller.call(Journals.is_held, key):
                    raise Violation("G17", f"{caller.name} has lost {key}, although it renews its session")

        async with asyncio.TaskGroup() as tasks:
            for key in self._keys:
                tasks.create_task(hold(key))

    async def _call_steadily(self, caller: Caller, until: float) -> None:
        while not caller.is_over(until):
            if not self._is_deposing:
                await self._call_any(caller, self._steady_kinds)
            await asyncio.sleep(_STEADY_READ_SECONDS)

    async def _write_during_cuts(self, caller: Caller, tasks: asyncio.TaskGroup) -> None:
        """Write to each group when a partition begins, and let the steady reader wait for those writes."""
        world = caller.world
        for cut in world.plan.faults:
            if not isinstance(cut, Partition) or cut.at < world.loop.micros:
                continue
            await asyncio.sleep((cut.at - world.loop.micros) / 1e6 - _STEADY_READ_SECONDS)
            self._is_deposing = True
            await asyncio.sleep(2 * _STEADY_READ_SECONDS)
            keys = ([key for key in self._keys if has_key(group, key)] for group in serving_groups(world))
            if writes := [tasks.create_task(self._call_any(caller, ("append",), own)) for own in keys]:
                await asyncio.wait(writes, timeout=world.plan.settings.election_timeout / 2e6)
            self._is_deposing = False

    async def _call_around_seals(self, caller: Caller, until: float, tasks: asyncio.TaskGroup) -> None:
        """Start calls just before each seal, and while the seal is in the log but not yet applied."""
        world, last = caller.world, 0
        await self._call_any(caller, ("append",))  # opens a session
        if world.plan.has_feature("timers"):
            await self._call_any(caller, ("timer",))
        while not caller.is_over(until):
            await asyncio.sleep(_ATTEMPT_POLL / 1e6)
            for split in world.listed.splits[-1:]:
                if split.attempt is None or split.attempt.number == last:
                    continue
                last, parent = split.attempt.number, world.groups[split.parents[len(split.seals)]]
                keys = [key for key in self._keys if has_key(parent, key)]
                for kinds in (("append", "timer"), ("once", "mark")):
                    tasks.create_task(self._call_any(caller, kinds, keys))
                await world.wait_until(
                    2 * world.plan.settings.heartbeat, partial(_ends_with_seal, parent), _SEAL_POLL
                )
                for kinds in (("append", "once"), ("read", "all"), ("mark", "again")):
                    tasks.create_task(self._call_any(caller, kinds, keys))

    async def _call_any(self, caller: Caller, kinds: Sequence[str] = (), keys: Sequence[str] = ()) -> None:
        history, random = self.history, caller.random
        key, now = random.choice(keys or self._keys), caller.world.loop.micros
        with suppress(CallFailed, CallUnknown):
            match random.choice(kinds or self._kinds):
                case "read":
                    await self._read_each(caller, random.sample(self._keys, len(self._keys) // 2))
                case "one":
                    await self._read(caller, key)
                case "all":
                    await self._read_all(caller)
                case "timer" if self._has_timers:
                    delay = random.randrange(_MAX_DELAY)
                    write = history.new_write(key, due=now + caller.world.plan.shortest(delay))
                    await _record(write, caller.call(Journals.append_later, key, write.value, delay))
                case "mark":
                    await self._send(caller, history.new_write(ALL_SHARDS))
                case "once":
                    await self._send_once(caller, history.new_write(random.choice((key, key, ALL_SHARDS))))
                case "again" if self._repeatable:
                    caller.world.trace.count("event/idempotency-key-repeated")
                    await self._send_once(
                        caller, self._repeatable.pop(random.randrange(len(self._repeatable)))
                    )
                case _:
                    await self.append(caller, key)

    async def append(self, caller: Caller, key: str) -> None:
        """Append a new value to a journal, and record the outcome."""
        await self._send(caller, self.history.new_write(key))

    async def _try_token(self, caller: Caller) -> None:
        with suppress(CallFailed, CallUnknown):
            await self._check_tokens(caller, caller.random.choice(self._keys))

    async def _check_tokens(self, caller: Caller, key: str) -> None:
        """Issue a token, and check that all acknowledged tokens of its key are stored, each once."""
        try:
            token = await caller.call(BilledJournals.issue_token, key)
        except MachineFault as fault:
            raise Violation("F8", f"a command cannot use clocks and randomness: {fault}") from None
        if token is not None:
            self._tokens[token] = key
            caller.world.trace.count("event/token-issued")
        known = {each for each, owner in self._tokens.items() if owner == key}
        stored = await caller.call(BilledJournals.read_tokens, key)
        if missing := known.difference(stored):
            raise Violation("F8", f"{key} has lost the acknowledged token {min(missing)}")
        if len({each.split()[0] for each in stored}) < len(stored):
            raise Violation("F8", f"{key} has one random id twice: {stored}")

    async def _try_draft(self, caller: Caller) -> None:
        """Store a draft with a command that probably fails, and compare the key's drafts with the model."""
        key, count = caller.random.choice(self._keys), caller.world.trace.count
        with suppress(CallFailed, CallUnknown):
            await self._send_draft(caller, key, caller.random.choice(get_args(DraftEnding)))
            drafts, level = await caller.call(BilledJournals.read_drafts, key)
            self.history.check_drafts(key, drafts)
            if level >= COMMANDS_ARE_ATOMIC:
                count("event/query-undone")

    async def _send_draft(self, caller: Caller, key: str, ending: DraftEnding) -> None:
        """Record whether the draft must stay. Before `COMMANDS_ARE_ATOMIC`, only a class with tables undoes it."""
        draft, trace = self.history.new_draft(key), caller.world.trace
        has_tables = caller.world.plan.has_feature("tables")
        try:
            level = await caller.call(BilledJournals.add_draft, key, draft.value, ending)
        except CallUnknown:
            # A failing command leaves nothing, unless it ran before an upgrade.
            if ending == "returns" or self._levels[key] < COMMANDS_ARE_ATOMIC:
                draft.outcome = "unknown"
            raise
        except DraftRejected as error:
            self._levels[key] = error.level
            is_undone = has_tables or error.level >= COMMANDS_ARE_ATOMIC
        except MachineFault as fault:
            is_undone = fault.rolled_back
            if ending == "returns" or (
                not is_undone and (has_tables or self._levels[key] >= COMMANDS_ARE_ATOMIC)
            ):
                raise Violation("F6", f"the draft {draft.value} ({ending}) ends with: {fault}") from None
        else:
            self._levels[key], is_undone = level, False
            if ending != "returns" and level >= COMMANDS_ARE_ATOMIC:
                raise Violation("F6", f"a commit has accepted the draft {draft.value} ({ending})")
        if is_undone:
            trace.count("event/draft-undone")
            if trace.counts["event/draft-kept-at-old-level"]:
                trace.count("event/draft-undone-after-rise")
            return
        draft.outcome = "acknowledged"
        if ending in ("rejects", "crashes"):
            trace.count("event/draft-kept-at-old-level")

    async def _send(self, caller: Caller, write: Write) -> None:
        async def append() -> None:
            length = await caller.call(Journals.append, write.key, write.value)
            self.history.observe(write.key, length, write.value, caller.world.loop.micros)
            self._own_lengths |= Counter({(caller.name, write.key): length})

        await _record(
            write, caller.call_all_shards(Journals.mark, write.value) if write.key == ALL_SHARDS else append()
        )

    async def _send_once(self, caller: Caller, write: Write) -> None:
        """Send a write with an idempotency key, and let any client repeat it later."""
        try:
            await self._send(caller.with_idempotency_key(write.value), write)
        finally:
            self._repeatable.append(write)

    async def _read(self, caller: Caller, key: str) -> None:
        if caller.level == _BOUNDED:
            known = self.history.length_at(key, caller.world.loop.micros - _MAX_STALENESS)
        elif caller.level == Level.OWN_WRITES:
            known = self._own_lengths[caller.name, key]
        else:
            known = 0 if caller.level == Level.LOCAL else self.history.lengths[key]
        values = await caller.call(Journals.read, key)
        self._own_lengths |= Counter({(caller.name, key): len(values)})
        self.history.observe_read(key, values, known, caller.world.loop.micros)

    async def _read_each(self, caller: Caller, keys: Sequence[str]) -> None:
        """Read concurrently, so that reads of different levels share a frame."""
        is_mixed = caller.world.plan.has_feature("levels") and caller.probed_host is None
        readers = [caller.at(caller.random.choice(_LEVELS)) if is_mixed else caller for _ in keys]
        errors = await asyncio.gather(*map(self._read, readers, keys), return_exceptions=True)
        for error in sorted(
            filter(None, errors), key=lambda error: isinstance(error, CallFailed | CallUnknown)
        ):
            raise error
        if len({reader.level for reader in readers}) > 1:
            caller.world.trace.count("event/levels-mixed")

    async def _read_all(self, caller: Caller) -> None:
        known = self.history.lengths.copy()
        journals = await _merged_journals(caller, "G16")
        for key in self._keys:
            self.history.observe_read(key, journals.get(key, ()), known[key], caller.world.loop.micros)

    # -- after the faults

    async def try_node(self, caller: Caller, calls: int) -> None:
        """Write and read the keys that the caller can reach, and repeat the oldest idempotent write."""
        keys = reachable_keys(caller, self._keys)
        for key in caller.random.sample(keys, min(len(keys), 1)):
            await self.append(caller, key)
            # An upgrade may end after the writers. Probes run concurrently, so their drafts must all be undone.
            levels = (group.membership.versions.level for group in serving_groups(caller.world))
            if caller.world.plan.has_feature("rollbacks") and min(levels) >= COMMANDS_ARE_ATOMIC:
                await self._send_draft(caller, key, caller.random.choice(get_args(DraftEnding)[1:]))
            if caller.world.plan.has_feature("tokens"):
                await self._check_tokens(caller, key)
        if caller.probed_host is None and self._repeatable:
            await self._send_once(caller, self._repeatable.pop(0))
        await self._read_each(caller, keys)

    async def audit(self, caller: Caller) -> None:
        """Wait for the timers of the reachable keys, and read the events if the node has all groups."""
        world, keys = caller.world, reachable_keys(caller, self._keys)
        limit = world.loop.micros + _TIMER_PATIENCE
        while waiting := [write for write in self.history.unseen_timers() if write.key in keys]:
            if world.loop.micros > limit:
                raise Violation("G17", f"the timer of {waiting[0]} does not run")
            await asyncio.sleep(0.3)
            await self._read(caller, waiting[0].key)
        host = caller.probed_host
        if host is None or all(host.id in group.membership.ids for group in world.live_groups):
            await self._subscribers.audit(caller)

    async def audit_restored(self, caller: Caller, moment: Micros) -> None:
        """Check that a restored cluster has what clients had seen by `moment`, and accepts a write for each key."""

        async def append(key: str) -> None:
            if await caller.call(Journals.append, key, "restored") <= len(journals.get(key, ())):
                raise Violation("G19", f"{key} is read from one group, and written to another")

        journals = await _merged_journals(caller, "G19")
        self.history.check_contains("G19", journals, moment)
        async with asyncio.TaskGroup() as tasks:
            for key in self._keys:
                tasks.create_task(append(key))

    def check_run(self, world: World) -> None:
        self.history.check_logs(world)


def journal_keys(plan: Plan) -> list[str]:
    prefix = HANDLED if plan.has_feature("handlers") else "k"
    return [f"{prefix}{number}" for number in range(plan.workload.keys)]


def _ends_with_seal(group: SimGroup) -> bool:
    entry = next(group.checker.log.written_entries(), None)
    if entry is None or entry.kind is not EntryKind.COMMANDS:
        return False
    return any(command.machine == SEAL for command in decode_commands(entry.payload))


async def _record(write: Write, call: Awaitable[object]) -> None:
    """Await a call, and record its outcome unless an earlier repetition has proved more."""
    try:
        await call
    except CallUnknown:
        if write.outcome == "failed":
            write.outcome = "unknown"
        raise
    write.outcome = "acknowledged"


async def _merged_journals(caller: Caller, oracle: str) -> dict[str, list[str]]:
    rows = await caller.call(Journals.read_all)
    if len(dict(rows)) < len(rows):
        raise Violation(oracle, f"several shards have the same key: {rows}")
    return dict(rows)
