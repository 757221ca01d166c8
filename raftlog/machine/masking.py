"""Masks secrets in diagnostics that are made from stored bytes.

A decoded `SecretStr` hides itself, but the log and snapshots store it as plain text. So whatever shows a call or a
value that was decoded without its type gets it from this module.
"""

from collections.abc import Collection, Iterable
from functools import cache
from typing import Any

from msgspec import inspect as shapes

from raftlog.machine.method import Call
from raftlog.machine.state_kinds import unwrapped_class
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.machine.values.nodes import ModelType, children
from raftlog.machine.values.object_fields import MASK
from raftlog.machine.values.serialization import split_call
from raftlog.machine.values.type_tree import type_tree


def masked_call(machine: type[StateMachine], body: bytes) -> list[Any]:
    """Split a call like `split_call`, with `MASK` for each argument that may contain a secret."""
    name, *arguments = split_call(body)
    if not has_secrets(kind := unwrapped_class(machine)):
        return [name, *arguments]
    assert issubclass(kind, Machine), "only a `Machine` has types"
    if (method := kind.method_in(body)) is None or len(arguments) > len(method.call.parameters):
        return [name, *(MASK for _ in arguments)]  # another version of the class knows the types
    return [name, *masked_arguments(arguments, secret_positions(method.call))]


def masked_arguments(arguments: Iterable[object], positions: Collection[int]) -> list[object]:
    """Return untyped arguments, with `MASK` at the `secret_positions`."""
    return [MASK if position in positions else value for position, value in enumerate(arguments)]


def masked_value(machine: type[StateMachine], value: object, *, had_secrets: bool = False) -> object:
    """Return an untyped value from anywhere in a class's state, or `MASK` if it may be or contain a secret.

    `had_secrets` says that the code which has stored the value may have declared a secret.
    """
    may_be_secret = had_secrets or has_secrets(unwrapped_class(machine))
    return MASK if may_be_secret and not isinstance(value, int | float | None) else value


def secret_positions(call: Call) -> tuple[int, ...]:
    """Return the positions of the parameters that contain a secret, however deeply."""
    return tuple(position for position, field in enumerate(call.parameters) if _contains_secret(field.type))


@cache
def has_secrets(machine: type[StateMachine]) -> bool:
    """Return whether a class or a predecessor declares a secret in a parameter, an attribute or an event."""
    if not issubclass(machine, Machine):
        return False
    if machine._predecessor is not None and has_secrets(machine._predecessor):
        return True
    stored = (*machine._attributes.saved_types.values(), *machine.emits)
    return any(secret_positions(method.call) for method in machine_methods(machine).values()) or any(
        _contains_secret(type_tree(hint)) for hint in stored
    )


def _contains_secret(node: shapes.Type) -> bool:
    nested = list(children(node))
    if isinstance(node, ModelType):
        nested += [field.type for field in node.private] + ([] if node.extra is None else [node.extra])
    return hasattr(getattr(node, "cls", None), "get_secret_value") or any(map(_contains_secret, nested))
