"""The identities of simulated classes, which are declared instead of being derived from sources."""

import xxhash

from raftlog.core.deployment import Code
from statemachines.topics import Topics
from statemachines.topics.record_group import RecordGroup


def declared_code(kind: type, number: int = 0) -> Code:
    """Return the code of a class. `number` tells apart classes with one name, such as the wrappers of users' classes.

    The simulator's topics stand for the ready-made class, whose versions come with releases.
    """
    spec = f"{kind.__module__}:{kind.__qualname__}"
    if issubclass(kind, Topics | RecordGroup):
        return Code(spec)
    id = f"{kind.__name__}-{number}"
    return Code(spec, id, xxhash.xxh32_intdigest(f"{spec} {id}".encode()))
