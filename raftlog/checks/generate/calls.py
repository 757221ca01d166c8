"""`CallGenerator`: generates calls of a state machine's commands and queries from their annotations.

`simulate`, `check_machine` and `check_upgrade` use it when a test gives no calls.
"""

from random import Random
from typing import Any, Final

import msgspec

from raftlog.checks.generate.values import CannotGenerate, KnownValues, ValueGenerator
from raftlog.machine.calls import decode_result
from raftlog.machine.method import Method
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, public_methods
from raftlog.machine.values.serialization import MachineRefused
from raftlog.machine.values.validation import ConvertedValue

_ATTEMPTS: Final = 50
"""Max attempts to generate a call that meets the constraints of its annotations."""
_REPEAT_PROBABILITY: Final = 0.1
"""The probability that a command repeats the previous command."""
_OMIT_PROBABILITY: Final = 0.2
"""The probability that an optional argument is omitted, together with those after it."""
_QUERY_PROBABILITY: Final = 0.2
"""The probability that `generate_any` returns a query."""
_ADVICE: Final = "write the calls yourself, as the commands of a test or in a workload"


class CallGenerator:
    """Generates calls in the encoding of `encode_call`. The same seed and results produce the same calls.

    Each generator favors some commands, so several short runs find more than one long run. Feed results back with
    `add_result`, and later calls use values from them, such as ids. Internal commands are omitted, as no client
    can send them.

    Example:
        calls = CallGenerator(Shop, Random(7))
        commands = [calls.generate() for _ in range(100)]
    """

    def __init__(
        self, machine: type[StateMachine], random: Random, *, wide: bool = False, ties: bool = False
    ) -> None:
        """Collect the class's methods, and try to generate a call of each.

        `wide` allows integers above 2**53, and `ties` makes most numbers equal; see `ValueGenerator`.

        Raises:
            CannotGenerate: the class has no typed command, or a method's arguments cannot be generated.
        """
        if not issubclass(machine, Machine):
            raise CannotGenerate(
                f"{machine.__name__} takes bytes, so it has no annotations to generate calls from: {_ADVICE}"
            )
        self._machine, methods = machine(), list(public_methods(machine).values())
        self._random = random
        self._known = KnownValues(machine, self._machine)
        self._values = ValueGenerator(random, self._known, wide=wide, ties=ties)
        self._repeat_probability = 0 if ties else _REPEAT_PROBABILITY
        self.commands: list[Method[..., ..., Any]] = [
            method for method in methods if not method.call.is_query
        ]
        self.queries: list[Method[..., ..., Any]] = [method for method in methods if method.call.is_query]
        if not self.commands:
            raise CannotGenerate(
                f"{machine.__name__} has no command to generate: write @command above a method that is not internal"
            )
        self._weights = [1 if ties else random.choice((1, 2, 4, 8)) for _ in self.commands]
        self._last: bytes | None = None
        self._last_by_method: dict[str, bytes] = {}
        for method in (*self.commands, *self.queries):
            self.generate_call(method)

    def generate(self) -> bytes:
        """Generate a command. Occasionally, repeat the previous one."""
        if self._last is None or self._random.random() >= self._repeat_probability:
            self._last = self.generate_call(*self._random.choices(self.commands, self._weights))
        return self._last

    def generate_call(self, method: Method[..., ..., Any]) -> bytes:
        """Generate an encoded call of `method`. If no valid arguments are found, repeat the method's last call.

        Raises:
            CannotGenerate: no valid arguments have ever been found for the method.
        """
        try:
            self._last_by_method[method.name] = self._new_call(method)
        except CannotGenerate:
            if method.name not in self._last_by_method:
                raise
        return self._last_by_method[method.name]

    def _new_call(self, method: Method[..., ..., Any]) -> bytes:
        call, last_problem = method.call, ""
        for _ in range(_ATTEMPTS):
            try:
                body = call.encode_decoded(*call.rules.convert(call.shapes[0](*self._arguments(method))))
                if call.has_rules:
                    call.rules.check(call.decode(body))
            except CannotGenerate:
                raise
            except ConvertedValue as error:
                raise MachineRefused(f"{call.where}: {error}") from None
            except (TypeError, ValueError) as error:  # a __post_init__ refuses the values, or changes them
                last_problem = str(error)
                continue
            if (problem := self._machine.check(body, query=call.is_query)) is None:
                return body
            last_problem = problem
        raise CannotGenerate(f"no valid arguments were found for {call.where} ({last_problem}): {_ADVICE}")

    def _arguments(self, method: Method[..., ..., Any]) -> list[Any]:
        """Generate a method's positional arguments, sometimes omitting trailing optional ones."""
        values: list[Any] = []
        for field in method.call.parameters:
            if field.default is not msgspec.NODEFAULT and self._random.random() < _OMIT_PROBABILITY:
                break
            try:
                values.append(self._values.generate(field.type, field.name))
            except CannotGenerate as error:
                where = f"argument '{field.name}' of {method.call.where}"
                raise CannotGenerate(f"{where} cannot be drawn, as it is {error}: {_ADVICE}") from None
        return values

    def generate_any(self) -> tuple[Method[..., ..., Any], tuple[Any, ...]]:
        """Generate a command, or occasionally a query. Return its method and decoded arguments."""
        is_query = self.queries and self._random.random() < _QUERY_PROBABILITY
        return decode_call(
            type(self._machine),
            self.generate_call(self._random.choice(self.queries)) if is_query else self.generate(),
        )

    def add_decoded_result(self, answer: object) -> None:
        """Make the values in a decoded result available as arguments of later calls."""
        self._known.add_result(answer)

    def add_result(self, body: bytes, result: Result) -> None:
        """Make the values in the encoded result of the call `body` available as arguments of later calls."""
        method = self._machine.method_in(body)
        if method is not None and result.kind is Kind.OK:
            self._known.add_result(decode_result(method, result))


def decode_call(machine: type[Machine], body: bytes) -> tuple[Method[..., ..., Any], tuple[Any, ...]]:
    """Return the method of a valid encoded call, and its arguments as a Python caller writes them."""
    method = machine.method_in(body)
    assert method is not None, f"{machine.__name__} has no method for {body!r}"
    call = method.call
    decode = call.forbidden_defaults.decode if call.forbidden_defaults else call.decode_any_name
    arguments = msgspec.structs.astuple(decode(body))
    return method, arguments if call.durations is None else call.durations.as_written(arguments)
