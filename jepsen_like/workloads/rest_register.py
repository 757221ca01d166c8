"""The register workload for Python clients and HTTP clients together."""

from collections.abc import Sequence
from typing import Any

from jepsen_like.check import History, Value
from jepsen_like.workloads.http_client import Attempts, HttpClient
from jepsen_like.workloads.register import Registers
from jepsen_like.workloads.workload import CheckerVerdict, Request


class RestRegisters(Registers):
    """Registers whose `perform` takes a raftlog `Client`, or an `HttpClient` for the routes under `/kv`.

    Both kinds of client use the same keys, which contain `//`. A proxy that merges slashes sends HTTP clients to
    other keys, and a proxy that weakens ETags makes every `If-Match` fail. Either makes the history invalid.
    """

    def __init__(self) -> None:
        super().__init__(prefix="a//b")
        self._attempts = Attempts()

    async def perform(self, client: Any, request: Request, number: int) -> Value:
        if not isinstance(client, HttpClient):
            return await super().perform(client, request, number)
        path = f"/kv/{request.key}"
        if request.f == "write":
            await self._put(client, path, request.value)
            return request.value
        found = await client.request("GET", path, self._attempts, expected=(200, 404))
        value = int(found.body) if found.status == 200 else None
        if request.f == "read":
            return value
        # Values are unique, so a key whose version has changed no longer has the expected value.
        expected, new = request.value
        return value == expected and await self._put(client, path, new, if_match=found.etag)

    def judge(self, history: History) -> Sequence[CheckerVerdict]:
        return [*super().judge(history), self._attempts.check()]

    async def _put(self, client: HttpClient, path: str, value: int, *, if_match: str = "") -> bool:
        """Write a value, and return whether the precondition held."""
        response = await client.request(
            "PUT",
            path,
            self._attempts,
            body=b"%d" % value,
            headers={"If-Match": if_match} if if_match else None,
            expected=(200, 201, 204, 412),
            is_command=True,
        )
        return response.status != 412
