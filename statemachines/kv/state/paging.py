"""Counts and lists the current keys under a prefix."""

from collections.abc import Callable, Iterable, Iterator

from sortedcontainers import SortedList

from statemachines.kv.state.index import end_of_prefix
from statemachines.kv.values import (
    PAGE_BYTES,
    Item,
    Page,
    Versioned,
)


def count_keys(index: SortedList[str], prefix: str) -> int:
    last = end_of_prefix(prefix)
    return (len(index) if last is None else index.bisect_left(last)) - index.bisect_left(prefix)


def first_page(keys: Iterable[str], find: Callable[[str], Versioned], prefix: str, limit: int) -> Page:
    """Return the first page of the ascending `keys`, up to the first key without the prefix."""
    items: list[Item] = []
    size = 0
    for key in keys:
        if not key.startswith(prefix):
            break
        if len(items) == limit or size > PAGE_BYTES:
            return Page(tuple(items), items[-1].key)
        stored = find(key)
        items.append(Item(key, stored.value, stored.version))
        size += len(key) + len(stored.value)
    return Page(tuple(items), None)


def walk_folder(
    index: SortedList[str], prefix: str, separator: str, after: str | None, *, reverse: bool
) -> Iterator[tuple[str, bool]]:
    """Yield the names in a folder that follow `after`, each with whether it is a subfolder, whose keys are skipped."""
    start, stop = prefix, end_of_prefix(prefix)
    if after is not None and reverse:
        stop = after if stop is None else min(stop, after)
    elif after is not None:
        start = max(start, after)
    while True:
        for key in index.irange(start, stop, inclusive=(True, False), reverse=reverse):
            if separator and (at := key.find(separator, len(prefix))) >= 0:
                folder = key[: at + len(separator)]
                break
            if key != after:
                yield key, False
        else:
            return
        if after is None or reverse or folder > after:
            yield folder, True
        if reverse:
            stop = folder
        elif (end := end_of_prefix(folder)) is None:
            return
        else:
            start = end
