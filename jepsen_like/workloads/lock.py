"""The `lock` workload: locks with leases, whose fencing tokens must increase and be rejected once stale."""

from collections.abc import Iterable, Sequence
from random import Random
from typing import Any

from jepsen_like.check import History, Value, check_fenced_lock
from jepsen_like.workloads.workload import CheckerVerdict, MachineWorkload, Request, verdict_of
from raftlog import Client
from statemachines.lock import Held, Locks, NotHeld, StaleToken

TTL = "1s"
"""The lease duration, short enough that the leases of paused clients expire."""


class FencedLocks(MachineWorkload):
    """A workload in which each client acquires a lock, uses the token a few times, and usually releases the lock."""

    machine = "statemachines.lock:Locks"

    def __init__(self, *, locks: int = 2) -> None:
        self._names = [f"k{number}" for number in range(locks)]
        self._held: dict[int, tuple[str, int]] = {}
        """The lock and the token that each client holds, by the client's number."""
        self._acquired = 0

    def next(self, random: Random, number: int) -> Request:
        if number not in self._held:
            return self._acquisition(random.choice(self._names))
        name, token = self._held[number]
        chance = random.random()
        if chance < 0.7:
            return Request("use", token, name)
        del self._held[number]
        return Request("release", token, name) if chance < 0.9 else self._acquisition(name)

    def _acquisition(self, name: str) -> Request:
        """Build an `acquire` with a fresh owner, because an owner that acquires a lock again gets its old token."""
        self._acquired += 1
        return Request("acquire", f"{self._acquired}", name)

    def call(self, request: Request) -> tuple[Any, ...]:
        match request.f:
            case "acquire":
                return Locks.acquire, request.key, request.value, TTL
            case "use":
                return Locks.use, request.key, request.value, b""
            case _:
                return Locks.release, request.key, request.value

    async def perform(self, client: Client, request: Request, number: int) -> Value:
        """Run a lock operation. Return None if another client holds the lock, and False if the token is rejected."""
        try:
            answer = await super().perform(client, request, number)
        except Held:
            return None
        except NotHeld:
            return False
        except StaleToken:
            self._held.pop(number, None)
            return False
        if request.f != "acquire":
            return True
        assert answer is not None, "an acquire that does not wait is granted the lock or refused"
        self._held[number] = (request.key, answer.token)
        return answer.token

    def last(self) -> Iterable[Request]:
        return [self._acquisition(name) for name in self._names]

    def judge(self, history: History) -> Sequence[CheckerVerdict]:
        accepted = (event for event in history if event.f != "use" or event.value is not False)
        return [verdict_of("fenced-lock", check_fenced_lock(accepted, leases=True))]
