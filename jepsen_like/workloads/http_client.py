"""A client of the HTTP routes that behaves like a program in another language: plain HTTP, with retries."""

import asyncio
import json
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import count
from random import Random
from ssl import SSLContext
from time import monotonic
from typing import Any, NamedTuple, Self

import aiohttp

from jepsen_like.check import Verdict
from jepsen_like.workloads.workload import CheckerVerdict
from raftlog import CallFailed, CallUnknown

ATTEMPT_SECONDS = 1.0
"""The timeout of one request."""
RETRY_SECONDS = 60.0
"""The time for which a call is retried. It outlasts every fault, but ends a run whose cluster never recovers."""
_BACKOFF_SECONDS = 0.05


@dataclass
class Attempts:
    """What happened to the requests of a run, apart from their results."""

    retried: Counter[str] = field(default_factory=Counter)
    """The commands that got a result after an attempt with an unknown outcome, by the first such attempt's end."""
    unexpected: list[str] = field(default_factory=list)
    """The responses that a correct cluster never sends to a valid request."""

    def check(self) -> CheckerVerdict:
        """Return the verdict INVALID if any response was unexpected."""
        verdict = Verdict.INVALID if self.unexpected else Verdict.VALID
        return CheckerVerdict("http-statuses", verdict, tuple(self.unexpected[:20]))


class Response(NamedTuple):
    """An expected response, read completely."""

    status: int
    etag: str
    body: bytes


class HttpClient:
    """Sends each call to a random node, and then the same request to the next nodes until one has a result."""

    def __init__(
        self,
        urls: Sequence[str],
        random: Random,
        *,
        idempotency_keys: bool = True,
        tls: SSLContext | None = None,
        token: str = "",
        attempt_seconds: float = ATTEMPT_SECONDS,
        behind_proxy: bool = False,
    ) -> None:
        """Create a client.

        `idempotency_keys=False` plants a bug: a retried command may be applied twice. With `behind_proxy`, status
        502 counts as a broken connection between the proxy and a node.
        """
        self._urls = urls
        self._random = random
        self._idempotency_keys = idempotency_keys
        self._tls = tls
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}
        self._attempt_seconds = attempt_seconds
        self._unknown_statuses = (502, 504) if behind_proxy else (504,)

    async def __aenter__(self) -> Self:
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=self._tls or True),
            headers=self._headers,
            timeout=aiohttp.ClientTimeout(total=self._attempt_seconds),
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._session.close()

    async def call(
        self, method: str, arguments: Mapping[str, Any], attempts: Attempts, *, is_command: bool = False
    ) -> Any:
        """Call a method on the `/v1` routes, and return its result as JSON. Retries and raises like `request`."""
        body = json.dumps(arguments).encode()
        response = await self.request("POST", f"/v1/{method}", attempts, body=body, is_command=is_command)
        return json.loads(response.body)["result"]

    async def request(
        self,
        method: str,
        path: str,
        attempts: Attempts,
        *,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        expected: Collection[int] = (200,),
        is_command: bool = False,
        retry_unknown: bool = True,
    ) -> Response:
        """Send a request until its status is `expected`, and record retries and unexpected responses in `attempts`.

        Without `retry_unknown`, a command is repeated only after attempts that certainly had no effect.

        Raises:
            CallFailed: no node returned a result, and the call had no effect.
            CallUnknown: no node returned a result, and the command may have taken effect.
        """
        key = f"{self._random.getrandbits(128):x}"
        if is_command and self._idempotency_keys:
            headers = {**(headers or {}), "Idempotency-Key": key}
        # With the short deadline, a node responds with 504. With the long one, the node keeps trying after the
        # client has left, so the original command can reach the log after its retry.
        query = {"timeout": self._random.choice(("500ms", "10s")) if retry_unknown else "10s"}
        deadline, unknown = monotonic() + RETRY_SECONDS, ""
        for number in count(self._random.randrange(len(self._urls))):
            url = self._urls[number % len(self._urls)] + path
            try:
                async with self._session.request(
                    method, url, data=body, params=query, headers=headers
                ) as response:
                    if response.status in expected:
                        content = await response.read()
                        if is_command and unknown:
                            attempts.retried[unknown] += 1
                        return Response(response.status, response.headers.get("ETag", ""), content)
                    if response.status in self._unknown_statuses:
                        unknown = unknown or f"status {response.status}"
                    elif response.status != 503:
                        attempts.unexpected.append(f"{url}: {response.status} {await response.text()}")
                        raise CallUnknown(path)
            except aiohttp.ClientConnectorError:
                # Nothing was sent, unless aiohttp repeated a PUT or DELETE after a kept connection had broken.
                if method in ("PUT", "DELETE"):
                    unknown = unknown or "a broken connection"
            except aiohttp.ClientError:
                unknown = unknown or "a broken connection"
            except TimeoutError:
                unknown = unknown or "a timeout"
            if monotonic() > deadline or (is_command and unknown and not retry_unknown):
                break
            await asyncio.sleep(_BACKOFF_SECONDS)
        raise (CallUnknown if is_command and unknown else CallFailed)(f"{path}: {unknown or 'unavailable'}")
