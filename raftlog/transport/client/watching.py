"""The constants and encodings of watched queries, which a node holds until their result differs from `Query.seen`."""

from typing import Final

from xxhash import xxh3_64_intdigest

from raftlog.machine.result import Kind, Result, refusal

POLL_SECONDS: Final = 4.0
"""The max time for which a node holds a poll, unless its query is still running."""
REPEAT_SECONDS: Final = 0.25
"""The pause between polls that a node answers at once with the same result."""
NOTHING: Final = 0
"""The digest of a watcher without a result, which gets the current result."""
UNCHANGED: Final = Result(Kind.OK, b"\xc1")
"""The reply to a poll that has found no other result in time. No MessagePack value begins with this byte."""
RESULT_KINDS: Final = (Kind.OK, Kind.ERROR, Kind.FAULT)
"""The kinds of results that depend on the state, and not on the node or the caller."""
NO_ROOM: Final = refusal(
    Kind.FAILED,
    "this node's memory for watches is full of results that are still being sent: watch smaller results, "
    "or spread the watches over the nodes with follow=False",
    retry_after=250_000,
)
"""The reply to a poll whose result the node has dropped."""
MAX_WATCHES = 15_000
"""The number of waiting polls at which a node rejects new watches. It is below a stream's limit of calls."""


def digest_of(result: Result) -> int:
    """Return the digest by which a watcher says that it has a result."""
    return xxh3_64_intdigest(result.body, result.kind) or 1


def too_many_watches(limit: int) -> Result:
    return refusal(
        Kind.FAILED,
        f"this node already has {limit:,} watches: close some, or spread them over the nodes with follow=False",
    )
