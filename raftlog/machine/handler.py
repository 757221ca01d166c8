"""The decorator `handler`, which marks a function that receives a state machine's events on its leader.

`builtin.outbox` keeps the events until they are handled, and `raftlog.server.handlers` runs the functions.
"""

import inspect
import math
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from dataclasses import dataclass
from types import UnionType
from typing import Any, Final, ParamSpec, TypeAlias, TypeVar, Union, get_args, get_origin
from weakref import WeakKeyDictionary

from raftlog.machine.event import AnyEvent
from raftlog.machine.method import Method
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.values.serialization import MachineRefused
from raftlog.util.annotations import hints_of, signature_of
from raftlog.util.units import Duration, to_seconds

P = ParamSpec("P")
R = TypeVar("R")
F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, object]])

SendCall: TypeAlias = Callable[[str, Method[..., ..., Any], tuple[Any, ...], dict[str, Any]], Awaitable[Any]]
"""Runs a method with arguments in the state machine of a given name, or in the handler's own if the name is empty."""

MAX_BACKLOG: Final = 100_000
"""The default number of unhandled events at which a group stops accepting commands."""


class Delivery:
    """One attempt to handle an event. A handler receives the delivery as its optional second argument.

    A unit test can call a handler with `Delivery("some key")`, which has no cluster to `call`.
    """

    def __init__(self, key: str, attempt: int = 1, send: SendCall | None = None, machine: str = "") -> None:
        self.key = key
        """A UUID for deduplication. All attempts at one event by one handler share the key, on whichever node."""
        self.attempt = attempt
        """One more than the number of recorded failures. An attempt that a leader change ended is not counted."""
        self._send = send
        self._machine = machine

    async def call(self, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run a command or a linearizable query of the handler's state machine, in the shard of the call's key.

        A call without a key runs in the event's shard, unless the call is a query with `merge`.

        The call is retried until it has a result or the handler times out. If a later attempt at the same event sends
        an equal command, the command returns its first result and is not applied again. That holds unless the
        cluster forgets the idempotency key between two attempts. A command that raised a declared error runs again,
        but a command that raised an undeclared exception does not.

        Raises:
            MachineError: the method raised one of its declared errors.
            CallError: the call was rejected for good, or the method raised an undeclared exception.

        Example:
            await delivery.call(Orders.mark_mailed, order.number)
        """
        if self._send is None:
            raise RuntimeError("this Delivery has no cluster: test the handler with simulate or raft_cluster")
        result: R = await self._send(self._machine, method, args, kwargs)
        return result

    def machine(self, name: str) -> Delivery:
        """Return the same delivery, with calls that go to another state machine of the cluster.

        Example:
            await delivery.machine("kv").call(KeyValue.put, "last order", b"17")
        """
        return Delivery(self.key, self.attempt, self._send, name)


@dataclass(frozen=True, slots=True)
class Handler:
    """A function that handles events, with its options. `handler` explains them."""

    machine: type[StateMachine]
    name: str
    function: Callable[..., Coroutine[Any, Any, object]]
    kinds: Mapping[str, type[AnyEvent]]
    """The event types that the function accepts, by name."""
    takes_delivery: bool
    timeout: float
    max_backlog: int


_HANDLERS = WeakKeyDictionary[type, dict[str, Handler]]()
"""The handlers of each class, without inherited ones. An attribute of the class could collide with a user's."""


def handler(
    machine: type[StateMachine], *, name: str = "", timeout: Duration = 60.0, max_backlog: int = MAX_BACKLOG
) -> Callable[[F], F]:
    """Run an async function for each event of a state machine, on the leader, at least once and in order.

    Annotate the first parameter with an event type, or with a union of event types. The optional second parameter
    receives a `Delivery`. If the function raises or times out, it gets the same event again after a backoff. It is
    cancelled when its node stops leading. Each shard has its own order. See `raftlog docs events#side-effects`.

    - The backoff doubles from a quarter of a second to 30 seconds.
    - A leader that is cut off or paused may finish one attempt after its successor has gone on.
    - Cancelling does not stop a thread, and a node's handlers share 512 threads. Give blocking calls a timeout.
    - Each event costs one more write, which the next event waits for. For more throughput, emit one event for many
      items.
    - A handler's calls need no role, and continue while a full backlog rejects other commands.
    - In a simulation, a handler cannot use the network, threads, processes, real clocks or the `random` module, and
      its commands are not in the history that a model checks.

    Args:
        machine: the class that emits the events. Its module or package must define or import the handler.
            Subclasses inherit the handler.
        name: the name under which the cluster keeps the unhandled events; by default the function's name.
        timeout: the time after which an attempt is cancelled, and counts as failed.
        max_backlog: the number of unhandled events at which the state machine, or the shard, rejects commands as busy.
            Commands that are already on their way can exceed this number.

    Raises:
        MachineRefused: the function or an option is unsuitable.

    Example:
        @handler(Orders)
        async def confirm(order: Ordered, delivery: Delivery) -> None:
            await send_mail(order.customer, idempotency_key=delivery.key)
    """
    if StateMachine not in getattr(machine, "__mro__", ()):
        raise MachineRefused("a handler needs its class: write @handler(YourMachine) below the class")
    seconds = to_seconds(timeout)
    if not 0 < seconds < math.inf or type(max_backlog) is not int or not 0 < max_backlog < 1 << 32:
        raise MachineRefused("a handler needs a positive timeout, and a positive max_backlog")

    def register(function: F) -> F:
        own_name = name or getattr(function, "__name__", "")
        where = f"the handler {own_name} of {machine.__name__}"
        if not inspect.iscoroutinefunction(function):
            raise MachineRefused(f"{where} must be `async def`; run blocking calls with asyncio.to_thread")
        if machine.__module__.startswith("statemachines.") and function.__module__ != machine.__module__:
            raise MachineRefused(
                f"{where} would never run, because {machine.__module__} does not import it: define a subclass in "
                f"{function.__module__}"
            )
        if not own_name.isidentifier():
            raise MachineRefused(f"{where} needs a name that is a Python identifier")
        own = _HANDLERS.setdefault(machine, {})
        if own_name in own:
            if function.__module__ == "__main__" != own[own_name].function.__module__:
                return function  # a script that the class's module has also imported under its own name
            raise MachineRefused(f"{where} is defined twice: give each handler its own name")
        parameters = list(signature_of(function).parameters.values())
        if not 1 <= len(parameters) <= 2 or any(
            each.kind > each.POSITIONAL_OR_KEYWORD for each in parameters
        ):
            raise MachineRefused(f"{where} must take (event) or (event, delivery)")
        kinds = _event_types(where, machine, function, parameters[0].name)
        own[own_name] = Handler(
            machine, own_name, function, kinds, len(parameters) == 2, seconds, max_backlog
        )
        return function

    return register


def handlers_of(machine: type) -> dict[str, Handler]:
    """Return the handlers of a class by name. A subclass's handler replaces an inherited one of the same name."""
    return {
        name: each for base in reversed(machine.__mro__) for name, each in _HANDLERS.get(base, {}).items()
    }


def share_handlers(machine: type, wrapper: type) -> None:
    """Give a class's handlers to a class that wraps it."""
    _HANDLERS[wrapper] = handlers_of(machine)


def _event_types(
    where: str, machine: type[StateMachine], function: Callable[..., object], parameter: str
) -> dict[str, type[AnyEvent]]:
    emitted = {kind.__name__: kind for kind in machine.emits}
    try:
        hint = hints_of(function, emitted).get(parameter)
    except (NameError, TypeError) as error:
        raise MachineRefused(f"{where} has an annotation that cannot be resolved: {error}") from None
    hint = getattr(hint, "__value__", hint)  # an alias made by `type`
    kinds = get_args(hint) if get_origin(hint) in (Union, UnionType) else (hint,)
    if not all(kind in machine.emits for kind in kinds):
        raise MachineRefused(
            f"{where} must annotate '{parameter}' with event types that the class lists in emits=: "
            f"{' | '.join(emitted) or 'it lists none'}"
        )
    return {name: kind for name, kind in emitted.items() if kind in kinds}
