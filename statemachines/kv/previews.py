"""Digests that tie a bulk command to the preview that a user has confirmed.

Commands compare these digests, so changing what they cover needs a feature level.
"""

from collections.abc import Iterable
from hashlib import blake2b
from itertools import batched

import msgspec

from statemachines.kv.values import Difference

_BATCH = 1024


def digest_keys(keys: Iterable[str]) -> str:
    """Return a digest of the names of keys, which must be sorted."""
    return _digest(keys)


def digest_rollback(differences: Iterable[Difference]) -> str:
    """Return a digest of what a rollback would write and delete. Keys that it skips may come and go."""
    return _digest(
        (each.key, each.old and each.old.version, each.new and each.new.version)
        for each in differences
        if not each.skipped
    )


def _digest(items: Iterable[object]) -> str:
    digest = blake2b(digest_size=16)
    for batch in batched(items, _BATCH, strict=False):
        digest.update(msgspec.msgpack.encode(batch))
    return digest.hexdigest()
