"""Finds an attribute whose initial value differs between replicas, such as `self.token = uuid4()` in `__init__`."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import chain

import msgspec

from raftlog.machine.state_kinds import discard_machine
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.stored_values.varying_defaults import sample, why_class_default_varies
from raftlog.machine.values.serialization import USER_ERRORS

EMPTY = frozenset(map(msgspec.msgpack.encode, (None, {}, [], (0, 0, 0))))
"""The encodings of None, of empty containers, and of the totals of an empty table."""
_FURTHER_SAMPLES = 20
"""Enough to see both sides of a coin."""


def find_varying_attribute(
    cls: type[StateMachine],
    make: Callable[[], StateMachine],
    names: Sequence[str],
    *,
    needs_proof: bool = False,
) -> tuple[str, str] | None:
    """Return the first of these attributes whose initial value varies, and why. `make` creates an instance of `cls`.

    Without `needs_proof`, a constructor that uses a clock or randomness makes all that it sets count as varying.
    """
    state = cls._state
    if state is None or not names:
        return None

    def encode(machine: StateMachine) -> dict[str, bytes]:
        try:
            return {name: state.encode_attribute(machine, name) for name in names}
        finally:
            discard_machine(machine)

    first, second, source = sample(make, encode)
    further = (sample(make, encode).second for _ in range(_FURTHER_SAMPLES if source and needs_proof else 0))
    for other in chain([second], further):
        for name in names:
            if first[name] != other[name]:
                return name, "two instances get different values"
    for name in names:
        is_class_default = False
        with suppress(*USER_ERRORS):
            is_class_default = state.encode_value(name, getattr(cls, name)) == first[name]
        if is_class_default and (why := why_class_default_varies(cls, name)):
            return name, why
        if source and not needs_proof and not is_class_default and first[name] not in EMPTY:
            return name, f"__init__ calls {source}()"
    return None
