"""Packs results into response frames of limited size for a client's stream."""

from collections.abc import Iterator, Sequence

import msgspec

from raftlog.machine.result import Kind, Result, refusal, result_too_large
from raftlog.transport.client.frames import NodeFrame, ReplyRun, encode_node_frame, encode_rows

_OVERHEAD = 32
"""An upper bound on the bytes that a result and a run header add to the result's body."""


def pack_frames(frame: NodeFrame, runs: Sequence[ReplyRun], limit: int) -> Iterator[bytes]:
    """Yield encoded copies of `frame` that together carry all results in `runs`, each at most `limit` bytes.

    A command result that exceeds the limit by itself is replaced by a notice that the command was applied. The
    caller must check query results against the limit beforehand.
    """
    replies = encode_rows(runs)  # try one frame first: sizing each result costs as much as encoding all
    if len(replies) <= limit - _OVERHEAD:
        yield encode_node_frame(msgspec.structs.replace(frame, replies=replies))
        return
    for part in _split(runs, limit - 2 * _OVERHEAD):
        yield encode_node_frame(msgspec.structs.replace(frame, replies=encode_rows(part)))


def too_large(size: int, limit: int) -> Result:
    """Return the error result for a query whose response does not fit into a message."""
    return refusal(
        Kind.FAILED,
        f"the response has {size:,} bytes, over the limit of {limit:,} for one message: ask for less at once",
    )


def _split(runs: Sequence[ReplyRun], limit: int) -> Iterator[list[ReplyRun]]:
    """Split runs of results into batches of at most `limit` bytes."""
    part: list[ReplyRun] = []
    size = 0
    for first, results in runs:
        start = 0
        fitting: list[Result] = []
        for position, result in enumerate(results):
            if len(result.body) + _OVERHEAD > limit:
                result = result_too_large(len(result.body), limit)
            if size + len(result.body) + _OVERHEAD > limit:
                yield [*part, (first + start, fitting)] if fitting else part
                part, size, start, fitting = [], 0, position, []
            fitting.append(result)
            size += len(result.body) + _OVERHEAD
        if fitting:
            part.append((first + start, fitting))
    if part:
        yield part
