"""A client of the `/v1` routes that behaves like a program in another language: plain HTTP, with retries."""

import asyncio
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import count
from random import Random
from time import monotonic
from typing import Any, Self

import aiohttp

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


class HttpClient:
    """Sends each call to a random node, and then the same request to the next nodes until one has a result."""

    def __init__(self, urls: Sequence[str], random: Random, *, idempotency_keys: bool = True) -> None:
        """Create a client. `idempotency_keys=False` plants a bug: a retried command may be applied twice."""
        self._urls = urls
        self._random = random
        self._idempotency_keys = idempotency_keys

    async def __aenter__(self) -> Self:
        self._session = aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=ATTEMPT_SECONDS))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._session.close()

    async def call(
        self, method: str, arguments: Mapping[str, Any], attempts: Attempts, *, is_command: bool = False
    ) -> Any:
        """Call a method, return its result as JSON, and record retries and unexpected responses in `attempts`.

        Raises:
            CallFailed: no node returned a result, and the call had no effect.
            CallUnknown: no node returned a result, and the command may have taken effect.
        """
        key = f"{self._random.getrandbits(128):x}"
        headers = {"Idempotency-Key": key} if is_command and self._idempotency_keys else {}
        # With the short deadline, a node responds with 504. With the long one, the node keeps trying after the
        # client has left, so the original command can reach the log after its retry.
        query = {"timeout": self._random.choice(("500ms", "10s"))}
        deadline, unknown = monotonic() + RETRY_SECONDS, ""
        for number in count(self._random.randrange(len(self._urls))):
            url = f"{self._urls[number % len(self._urls)]}/v1/{method}"
            try:
                async with self._session.post(url, json=arguments, params=query, headers=headers) as response:
                    if response.status == 200:
                        result = (await response.json())["result"]
                        if is_command and unknown:
                            attempts.retried[unknown] += 1
                        return result
                    if response.status not in (503, 504):
                        attempts.unexpected.append(f"{url}: {response.status} {await response.text()}")
                        raise CallUnknown(method)
                    if response.status == 504:
                        unknown = unknown or "status 504"
            except aiohttp.ClientConnectorError:
                pass  # nothing was sent
            except aiohttp.ClientError:
                unknown = unknown or "a broken connection"
            except TimeoutError:
                unknown = unknown or "a timeout"
            if monotonic() > deadline:
                break
            await asyncio.sleep(_BACKOFF_SECONDS)
        raise (CallUnknown if is_command and unknown else CallFailed)(method)
