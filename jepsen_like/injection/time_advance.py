"""Advances the time of a cluster under test, so that timers fire and TTLs end without a wait.

Setting clocks does not achieve that. A jump of the wall clocks enters log time only between two terms, where it is left
out of all durations, and a jump of the monotonic clocks deposes the leaders. So `reach_times` moves each leader's
`LogClock` within its term, and commits an entry. From then on the new time is in the log, like time that has really
passed. `advance_time` directs the nodes, and moves the wall clocks last, so that log time agrees with them again.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from typing import TypeAlias

import msgspec

from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP, GroupId, Micros
from raftlog.core.leadership.log_clock import LogClock
from raftlog.core.roles.leader import Leader
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.calls import encode_call
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import SESSIONS
from raftlog.node import Node
from raftlog.node.replica import Replica
from raftlog.util.event_loop import future_of_callback

_STEP_SECONDS = 120.0
"""How long a group may take to elect a leader, or to fire the timers that are due at one moment."""
_ATTEMPT_SECONDS = 5.0
_POLL_SECONDS = 0.002
_RETRY_SECONDS = 0.05


class GroupTime(msgspec.Struct, frozen=True):
    """The committed time of one group, on the clock of `Context.monotonic`."""

    now: Micros
    next_timer: Micros | None


Targets: TypeAlias = Mapping[GroupId, Micros]
"""The time that each group must reach, on the clock of `Context.monotonic`. Repeating a request changes nothing."""
NodeTimes: TypeAlias = dict[GroupId, GroupTime | None]
"""The groups that a node knows, with the time of those in which it has just committed an entry as their leader."""


class TimeStandsStill(Exception):
    """A group did not reach its new time. The message says what a test must change."""


async def advance_time(
    by: Micros,
    ask_nodes: Callable[[Targets], Awaitable[Iterable[NodeTimes]]],
    move_wall_clocks: Callable[[Micros], Awaitable[object]],
) -> None:
    """Advance all groups together, and stop at each timer, because its command may set or cancel other timers.

    `ask_nodes` runs `reach_times` on all running nodes. Raises `TimeStandsStill`.
    """
    clock = asyncio.get_running_loop().time
    times = await _reach(ask_nodes, {})
    began, advanced = clock(), 0
    starts: dict[GroupId, Micros] = {}
    try:
        while advanced < by:
            starts = {group: starts.get(group, time.now - advanced) for group, time in times.items()}
            timers = [
                time.next_timer - starts[group]
                for group, time in times.items()
                if time.next_timer is not None
            ]
            step = max(advanced, min([by, *timers]))
            times = await _reach(ask_nodes, {group: start + step for group, start in starts.items()})
            advanced = step
    finally:
        await move_wall_clocks(max(0, advanced - round((clock() - began) * 1e6)))


async def _reach(
    ask_nodes: Callable[[Targets], Awaitable[Iterable[NodeTimes]]], targets: Targets
) -> dict[GroupId, GroupTime]:
    """Repeat a request until every group has reached its target, and return the groups' times."""
    clock = asyncio.get_running_loop().time
    deadline, times = clock() + _STEP_SECONDS, dict[GroupId, GroupTime]()
    while True:
        groups = set[GroupId]()
        for node_times in await ask_nodes(targets):
            groups.update(node_times)
            times.update((group, time) for group, time in node_times.items() if time is not None)
        missing = groups - times.keys()
        if groups and not missing:
            return {group: times[group] for group in sorted(groups)}
        if clock() > deadline:
            raise TimeStandsStill(
                f"cannot advance the time: within {_STEP_SECONDS:g} s, group {min(missing, default=META_GROUP)} had no "
                "leader that could commit an entry and fire its due timers. End the faults that affect a majority first"
            )
        await asyncio.sleep(_RETRY_SECONDS)


async def reach_times(node: Node | None, targets: Targets) -> NodeTimes:
    """Bring the groups that a node leads to their targets, and wait for their timers. Runs on the node's event loop."""
    if node is None:
        return {}
    listed = node.machines.listed
    groups = [
        group
        for group in (META_GROUP, *(each.id for each in listed.groups))
        if not listed.topology.is_parent(group)
    ]

    async def attempt(group: GroupId) -> GroupTime | None:
        if group in node.groups():
            with suppress(TimeoutError):
                async with asyncio.timeout(_ATTEMPT_SECONDS):
                    return await _reach_time(node, node.replica(group), targets.get(group))
        return None

    return dict(zip(groups, await asyncio.gather(*map(attempt, groups)), strict=True))


async def _reach_time(node: Node, replica: Replica, target: Micros | None) -> GroupTime | None:
    leader, applier = replica.raft.role, replica.applier
    if not isinstance(leader, Leader):
        return None

    async def still_leads_when(is_ready: Callable[[], bool]) -> bool:
        while replica.raft.role is leader:
            if not replica.apply_queue.running and replica.state.may.inspect and is_ready():
                return applier.seal is None
            await asyncio.sleep(_POLL_SECONDS)
        return False

    def next_timer() -> Micros | None:
        timers = applier.timers
        first = next(timers.running_in_order(), None)
        return None if first is None else timers.log_time_of(first) - timers.left_out

    # The gap before this term is known only once an entry of the term is applied.
    last = replica.raft.state.log.last.index
    if not await still_leads_when(lambda: applier.applied.index >= last):
        return None
    left_out = applier.timers.left_out
    with (
        nullcontext() if target is None else _clock_held_at(leader, target + left_out, node.clock.monotonic())
    ):
        # Running clients would have renewed their sessions all along. These renewals precede any expiry in the log.
        # No session has the id 0, whose renewal ensures that there is an entry.
        renewals = [
            Command(0, 0, 0, SESSIONS, Sessions.version, encode_call(Sessions.renew, session))
            for session in (0, *applier.sessions._sessions)
        ]
        results: Sequence[Result] = await future_of_callback(
            lambda done: replica.proposals.submit(renewals, done)
        )
        if any(result.kind is not Kind.OK for result in results):
            return None
        node.scheduler.schedule_full(replica.group)
        if not await still_leads_when(
            lambda: target is None or (due := next_timer()) is None or due > target
        ):
            return None
        return GroupTime(applier.log_time - left_out, next_timer())


class _StoppedClock(LogClock, frozen=True):
    def at(self, now: Micros) -> Micros:
        return self.log_time

    def following(self, offset: Micros, now: Micros) -> LogClock:
        return self


@contextmanager
def _clock_held_at(leader: Leader, log_time: Micros, now: Micros) -> Iterator[None]:
    """Move a leader's clock forward, and stop it for the block. A repeating timer would otherwise fall behind."""
    discipline, log_time = leader._discipline, max(log_time, leader.log_time_at(now))
    discipline.clock = _StoppedClock(log_time - now, now, log_time)
    try:
        yield
    finally:
        resumed = max(now, leader.state.now)
        discipline.clock = LogClock(log_time - resumed, resumed, log_time)
