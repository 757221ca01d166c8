"""Runs a method that is called directly, as in a unit test, under the rules that it has on a node."""

import sys
import weakref
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from itertools import compress
from types import FrameType
from typing import Any, Final

from raftlog.core.ids import Micros
from raftlog.core.versions import SANDBOXES_COMMANDS
from raftlog.machine.calls import received_arguments
from raftlog.machine.errors import MachineError
from raftlog.machine.guards.partial_updates import partial_updates_of
from raftlog.machine.guards.state_classes import state_classes, with_bases
from raftlog.machine.method import Method, QueryMethod
from raftlog.machine.sandbox.calls import sandbox_of
from raftlog.machine.state_machine import Context
from raftlog.machine.tracking.objects import watch_between_calls
from raftlog.machine.tracking.state import SLOT, TrackedState, idle_state, tracked_state
from raftlog.machine.tracking.undo_log import running
from raftlog.machine.tracking.value_tree import copy_tree, nodes_in
from raftlog.machine.values.cache_costs import CacheCosts
from raftlog.machine.values.caches import StateCaches
from raftlog.machine.values.durations import has_durations
from raftlog.machine.values.object_fields import SCALAR_TYPES

_CONSTRUCTORS: Final = ("__init__", "__post_init__", "__attrs_post_init__")
_times: dict[int, Micros] = {}
"""The times that tests have set, by the `id` of the instance. An attribute would count as a part of the state."""


def set_instance_time(machine: object, now: Micros) -> None:
    """Let the direct calls of an instance see this time."""
    if id(machine) not in _times:
        weakref.finalize(machine, _times.pop, id(machine), None)
    _times[id(machine)] = now


def call_directly(
    function: Callable[..., Any],
    machine: Any,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    method: Method[..., ..., Any] | None,
) -> Any:
    """Run a method or hook as a transaction, unless raftlog or an enclosing call is in charge of the instance."""
    is_query = isinstance(method, QueryMethod)
    is_new = getattr(machine, SLOT, None) is None
    if is_new and _is_under_construction(machine):
        return function(machine, *args, **kwargs)
    if (state := tracked_state(machine)) is not None and state.is_managed:
        return function(machine, *args, **kwargs)
    if method is not None and state is not None and running.state is not state:
        args, kwargs = _as_received(method, args, kwargs)
    contexts = [each for each in (*args, *kwargs.values()) if isinstance(each, Context)]
    call: Callable[[], Any] = partial(function, machine, *args, **kwargs)
    if state is not None:
        call = partial(_run_transaction, state, function, machine, args, kwargs, contexts, method)
    cls: type = type(machine)
    now = _times.get(id(machine), 0)
    if (sandbox := sandbox_of(cls)) is not None and not (contexts and contexts[0].level < SANDBOXES_COMMANDS):
        call = partial(sandbox.run_plain, contexts[0] if contexts else None, call, is_query=is_query, now=now)
    if not now:
        return call()
    # Only for this call, because a test may reuse its context after it has set another time.
    timeless = [context for context in contexts if not context.log_time]
    for context in timeless:
        context.log_time = now
    try:
        return call()
    finally:
        for context in timeless:
            context.log_time = 0


def _as_received(
    method: Method[..., ..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
) -> tuple[Sequence[Any], Mapping[str, Any]]:
    """Apply to the arguments what every entrance does: pydantic's rules, durations, and offsets for zones."""
    call = method.call
    has_timedeltas = call.durations is not None and method.with_units is None
    if method.convert is not None or not (call.has_rules or call.has_datetimes or has_timedeltas):
        return args, kwargs
    bound = method.__signature__.bind_partial(None, *args, **kwargs)
    sent = {name: bound.arguments[name] for name in call.names if name in bound.arguments}
    received = zip(call.names, received_arguments(method, **sent), strict=True)
    bound.arguments.update(compress(received, _lacks_durations(method)))
    return bound.args[1:], bound.kwargs


@cache
def _lacks_durations(method: Method[..., ..., Any]) -> list[bool]:
    return [not has_durations(field.type) for field in method.call.parameters]


def _run_transaction(
    state: TrackedState,
    function: Callable[..., Any],
    machine: Any,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    contexts: Sequence[Context],
    method: Method[..., ..., Any] | None,
) -> Any:
    with state.lock:
        if idle_state(machine, contexts[0].level if contexts else None) is None:
            return function(machine, *args, **kwargs)
        watch_between_calls(state)
        call: Callable[[], Any] = partial(_call_on_copies, state, function, machine, args, kwargs)
        cls: type = type(machine)
        if (caches := _caches_of(cls)) is not None:
            call = partial(caches.run, call, is_query=False)
        if isinstance(method, QueryMethod):
            return state.run_query(machine, call)
        if method is not None and state.plan.is_complete:
            call = partial(_with_limited_result, method, call)
        if (updates := partial_updates_of(cls)) is not None:
            call = partial(updates.run, call, None)
        return state.run_command(machine, contexts, call)


def _with_limited_result(method: Method[..., ..., Any], call: Callable[[], Any]) -> Any:
    method.check_direct_result(result := call())
    return result


def _call_on_copies(
    state: TrackedState,
    function: Callable[..., Any],
    machine: Any,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
) -> Any:
    """Call a method, and keep the caller from sharing nodes with the state. On a cluster, encoding separates them."""
    if not SCALAR_TYPES.issuperset(map(type, (*args, *kwargs.values()))):
        args, kwargs = _detached(state, (args, kwargs))
    try:
        return _detached(state, function(machine, *args, **kwargs))
    except MachineError as error:
        error.args, fields = _detached(state, (error.args, vars(error)))
        vars(error).update(fields)
        raise


def _detached(state: TrackedState, value: Any) -> Any:
    """Return a value, or a copy if it has a node of the state, or one node twice."""
    seen = set[int]()
    for node in nodes_in(value):
        if id(node) in seen or state.nodes.holds(node):
            return copy_tree(value)
        seen.add(id(node))
    return value


@cache
def _caches_of(machine: type) -> StateCaches | None:
    return StateCaches(with_bases(state_classes(machine)), CacheCosts(lambda: 0)) or None


def _is_under_construction(machine: object) -> bool:
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        code = frame.f_code
        if (
            code.co_name in _CONSTRUCTORS
            and code.co_argcount
            and frame.f_locals.get(code.co_varnames[0]) is machine
        ):
            return True
        frame = frame.f_back
    return False
