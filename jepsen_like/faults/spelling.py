"""The spelling of the names of faults.

Users write and read the name of the fixtures' method everywhere, such as `disk_full`. Plans, traces and ledgers store
a *kind* with hyphens, such as `disk-full`. Wherever users give a name, both spellings are accepted.
"""

from collections import Counter
from collections.abc import Iterable, Mapping

_COUNTED_AS = {"deposed": "partition"}
"""The kinds that are generated as a special case of another kind."""


def public_name(name: str) -> str:
    """Return a fault's name as users write it."""
    return name.strip().lower().replace("-", "_")


def stored_kind(name: str) -> str:
    """Return a fault's name as plans, traces and ledgers store it."""
    return public_name(name).replace("_", "-")


class FaultCounts(Counter[str]):
    """The number of injected faults of each kind. A lookup takes either spelling."""

    def __missing__(self, name: str) -> int:
        return super().get(stored_kind(name), 0)


def missing_faults(wanted: Iterable[str], *counts: Mapping[str, int]) -> list[str]:
    """Return the public names of the `wanted` kinds that occur in none of the `counts`."""
    return [
        public_name(kind)
        for kind in wanted
        if not any(each.get(_COUNTED_AS.get(kind, kind)) for each in counts)
    ]
