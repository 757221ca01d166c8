"""`RaftlogTarget`: the adapter through which workloads call raftlog's real client."""

from collections.abc import Sequence
from typing import Self

from raftlog import Client, Level, TlsFiles
from statemachines.kv import IfVersion, KeyValue, Put


class RaftlogTarget:
    """A `Target` backed by a `Client`. Any failed call ends the run."""

    def __init__(
        self,
        addresses: Sequence[str],
        *,
        follow: bool = True,
        level: Level = Level.LINEARIZABLE,
        tls: TlsFiles | None = None,
        machine: str = "",
    ) -> None:
        self._client = Client(addresses, follow=follow, level=level, tls=tls, machine=machine)
        self._call = self._client.call

    async def open(self) -> None:
        """Connect and open the session."""
        await self._client.__aenter__()

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def put(self, key: str, value: bytes) -> None:
        await self._call(KeyValue.put, key, value)

    async def get(self, key: str) -> None:
        assert await self._call(KeyValue.get, key) is not None, f"{key} is not there"

    async def transact(self, first: str, second: str, value: bytes) -> None:
        result = await self._call(
            KeyValue.txn, (IfVersion(first, ">", 0),), (Put(first, value), Put(second, value))
        )
        assert result.succeeded, f"{first} is not there"

    async def put_many(self, pairs: Sequence[tuple[str, bytes]]) -> None:
        await self._client.call_many(KeyValue.put, pairs)

    async def close(self) -> None:
        await self._client.__aexit__(None, None, None)
