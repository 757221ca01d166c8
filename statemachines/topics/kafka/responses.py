"""Helpers that turn the results and exceptions of state machine calls into Kafka responses with error codes."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence

from raftlog import CallError, CallFailed, CallForbidden, CallUnknown, MachineError
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.kafka.schema import Message

_MAX_CONCURRENT = 500
_MAX_REASON_LENGTH = 2000
"""The maximum length of an error message. A message that quotes a request could overflow a Kafka string."""


async def response_of(
    call: Awaitable[Message | None],
    *,
    no_answer: Code | None = None,
    failed: Code = Code.REQUEST_TIMED_OUT,
    forbidden: Code = Code.TOPIC_AUTHORIZATION_FAILED,
) -> Message:
    """Await a call, and return its result or a response with its error code and message.

    `no_answer` is the code for a call that the cluster did not complete. Without `no_answer`, a call that had no
    effect gets `failed`, which must be a code that clients retry for the request.
    `forbidden` is the code for a client that lacks the role.
    """
    try:
        return await call or {}
    except CallForbidden as error:
        return {"error": forbidden, "message": error.refusal.reason}
    except (MachineError, CallError) as error:
        has_no_answer = no_answer is not None and isinstance(error, CallError)
        reason = error.reason if isinstance(error, TopicsError) else str(error)
        return {
            "error": no_answer if has_no_answer else code_of(error, failed),
            "message": reason[:_MAX_REASON_LENGTH],
        }


async def by_partition(
    topics: Iterable[Message],
    handle: Callable[[str, Message], Awaitable[Message]],
    *,
    failed: Code = Code.NOT_LEADER_OR_FOLLOWER,
) -> Message:
    """Build a response by awaiting the handler for each topic name and requested partition, in sequence."""
    answers = []
    for topic in topics:
        parts = [
            {"partition": part["partition"], **await response_of(handle(topic["name"], part), failed=failed)}
            for part in topic["partitions"]
        ]
        answers.append({"name": topic["name"], "partitions": parts})
    return {"topics": answers}


async def by_partition_concurrently(
    topics: Sequence[Message], handle: Callable[[str, Message], Awaitable[Message]]
) -> Message:
    """Build a response like `by_partition`, but handle partitions concurrently, so that they share disk syncs."""
    requested = [(topic["name"], part) for topic in topics for part in topic["partitions"]]
    in_order = iter(
        await handle_concurrently(
            requested, lambda topic_and_part: handle(*topic_and_part), failed=Code.NOT_LEADER_OR_FOLLOWER
        )
    )

    async def next_result(topic: str, part: Message) -> Message:
        return next(in_order)

    return await by_partition(topics, next_result)


async def handle_concurrently[Item](
    items: Sequence[Item],
    handle: Callable[[Item], Awaitable[Message | None]],
    *,
    failed: Code = Code.REQUEST_TIMED_OUT,
) -> list[Message]:
    """Run a handler for each item, up to `_MAX_CONCURRENT` at once. Return the results and errors in order."""
    results: list[Message] = []
    for start in range(0, len(items), _MAX_CONCURRENT):
        chunk = items[start : start + _MAX_CONCURRENT]
        results += await asyncio.gather(*(response_of(handle(item), failed=failed) for item in chunk))
    return results


def with_codes(places: Iterable[tuple[str, int]], codes: Iterable[int]) -> Message:
    """Build a response that has only an error code for each partition."""
    topics: dict[str, list[Message]] = {}
    for (topic, partition), code in zip(places, codes, strict=True):
        topics.setdefault(topic, []).append({"partition": partition, "error": code})
    return {"topics": [{"name": name, "partitions": partitions} for name, partitions in topics.items()]}


def code_of(error: BaseException, failed: Code = Code.REQUEST_TIMED_OUT) -> Code:
    """Return the Kafka error code for an exception from a call. Re-raise exceptions that have no code."""
    match error:
        case TopicsError(code=code):
            return Code(code)
        case CallUnknown():
            return Code.REQUEST_TIMED_OUT
        case CallFailed():
            return failed
        case _:
            raise error
