"""A bridge that runs coroutines on the event loop of a `BlockingClient`, using only its public `follow` method."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Protocol, Self, TypeVar, runtime_checkable

from raftlog import Client

T = TypeVar("T")


@runtime_checkable
class Blocking(Protocol):
    """The interface shared by a `BlockingClient` and its view of one state machine."""

    def follow(self, make: Callable[[Client], AsyncIterator[T]]) -> Iterator[T]:
        """Iterate, blocking, over the async iterator that `make` builds from the underlying async client."""
        ...


def run[T](client: Blocking, work: Callable[[Client], Awaitable[T]]) -> T:
    """Run `work` with the underlying async client and block until it returns. Ctrl-C cancels `work`."""
    return next(client.follow(lambda inner: _Calling(inner, work)))


class _Calling[T]:
    """An async iterator that calls a function for each item. Unlike a generator, it needs no closing."""

    def __init__(self, client: Client, work: Callable[[Client], Awaitable[T]]) -> None:
        self._client = client
        self._work = work

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        return await self._work(self._client)
