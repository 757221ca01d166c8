"""Makes reads of `sys.argv` visible to `effects`: reading a plain list calls no function that could be watched."""

from collections.abc import Iterator
from typing import Any, Final


class WatchedArguments(list[str]):
    """Stands in for `sys.argv`: a list that is read by functions written in Python."""

    def __getitem__(self, index: Any) -> Any:
        return super().__getitem__(index)

    def __contains__(self, value: object) -> bool:
        return super().__contains__(value)

    def __iter__(self) -> Iterator[str]:
        return super().__iter__()

    def __len__(self) -> int:
        return super().__len__()


READS_ARGUMENTS: Final = frozenset(
    getattr(WatchedArguments, name).__code__
    for name in ("__getitem__", "__contains__", "__iter__", "__len__")
)
"""One of these runs when it is read."""
