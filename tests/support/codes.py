"""`code_named`, which makes up the identity of a class."""

import xxhash

from raftlog.core.deployment import Code


def code_named(name: str, **modules: int) -> Code:
    """Return a code whose logic is `name`, with a hash for the constants of each module."""
    id = "-".join([name, *map(str, modules.values())])
    return Code(f"app:{name}", id, xxhash.xxh32_intdigest(name.encode()), tuple(sorted(modules.items())))
