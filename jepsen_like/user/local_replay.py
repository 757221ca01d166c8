"""Runs a short script of workload actions against one in-process state machine per shard, without a cluster.

A script runs fast enough for `shrinker` to try thousands in search of a minimal failure. `simulate(...,
actions=...)` replays such a script.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from random import Random
from typing import Any, TypeAlias

from jepsen_like.sim.verdict import Violation
from jepsen_like.user.client import SimulatedClient
from jepsen_like.user.user_code import UserCode
from jepsen_like.user.user_workload import UserWorkload, violation_from
from raftlog.checks.command_log import START, entry_for, entry_of
from raftlog.checks.diagnosis.failure_trace import SeenCall
from raftlog.checks.formatting import call_text, short_repr
from raftlog.checks.replay import stepped_factory, users_machine
from raftlog.checks.state_access import at_log_time
from raftlog.core.entry import Entry, encode_commands
from raftlog.core.ids import GroupId, Micros
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.timer_table import command_to_fire
from raftlog.machine.call_errors import CallUnknown
from raftlog.machine.calls import decode_result, encode_call
from raftlog.machine.method import Method
from raftlog.machine.result import Refusal, Result
from raftlog.machine.routing.sharding import merge_results, shard_of
from raftlog.machine.state_machine import Context, StateMachine
from raftlog.testing.loop import SimLoop, run

Actions: TypeAlias = Sequence[tuple[int, int]]
"""A script with one (client number, seed) pair per action. The seed determines the action's `random` and its delays."""

_DELAYS = (0.0, 0.0, 0.001, 0.004)
"""The possible one-way network delays of a call, in seconds."""
_GAPS = (0.0, 0.002, 0.05, 1.0)
"""The possible intervals between the starts of two actions, in seconds."""
_MAX_TIMERS = 1_000
"""The max timers to fire before one call, because a timer may reschedule itself forever."""


class ScriptResult:
    """The outcome of running a script of actions."""

    def __init__(self) -> None:
        self.violation: Violation | None = None
        """The first failure, or None if the script passed."""
        self.calls: list[str] = []
        """A line per call, such as `c1: Cell.read() -> 0`, in the order of execution."""
        self.acknowledged = 0
        """The number of answered calls."""
        self.log: list[Entry] = []
        """The log of the state machine, or of `shard`."""
        self.shard = 0
        """The shard that ran the last call."""
        self.sessions: dict[int, int] = {}
        """The session that each entry's command ran in, by log index."""
        self.calls_before_failure: list[SeenCall] = []
        """The calls just before the failure. Empty if an invariant was violated."""


def run_script(code: UserCode, actions: Actions) -> ScriptResult:
    """Run a script of actions on a new state machine. The result is deterministic."""
    result, loop = ScriptResult(), SimLoop()
    workload = UserWorkload(code)
    try:
        run(_run(workload, _LocalMachine(code, loop, result), actions), loop=loop)
    except BaseExceptionGroup as group:
        result.violation = violation_from(group, "", "workload")
    except Exception as error:  # noqa: BLE001 - whatever the user's code raises is a finding
        result.violation = violation_from(error, "", "workload")
    result.acknowledged = workload.acknowledged
    if result.violation is not None and result.violation.oracle != "invariant":
        result.calls_before_failure = workload.calls_before_failure or workload.recording.last_calls(None)
        if code.shard_of_all(result.calls_before_failure, code.shards) != result.shard:
            result.log, result.calls_before_failure = [], []
    return result


async def _run(workload: UserWorkload, machine: _LocalMachine, actions: Actions) -> None:
    """Start each action after its delay, then run the final checks. Only actions of different clients overlap."""
    clients: dict[int, SimulatedClient] = {}
    last_tasks: dict[int, asyncio.Task[None]] = {}
    async with asyncio.TaskGroup() as tasks:
        for number, seed in actions:
            name = f"c{number}"
            if number not in clients:
                clients[number] = workload.client(name, machine.connect(name, number))
            delay_random = Random(f"{seed}/delays")
            machine.delays[name] = delay_random
            await asyncio.sleep(delay_random.choice(_GAPS))
            previous_task = last_tasks.get(number)
            last_tasks[number] = tasks.create_task(
                _act(workload, clients[number], Random(seed), previous_task)
            )
    if workload.code.afterwards is not None:
        await workload.run_afterwards("c0", machine.connect("c0", 0))
    workload.check_history()


async def _act(
    workload: UserWorkload,
    client: SimulatedClient,
    random: Random,
    previous_task: asyncio.Task[None] | None,
) -> None:
    if previous_task is not None:
        await previous_task
    await workload.run_action(client, random)


class _LocalMachine:
    """A stand-in for a cluster: one state machine per shard, which executes calls in order on a virtual clock."""

    def __init__(self, code: UserCode, loop: SimLoop, result: ScriptResult) -> None:
        self.delays: dict[str, Random] = {}
        self.loop = loop
        self._code = code
        self._result = result
        self._session = 0
        self.shards = code.shards
        make = stepped_factory(code.machine, self._in_session)
        self._shards: list[tuple[Applier, list[Entry], dict[int, int]]] = [
            (Applier(make, group=GroupId(shard)), [], {}) for shard in range(code.shards or 1)
        ]
        """The applier of each shard, with its `ScriptResult.log` and `ScriptResult.sessions`."""

    def _in_session(
        self, machine: StateMachine, body: bytes, context: Context, run: Callable[[], Result]
    ) -> Result:
        context.session = self._result.sessions[context.index] = self._session
        return run()

    def connect(self, name: str, session: int) -> Callable[[], Awaitable[_Caller]]:
        """Return the connect function for a `SimulatedClient` with this name and session."""

        async def connected() -> _Caller:
            return _Caller(self, name, session)

        return connected

    async def run(
        self, caller: _Caller, text: str, body: bytes, *, is_query: bool, shard: int = 0
    ) -> tuple[Result, int]:
        """Execute a call with simulated network delays, as a query if `is_query` is true.

        Returns:
            The result, and the position of the call in `ScriptResult.calls`.
        """
        delay_random = self.delays.setdefault(caller.name, Random(0))
        await asyncio.sleep(delay_random.choice(_DELAYS))
        applier, self._result.log, self._result.sessions = self._shards[shard]
        self._result.shard = shard
        self._run_due_timers(applier)
        position = len(self._result.calls)
        self._result.calls.append(f"{caller.name}: {text}" + (f" in shard {shard}" if self.shards else ""))
        if is_query:
            result = applier.query(body)
        else:
            self._session = caller.session
            machine = users_machine(applier)
            index, time = applier.applied.index + 1, self._now
            self._result.log.append(entry_of([body], index, time, machine.version, applier.group))
            [result] = applier.apply(self._result.log[-1])
            check = partial(self._code.broken_invariant, users_machine(applier))
            if (problem := at_log_time(machine, applier.log_clock, check)) is not None:
                raise Violation("invariant", problem)
        await asyncio.sleep(delay_random.choice(_DELAYS))
        return result, position

    def _run_due_timers(self, applier: Applier) -> None:
        """Fire all due timers, each at the log time when it was due, as a leader would have done."""
        self._session = 0
        for _ in range(_MAX_TIMERS):
            if not (due_timers := applier.timers.due_by(self._now, 1)):
                return
            [timer] = due_timers
            self._result.calls.append(f"timer: {call_text(users_machine(applier), timer.call)}")
            fire_time = max(applier.timers.log_time_of(timer), applier.log_time)
            payload = encode_commands([command_to_fire(timer)])
            self._result.log.append(entry_for(applier, applier.applied.index + 1, fire_time, payload))
            applier.apply(self._result.log[-1])

    @property
    def _now(self) -> Micros:
        return START + self.loop.micros

    def record_result(self, position: int, answer: str) -> None:
        """Append a call's result to the line at position `position` in `ScriptResult.calls`."""
        self._result.calls[position] += f" -> {answer}"


class _Caller:
    """A stand-in for the simulator's `Caller` and its `Client`, with the methods that `SimulatedClient` uses."""

    def __init__(self, machine: _LocalMachine, name: str, session: int) -> None:
        self.name = name
        self.session = session
        self.client = self
        self._machine = machine

    @property
    def nanos(self) -> int:
        """The virtual time in nanoseconds, the unit of history timestamps."""
        return self._machine.loop.micros * 1_000

    async def call(self, method: Method[..., ..., Any], /, *args: Any, **kwargs: Any) -> Any:
        body, shards = method.call.encode(*args, **kwargs), self._machine.shards
        if (shard := shard_of(method.call, body, shards) if shards else 0) is not None:
            return decode_result(method, await self._call_shard(shard, method, body, args, kwargs))
        if method.call.merge is None:  # the call fits any shard
            return decode_result(method, await self._call_shard(0, method, body, args, kwargs))
        results = [await self._call_shard(shard, method, body, args, kwargs) for shard in range(shards)]
        return decode_result(method, merge_results(method.call, body, results))

    async def call_all_shards(self, method: Method[..., ..., Any], /, *args: Any, **kwargs: Any) -> list[Any]:
        body = encode_call(method, *args, **kwargs)
        results = [
            await self._call_shard(shard, method, body, args, kwargs) for shard in range(self._machine.shards)
        ]
        if not method.call.is_query and len({result.kind for result in results}) > 1:
            raise CallUnknown(method.call.where, Refusal("only some shards confirmed the command"))
        return [decode_result(method, result) for result in results]

    async def _call_shard(
        self,
        shard: int,
        method: Method[..., ..., Any],
        body: bytes,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> Result:
        values = [*map(short_repr, args), *(f"{name}={short_repr(value)}" for name, value in kwargs.items())]
        text = f"{method.call.where}({', '.join(values)})"
        result, position = await self._machine.run(
            self, text, body, is_query=method.call.is_query, shard=shard
        )
        try:
            answer = short_repr(decode_result(method, result))
        except Exception as error:  # noqa: BLE001 - the caller raises it when it decodes the result
            answer = type(error).__name__
        self._machine.record_result(position, answer)
        return result

    async def execute(self, body: bytes) -> Result:
        return await self._call_raw("execute", body, is_query=False)

    async def read(self, body: bytes) -> Result:
        return await self._call_raw("ask", body, is_query=True)

    async def _call_raw(self, name: str, body: bytes, *, is_query: bool) -> Result:
        result, position = await self._machine.run(
            self, f"{name}({short_repr(body)})", body, is_query=is_query
        )
        self._machine.record_result(position, short_repr(result.body))
        return result
