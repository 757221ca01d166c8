"""Maps each call of `KeyValue` to the roles for key prefixes that it requires, such as `write:kv/app/*`."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from statemachines.kv import DeletePrefix, Get, KeyValue, Operation, Put, Scan

_ARGUMENTS: Mapping[object, tuple[str, str]] = {
    **dict.fromkeys((KeyValue.get, KeyValue.get_entry, KeyValue.expires_at), ("read", "key")),
    **dict.fromkeys(
        (
            KeyValue.scan,
            KeyValue.list_keys,
            KeyValue.count,
            KeyValue.store_version,
            KeyValue.preview_deletion,
        ),
        ("read", "prefix"),
    ),
    **dict.fromkeys(
        (
            KeyValue.put,
            KeyValue.put_with_ttl,
            KeyValue.set_ttl,
            KeyValue.delete,
            KeyValue.compare_and_set,
            KeyValue.set_if_version,
            KeyValue.increment,
            KeyValue.erase_history,
            KeyValue.roll_back_key,
        ),
        ("write", "key"),
    ),
    **dict.fromkeys(
        (
            KeyValue.delete_prefix,
            KeyValue.roll_back_keys,
            KeyValue.roll_back_page,
            KeyValue.delete_as_previewed,
            KeyValue.roll_back_as_previewed,
        ),
        ("write", "prefix"),
    ),
    **dict.fromkeys((KeyValue.key_history, KeyValue.get_as_of, KeyValue.diff_key), ("read", "key")),
    **dict.fromkeys((KeyValue.list_as_of, KeyValue.changes_since, KeyValue.diff_keys), ("read", "prefix")),
}
"""For each method on one key or prefix: the required role, and the name of the argument that holds the key."""


def part_roles(method: object, arguments: Mapping[str, Any]) -> Sequence[tuple[str, str]] | None:
    """Return the roles that a call requires, or None if it needs a role for the whole store.

    A lease may hold anyone's keys, so every use of a lease gets None. So do the methods that a subclass adds or
    overrides. See `Machine.part_roles`.
    """
    if method in _ARGUMENTS:
        role, argument = _ARGUMENTS[method]
        needed = [(role, arguments[argument])]
    elif method is KeyValue.get_many:
        needed = [("read", key) for key in arguments["keys"]]
    elif method in (KeyValue.put_many, KeyValue.txn):
        operations = [each for name in ("puts", "then", "otherwise") for each in arguments.get(name, ())]
        if any(isinstance(operation, Put) and operation.lease is not None for operation in operations):
            return None
        needed = [("read", condition.key) for condition in arguments.get("conditions", ())]
        needed += _roles_of_operations(operations)
    else:
        return None
    # A role for a prefix covers a key exactly if it covers all keys that start with that key.
    return [(role, f"{key}*") for role, key in needed]


def _roles_of_operations(operations: Sequence[Operation]) -> Iterator[tuple[str, str]]:
    for operation in operations:
        role = "read" if isinstance(operation, Get | Scan) else "write"
        yield role, operation.prefix if isinstance(operation, DeletePrefix | Scan) else operation.key
