"""How a sharded store routes calls and merges results. Each `call` has a method's arguments as attributes."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NoReturn

from raftlog.extend import NotShardable, has_shard_tag
from statemachines.kv.values import (
    PAGE_BYTES,
    Condition,
    DeletePrefix,
    Listing,
    Operation,
    Page,
    Put,
    Scan,
)
from statemachines.kv.version_ranges import merge_versions


def tagged_prefix(call: Any) -> list[str]:
    return [call.prefix] if has_shard_tag(call.prefix) else []


def shard_keys(*parts: Condition | Operation) -> Iterator[str]:
    for part in parts:
        if isinstance(part, Put) and part.lease is not None:
            reject_lease(part)
        if not isinstance(part, DeletePrefix | Scan):
            yield part.key
        elif has_shard_tag(part.prefix):
            yield part.prefix
        else:
            raise NotShardable(
                f"the keys with the prefix {part.prefix!r:.100} are in different shards, and a transaction runs in "
                "one shard: use a prefix with a whole {tag}"
            )


def reject_lease(call: object) -> NoReturn:
    raise NotShardable(
        "a sharded store has no leases, because keys in several shards cannot end at once: "
        "give each key a TTL, or bind it to the session"
    )


def merge_pages(call: Any, pages: Sequence[Page]) -> Page:
    items = {item.key: item for page in pages for item in page.items}
    sizes = {key: len(item.value) for key, item in items.items()}
    keys, after = _first_names(sizes, pages, call.limit, reverse=False)
    return Page(tuple(items[key] for key in keys), after)


def merge_listings(call: Any, pages: Sequence[Listing]) -> Listing:
    entries = {entry.key: entry for page in pages for entry in page.entries}
    sizes = {folder: 0 for page in pages for folder in page.folders}
    sizes |= {key: len(entry.value or b"") for key, entry in entries.items()}
    names, after = _first_names(sizes, pages, call.limit, reverse=call.reverse)
    folders = tuple(name for name in names if name not in entries)
    return Listing(
        tuple(entries[name] for name in names if name in entries),
        folders,
        after,
        merge_versions([page.version for page in pages]),
    )


def _first_names(
    sizes: Mapping[str, int], pages: Sequence[Page | Listing], limit: int, *, reverse: bool
) -> tuple[list[str], str | None]:
    """Return the names on a merged page and its `after`, given the value size of each name on the shards' pages."""
    ends = {page.after for page in pages}
    names, size = list[str](), 0
    for name in sorted(sizes, reverse=reverse):
        if len(names) == limit or size > PAGE_BYTES:
            return names, names[-1]
        names.append(name)
        size += len(name) + sizes[name]
        if name in ends:  # a shard has further keys, which may sort before the next name
            return names, name
    return names, None
