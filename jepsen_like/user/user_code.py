"""The code that a user passes to `simulate`: the state machine, the workload and the checks."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from random import Random
from typing import Any

from jepsen_like.check import Finding, History, Model
from jepsen_like.user.client import SimulatedClient
from raftlog.checks.detectors.tracing import describe
from raftlog.checks.diagnosis.failure_trace import SeenCall
from raftlog.checks.state_access import read_states
from raftlog.machine.method import Method
from raftlog.machine.routing.division import why_not_divisible
from raftlog.machine.routing.naming import default_name
from raftlog.machine.routing.sharding import shard_of_call, why_not_shardable
from raftlog.machine.shard_key import NotShardable
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.values.serialization import MachineRefused, as_tuple
from raftlog.testing.determinism_guard import Unsealed

MAX_SHARDS = 16

Workload = Callable[[SimulatedClient, Random], Awaitable[object]]
Afterwards = Callable[[SimulatedClient], Awaitable[object]]
Check = Callable[[History], Finding]
Invariant = Callable[[list[Any]], object]
"""A function that is called with state machines between commands, and raises or returns False on a violation."""


class UserCode:
    """The user's state machine, workload and checks, shared by the runs of all seeds."""

    def __init__(
        self,
        machine: Callable[[], StateMachine],
        *,
        workload: Workload | None = None,
        rate: float = 10.0,
        model: Callable[[], Model] | Model | None = None,
        check: Check | None = None,
        record: Sequence[Method[..., ..., Any]] | None = None,
        invariant: Invariant | None = None,
        afterwards: Afterwards | None = None,
        machine_faults: bool = False,
        generates_calls: bool = False,
        shards: int = 0,
        split_to: int = 0,
    ) -> None:
        """Validate and store arguments of `simulate`.

        `generates_calls` means that the workload's calls are generated. Undeclared exceptions are then tolerated,
        because unrealistic arguments may have caused them.
        """
        if rate <= 0:
            raise ValueError(f"a rate of {rate} per second: clients would never begin")
        if model is not None and check is not None:
            raise ValueError("`model` and `check` cannot be combined: give one of them")
        if not 0 <= shards <= MAX_SHARDS:
            raise ValueError(
                f"shards={shards}: 1 to {MAX_SHARDS} can be simulated, and 2 or 3 find most bugs"
            )
        if shards and (reason := why_not_shardable(type(machine()))):
            raise MachineRefused(reason)
        self.shards = shards
        self.sharded_name = default_name(type(machine()).name) if shards else ""
        self.machine = machine
        self.split_to = split_to
        if split_to:
            check_split(type(machine()), shards, split_to)
        self.workload = workload
        self.rate = rate
        optional_arguments: dict[str, object] = {
            "model": model,
            "check": check,
            "invariant": invariant,
            "afterwards": afterwards,
        }
        self._keyword_arguments = {
            name: value for name, value in optional_arguments.items() if value is not None
        }
        if record is not None:
            self._keyword_arguments["record"] = as_tuple(record)
        if shards:
            self._keyword_arguments["shards"] = shards
        if machine_faults:
            self._keyword_arguments["machine_faults"] = True
        self.model = model() if callable(model) else model
        self.check = check
        self.invariant = invariant
        self.afterwards = afterwards
        self.machine_faults = machine_faults or generates_calls
        self.generates_calls = generates_calls
        recorded_names = None if record is None else [method.name for method in as_tuple(record)]
        self._recorded_methods = (
            recorded_names if recorded_names is not None else list(self.model.knows) if self.model else []
        )
        self._records_all = recorded_names is None and not self._recorded_methods

    def source(self, options: str) -> str:
        """Return the source code of a `simulate` call with this user code and the additional arguments in `options`.

        Values without a name, such as lambdas, appear as `...`.
        """
        workload = None if self.generates_calls else self.workload
        keywords = [f"{name}={_source(value)}" for name, value in self._keyword_arguments.items()]
        positional = [_source(value) for value in (self.machine, workload) if value is not None]
        return f"simulate({', '.join([*positional, *keywords, options])})"

    def records(self, f: str) -> bool:
        """Return whether calls of the method named `f` must be recorded for the model or the check."""
        checks_history = self.model is not None or self.check is not None
        return checks_history and (self._records_all or f in self._recorded_methods)

    def shard_of_all(self, calls: Sequence[SeenCall], total: int) -> int | None:
        """Return the one shard of `total` that ran all these calls, or None. Without shards, return 0."""
        if total <= 1:
            return 0
        try:
            shards = {shard_of_call(type(self.machine()), call.body, total) for call in calls}
        except NotShardable:
            return None
        return shards.pop() if len(shards) == 1 else None

    def broken_invariant(self, *machines: StateMachine) -> str | None:
        """Describe how the state machines violate the user's invariant, or return None if the invariant holds.

        Raises:
            Unsealed: the invariant used entropy or a thread.
        """
        try:
            if (
                self.invariant is None
                or read_states(machines, partial(self.invariant, list(machines))) is not False
            ):
                return None
            return "the invariant returned False"
        except Unsealed:
            raise
        except Exception as error:  # noqa: BLE001 - any exception of the user's invariant is a violation
            return describe(error)


def check_split(machine: type[StateMachine], shards: int, new_shards: int) -> None:
    """Raise ValueError or MachineRefused unless a split can be simulated."""
    if not shards:
        raise ValueError("only a sharded state machine can be split here: pass shards=1 or more")
    if not shards < new_shards <= MAX_SHARDS or new_shards % shards:
        raise ValueError(
            f"cannot split into {new_shards} shards: give a larger multiple of {shards}, up to {MAX_SHARDS}"
        )
    if reason := why_not_divisible(machine):
        raise MachineRefused(reason)


def _source(value: object) -> str:
    if isinstance(value, int):
        return str(value)
    if isinstance(value, Method):
        return value.call.where
    if isinstance(value, tuple):
        return f"[{', '.join(map(_source, value))}]"
    name = getattr(value, "__name__", "") if callable(value) else f"{type(value).__name__}()"
    return name if name.removesuffix("()").isidentifier() else "..."
