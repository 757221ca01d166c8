"""How the declared errors of commands became results at earlier feature levels."""

from raftlog.machine.errors import MachineError, encoder_of, field_values, has_message, sent_values
from raftlog.machine.values.object_fields import SCALAR_TYPES
from raftlog.machine.values.serialization import encode_result, encode_whole
from raftlog.past.levels import RELEASE_0_2


def collide_as_at_level_11(error: MachineError) -> None:
    """Give an error's fields the effects that they had while their names collided with the exception's own.

    Raises:
        TypeError: the error could not be created, so the command's result is a fault.
    """
    if "values" in vars(error) or "cls" in error._given[1]:
        raise TypeError(
            f"{type(error).__name__} can have a field `values` or `cls` only after the cluster's upgrade"
        )
    if "args" in vars(error):
        error.args = tuple(error.args)


def encode_early_error(error: MachineError, level: int, *, is_subclass: bool) -> bytes:
    """Do the work of `encode_error` below the feature level `RELEASE_0_4`.

    Raises:
        TypeError: the error cannot be encoded at this feature level, so the command's result is a fault.
    """
    if level < RELEASE_0_2 and has_message(error):
        raise TypeError(f"{type(error).__name__} takes no sentence yet")
    parts = type(error).__name__, *(sent_values(error) if level >= RELEASE_0_2 else field_values(error))
    encoder = encoder_of(type(error))  # type: ignore[arg-type]
    # 0.3.0 let the subclasses of a declared error have any fields.
    if encoder is not None and not encoder.is_native and not is_subclass:
        return encoder.encode((parts[0], *sent_values(error)), level)
    return encode_result(parts) if SCALAR_TYPES.issuperset(map(type, parts)) else encode_whole(parts, level)
