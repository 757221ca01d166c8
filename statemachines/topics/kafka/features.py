"""The features that ApiVersions announces: by these, clients choose between ways to use the same requests."""

from functools import cache

from statemachines.topics.kafka.schema import Message, write_message

_TRANSACTIONS = "transaction.version"
"""At 2, producers add nothing to a transaction by requests of their own, and get a new epoch at its end (KIP-890)."""
_FIELDS: tuple[tuple[str, Message], ...] = (
    (
        "supported:[name:string first:int16 last:int16]",
        {"supported": [{"name": _TRANSACTIONS, "first": 1, "last": 2}]},
    ),
    ("epoch:int64", {"epoch": 1}),
    (
        "in_force:[name:string last:int16 first:int16]",
        {"in_force": [{"name": _TRANSACTIONS, "first": 2, "last": 2}]},
    ),
)
"""In the order of their tags."""


@cache
def tagged_features() -> bytes:
    """The tagged fields of the answer."""
    tagged = bytearray([len(_FIELDS)])
    for tag, (description, value) in enumerate(_FIELDS):
        field = bytearray()
        write_message(description, 0, field, {**value, "tagged": b""}, flexible=True)
        tagged += bytes([tag, len(field)]) + field  # both are varints of one byte
    return bytes(tagged)
