"""The marks that say how a split divides an attribute. Snapshots and class upgrades see annotations without them."""

from typing import Annotated, Any, get_args, get_origin

from raftlog.machine.values.renames import split_rename


class ByKey:
    """Marks a dict, set or table whose keys are shard keys: a split moves each entry to the shard of its key.

    A table with tuples as keys is divided by their first part.

    Nodes divide such tables while writes go on, so the split's pause covers only the rows that have changed since,
    and is shorter than the dry run predicts. The copies are kept in scratch files. If such a file fails, the split
    tries again, the dry run asks another replica, and a trial reports `unchecked`.

    A command fails if it adds or changes an entry whose key belongs to another shard. Reading and removing such an
    entry is allowed. A background scan of 20,000 keys a second reports the entries that a migration or an earlier
    release has stored in the wrong shard. The same holds for the keys of a `KeyValue` subclass, but not for the state
    that your own `keep_keys` divides.

    A command or query with a shard key also fails if it looks up another shard's key and finds nothing, as with `[]`,
    `get`, `in`, `pop`, `discard`, a table's `range`, or a store's `scan` of a `{tag}`. So do the timers that such a
    command sets, with or without a key.

    Other calls without a key may miss any key, because all shards may be running them: merged queries, hooks, a
    handler's calls, and the timers that a split has copied. The check does not see a frozenset, a copy of the
    attribute, a container that the running command has assigned, or `other.intersection(self.members)`.

    If a method is meant to see only its own shard's entries, name it in the class attribute `varies_with_shards`, a
    tuple. Its lookups may then miss, and trials and dry runs accept it.

    Example:
        carts: Annotated[dict[str, list[str]], ByKey]
        orders: Annotated[Table[tuple[str, int], Order], ByKey]
    """


class Copied:
    """Marks an attribute that every new shard gets in full. A total needs `keep_keys`, or it would count repeatedly.

    A later command changes only its own shard's copy. If each shard should continue with its own value, as for ids
    that are unique only per key, name the attribute in the class attribute `varies_with_shards`. Splitting a copied
    table needs its size in free disk space for each new shard.

    Example:
        prices: Annotated[dict[str, int], Copied]
    """


def marks_of(hint: Any) -> set[type]:
    """Return the marks of an attribute's annotation."""
    metadata = get_args(hint)[1:] if get_origin(hint) is Annotated else ()
    return set(filter(None, map(_as_mark, metadata)))


def without_marks(hint: Any) -> Any:
    """Return an annotation as it was before its marks and its `RenamedFrom` were added."""
    if not marks_of(hint := split_rename(hint)[0]):
        return hint
    base, *metadata = get_args(hint)
    others = [item for item in metadata if _as_mark(item) is None]
    return Annotated[(base, *others)] if others else base


def _as_mark(item: object) -> type | None:
    return next((mark for mark in (ByKey, Copied) if item is mark or type(item) is mark), None)
