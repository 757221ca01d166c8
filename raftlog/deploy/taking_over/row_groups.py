"""Splits the rows of a stored dict or list into groups that stay the same while other rows come and go.

A takeover restores a group once, and recognizes it by its hash in the next snapshot. A cache of single rows would take
more memory than small rows do.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import takewhile
from typing import Any, Final, NamedTuple

from msgspec import Raw
from xxhash import xxh3_64_intdigest, xxh3_128_intdigest

from raftlog.machine.saving.encoded_values import Container, ValueReader

_MEAN_ROWS: Final = 64
_MAX_BYTES: Final = 1 << 20
_MAX_ROWS: Final = 1024


class RowGroup(NamedTuple):
    """Consecutive rows: the hash, bytes and number of their encoded values, and what was restored from those."""

    digest: int
    size: int
    values: int
    restored: Any


def restore_groups(
    reader: ValueReader, earlier: Sequence[RowGroup], restore: Callable[[bytes], Any]
) -> Iterator[RowGroup]:
    """Read a map or array in one pass, and call `restore` for each group that `earlier` lacks, as a container.

    Groups keep their order, so most cost only a hash of the bytes at which they are expected.
    """
    container = reader.enter()
    unused = dict(enumerate(earlier))  # equal groups of a list must not share their objects
    positions = {group.digest: at for at, group in unused.items()}
    at, left = 0, container.rows * container.width
    while left:
        group = unused.get(at)
        if group and group.values <= left and xxh3_128_intdigest(reader.peek(group.size)) == group.digest:
            reader.skip(group.size)
            del unused[at]
        else:
            values = _read_group(reader, container, left)
            digest = xxh3_128_intdigest(content := b"".join(values))
            if (group := unused.pop(positions.get(digest, -1), None)) is not None:
                at = positions[digest]
            else:
                group = RowGroup(digest, len(content), len(values), restore(container.join(values)))
        at, left = at + 1, left - group.values
        yield group


def patch_dict(rows: dict[Any, Any], earlier: Sequence[RowGroup], groups: Sequence[RowGroup]) -> bool:
    """Update `rows`, which holds the rows of `earlier`, to hold the rows of `groups`. Only changed groups are read.

    Return False if that would not give the same dict as joining the groups. `rows` is then of no use.
    """
    shared = set(map(id, earlier)).intersection(map(id, groups))
    removed, added = ([each for each in side if id(each) not in shared] for side in (earlier, groups))
    # A dict keeps the first of two equal keys, such as Decimal("1.0") and Decimal("1").
    if any(type(key) not in (str, int, bytes) for group in (*removed, *added) for key in group.restored):
        return False

    def order(side: Sequence[RowGroup]) -> list[object]:
        return [
            each for group in side for each in ([(id(group),)] if id(group) in shared else group.restored)
        ]

    # A dict adds keys only at its end. So whatever follows the keys that have kept their order is inserted anew.
    unseen, now = iter(was := order(earlier)), order(groups)
    kept = list(takewhile(lambda each: each in unseen, now))
    if tuple in map(type, now[len(kept) :]) or len(rows) != sum(len(group.restored) for group in earlier):
        return False
    for key in set(was).difference(kept):
        del rows[key]
    for group in added:
        rows.update(group.restored)
    return len(rows) == sum(len(group.restored) for group in groups)


def _read_group(reader: ValueReader, container: Container, left: int) -> list[Raw]:
    """Read rows up to one whose key or item has a hash that ends a group."""
    width, values, size = container.width, list[Raw](), 0
    while True:
        batch = reader.peek_batch(min(left - len(values), _MEAN_ROWS * width))
        hashes = enumerate(map(xxh3_64_intdigest, batch[::width]), 1)
        end = next((rows * width for rows, digest in hashes if not digest % _MEAN_ROWS), None)
        values += batch[:end]
        reader.skip(taken := sum(map(len, batch[:end])))
        size += taken
        if end or len(values) >= min(left, _MAX_ROWS * width) or size >= _MAX_BYTES:
            return values
