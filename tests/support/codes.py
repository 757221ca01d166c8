"""`code_named`, which makes up the identity of a class."""

import xxhash

from raftlog.core.deployment import Code


def code_named(name: str, environment: dict[str, str] | None = None, **modules: int) -> Code:
    """Return a code whose logic is `name`, with a hash for the constants of each module."""
    id = "-".join([name, *map(str, modules.values())])
    items = None if environment is None else tuple(sorted(environment.items()))
    logic = xxhash.xxh32_intdigest(name.encode())
    return Code(f"app:{name}", id, logic, tuple(sorted(modules.items())), environment=items)
