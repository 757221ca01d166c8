"""Splits the rows of a stored dict or list into groups that stay the same while other rows come and go.

A takeover restores a group once, and recognizes it by its hash in the next snapshot. A cache of single rows would take
more memory than small rows do.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec import Raw
from xxhash import xxh3_64_intdigest

from raftlog.machine.saving.encoded_values import Container

_MEAN_ROWS: Final = 64
_MAX_BYTES: Final = 1 << 20
_MAX_ROWS: Final = 1024


def row_groups(container: Container, batches: Iterable[list[Raw]]) -> Iterator[bytes]:
    """Yield consecutive rows as containers of their own. A group ends where the hash of a key or an item says so."""
    width, rest = container.width, list[Raw]()
    for batch in batches:
        hashes = enumerate(map(xxh3_64_intdigest, batch[::width]), 1)
        start = 0
        for end in [rows * width for rows, digest in hashes if not digest % _MEAN_ROWS]:
            yield container.join(rest + batch[start:end])
            start, rest = end, []
        rest += batch[start:]
        if len(rest) >= _MAX_ROWS * width or sum(map(len, rest)) >= _MAX_BYTES:
            yield container.join(rest)
            rest = []
    if rest:
        yield container.join(rest)
