"""Locks beside a simple model of them, with sessions, and on a simulated cluster."""

import contextlib
from datetime import timedelta
from functools import partial
from random import Random
from typing import Any

import pytest

from jepsen_like import SimulatedClient, simulate
from jepsen_like.check import check_fenced_lock
from raftlog import CallUnknown, Context
from raftlog.core.ids import META_GROUP
from raftlog.machine.errors import sent_values
from statemachines import lock
from statemachines.lock import (
    Crowded,
    Held,
    Lease,
    Locks,
    NeverGiven,
    NoSession,
    NotHeld,
    Resource,
    StaleToken,
)
from tests.statemachines.models import Refused, compare_with_model

NAMES, HOLDERS = ("a", "b"), ("ann", "bob", "eve")


class Model:
    """Leases, queues and resources of two locks, without sessions."""

    def __init__(self) -> None:
        self.leases: dict[str, Lease] = {}
        self.queues: dict[str, list[tuple[str, int]]] = {name: [] for name in NAMES}
        self.resources: dict[str, Resource] = {}
        self.tokens = 0
        self.answered: set[int] = set()
        """The tokens that clients got as answers."""

    def expire(self, time: int, name: str) -> None:
        if name in self.leases and time >= self.leases[name].ends:
            del self.leases[name]
            self.grant_next(time, name)

    def grant_next(self, time: int, name: str) -> None:
        if self.queues[name]:
            holder, ttl = self.queues[name].pop(0)
            self.grant(time, name, holder, ttl)

    def grant(self, time: int, name: str, holder: str, ttl: int) -> Lease:
        self.tokens += 1
        self.leases[name] = Lease(holder, self.tokens, time + ttl * 1000)
        return self.leases[name]

    def acquire(self, time: int, name: str, holder: str, ttl: int, wait: bool) -> Lease | None:
        lease = self.try_acquire(time, name, holder, ttl, wait)
        self.answered.add(0 if lease is None else lease.token)
        return lease

    def try_acquire(self, time: int, name: str, holder: str, ttl: int, wait: bool) -> Lease | None:
        lease = self.leases.get(name)
        is_expired = lease is not None and time >= lease.ends
        if lease is not None and is_expired and not wait:
            # A refusal changes nothing, so an ended lease is put aside only if the caller gets something.
            if self.queues[name] and self.queues[name][0][0] != holder:
                first, first_ttl = self.queues[name][0]
                raise Refused("Held", first, time + first_ttl * 1000)
        self.expire(time, name)
        lease = self.leases.get(name)
        if lease is None:
            return self.grant(time, name, holder, ttl)
        if lease.holder == holder:
            self.leases[name] = Lease(holder, lease.token, time + ttl * 1000)
            return self.leases[name]
        if not wait:
            raise Refused("Held", lease.holder, lease.ends)
        if holder not in [each for each, _ in self.queues[name]]:
            self.queues[name].append((holder, ttl))
        return None

    def lease_with(self, time: int, name: str, token: int) -> Lease:
        lease = self.leases.get(name)
        if lease is not None and time < lease.ends and lease.token == token:
            return lease
        if lease is not None and time >= lease.ends and self.queues[name] and token == self.tokens + 1:
            self.expire(time, name)  # the token that the next in line is given by this very command
            return self.leases[name]
        raise Refused("NotHeld", token)

    def renew(self, time: int, name: str, token: int, ttl: int) -> Lease:
        lease = self.lease_with(time, name, token)
        self.answered.add(token)
        self.leases[name] = Lease(lease.holder, token, time + ttl * 1000)
        return self.leases[name]

    def release(self, time: int, name: str, token: int) -> None:
        self.lease_with(time, name, token)
        del self.leases[name]
        self.grant_next(time, name)

    def leave(self, time: int, name: str, holder: str) -> bool:
        self.expire(time, name)
        lease = self.leases.get(name)
        if lease is not None and lease.holder == holder and lease.token not in self.answered:
            del self.leases[name]
            self.grant_next(time, name)
            return True
        before = len(self.queues[name])
        self.queues[name] = [each for each in self.queues[name] if each[0] != holder]
        return len(self.queues[name]) < before

    def use(self, time: int, name: str, token: int, value: bytes) -> None:
        if token > self.tokens:
            raise Refused("NeverGiven", token)
        if name in self.resources and token < self.resources[name].token:
            raise Refused("StaleToken", self.resources[name].token)
        self.resources[name] = Resource(token, value)

    def resource(self, time: int, name: str) -> Resource | None:
        return self.resources.get(name)

    def look(self, time: int, name: str) -> lock.Lock:
        waiting = tuple(lock.Waiting(*each) for each in self.queues[name])
        return lock.Lock(self.leases.get(name), waiting)

    def held_locks(self, time: int, prefix: str) -> list[tuple[str, Lease, int]]:
        names = [name for name in sorted(self.leases) if name.startswith(prefix)]
        return [(name, self.leases[name], len(self.queues[name])) for name in names]


def draw_call(model: Model, random: Random) -> tuple[str, tuple[Any, ...]]:
    name, holder, ttl = random.choice(NAMES), random.choice(HOLDERS), random.randint(1, 5)
    token = max(1, model.tokens + random.choice((-2, -1, 0, 0, 0, 1)))
    return random.choice(
        (
            ("acquire", (name, holder, ttl, random.random() < 0.6)),
            ("acquire", (name, holder, ttl, random.random() < 0.6)),
            ("renew", (name, token, ttl)),
            ("release", (name, token)),
            ("leave", (name, holder)),
            ("use", (name, token, holder.encode())),
            ("look", (name,)),
            ("held_locks", (name[: ttl % 2],)),
            ("resource", (name,)),
        )
    )


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(6))
def test_locks_match_a_simple_model(seed: int) -> None:
    model = Model()
    compare_with_model(Locks, model, lambda random: draw_call(model, random), seed, tick=1000)


def at(milliseconds: float, session: int = 0) -> Context:
    return Context(group=META_GROUP, log_time=round(milliseconds * 1000), session=session)


def test_expired_leases_and_stale_tokens_are_refused() -> None:
    locks = Locks()
    locks.acquire(at(0), "l", "ann", "10ms")
    locks.use("l", 1, b"ann")
    with pytest.raises(NotHeld):
        locks.renew(at(10), "l", 1, "10ms")
    assert locks.acquire(at(10), "l", "bob", "10ms") == Lease("bob", 2, 20_000)
    locks.use("l", 1, b"nobody was there yet")
    locks.use("l", 2, b"bob")
    with pytest.raises(StaleToken) as raised:
        locks.use("l", 1, b"ann woke up")
    assert raised.value.newest == 2
    with pytest.raises(NeverGiven):
        locks.use("l", 3, b"guessed")
    assert locks.resource("l") == Resource(2, b"bob")


def test_the_queue_of_a_lock_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lock, "MAX_WAITING", 2)
    locks = Locks()
    for holder in ("a", "b", "c"):
        locks.acquire(at(0), "l", holder, "10ms", wait=True)
    with pytest.raises(Crowded):
        locks.acquire(at(1), "l", "d", "10ms", wait=True)
    assert locks.leave(at(1), "l", "b")
    assert not locks.leave(at(1), "l", "b")
    assert locks.acquire(at(1), "l", "d", "10ms", wait=True) is None


def test_a_bound_lock_is_released_when_its_session_ends() -> None:
    locks = Locks()
    first = locks.acquire(at(0, 7), "l", "ann", timedelta(milliseconds=lock.MAX_TTL), bound=True)
    assert (first.token, first.session) == (1, 7)
    locks.acquire(
        at(1, 7), "m", "ann", timedelta(milliseconds=lock.MAX_TTL)
    )  # of the same session, and not bound to it
    for holder, session in (("bob", 8), ("eve", 9), ("dan", 8)):
        assert locks.acquire(at(2, session), "l", holder, "10ms", wait=True, bound=True) is None
    locks.session_ended(8, at(3))
    assert [each.holder for each in locks.look("l").waiting] == ["eve"]
    locks.session_ended(7, at(4))
    assert locks.look("l") == lock.Lock(Lease("eve", 3, 14_000, 9))
    held = locks.look("m").lease
    assert held.holder == "ann"
    locks.release(at(5), "l", 3)
    assert locks.sessions == {}


def test_acquiring_again_binds_a_lock_to_the_new_session() -> None:
    """A client whose session ended asks again under a new one, and the old one's end is nothing to it any more."""
    locks = Locks()
    locks.acquire(at(0, 7), "l", "ann", "10s", bound=True)
    locks.acquire(at(1, 8), "l", "ann", "10s", bound=True)
    locks.session_ended(7, at(2))
    assert locks.renew(at(3, 8), "l", 1, "10s").session == 8
    locks.session_ended(8, at(4))
    assert (locks.locks, locks.sessions) == ({}, {})


def test_a_bound_lock_needs_a_session() -> None:
    locks = Locks()
    with pytest.raises(NoSession):
        locks.acquire(at(0), "l", "ann", "10ms", bound=True)
    assert locks.locks == {}


@pytest.mark.parametrize("seed", range(4))
def test_the_session_index_matches_the_locks(seed: int) -> None:
    random, locks = Random(seed), Locks()
    for time in range(400):
        name, session = random.choice(NAMES), random.randrange(1, 5)
        match random.randrange(5):
            case 0 | 1:
                with contextlib.suppress(Held):
                    holder = random.choice(HOLDERS)
                    locks.acquire(
                        at(time, session), name, holder, "20ms", wait=True, bound=random.random() < 0.7
                    )
            case 2:
                with contextlib.suppress(NotHeld):
                    locks.release(at(time), name, max(1, locks.issued))
            case 3:
                locks.leave(at(time), name, random.choice(HOLDERS))
            case _:
                locks.session_ended(session, at(time))
                assert session not in locks.sessions
        named: dict[int, list[str]] = {}
        for each, held in locks.locks.items():
            for who in (held.lease, *held.waiting):
                if who is not None and who.session and each not in named.setdefault(who.session, []):
                    named[who.session].append(each)
        assert {key: sorted(names) for key, names in locks.sessions.items()} == {
            key: sorted(names) for key, names in named.items() if names
        }


class AtOnce(Locks):
    """Releases all locks of a session as soon as it has ended."""

    def session_ended(self, session: int, context: Context) -> bool:
        lost = super().session_ended(session, context)
        while self._ended_sessions:
            self._release_locks(context)
        return lost


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(8))
def test_locks_of_an_ended_session_are_free_before_they_are_removed(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lock, "_MAX_RELEASED", 1)
    random, locks, plain = Random(seed), Locks(), AtOnce()
    names, sessions, pending = "abcdefgh", [1, 2, 3, 4, 5], 0
    for time in range(600):
        name, session, holder = random.choice(names), random.choice(sessions), random.choice(HOLDERS)
        context, ttl, bound = (
            at(time, session),
            random.choice(("3ms", "40ms", "400ms")),
            random.random() < 0.8,
        )
        calls = {
            "acquire": (name, f"{holder}{session}", ttl, random.random() < 0.8, bound),
            "release": (name, max(1, locks.issued - random.randrange(6))),
            "leave": (name, f"{holder}{session}"),
        }
        method = random.choice((*calls, "acquire", "acquire", "acquire"))
        answers = []
        for each in (locks, plain):
            try:
                answers.append(getattr(each, method)(context, *calls[method]))
            except (Held, NotHeld) as error:
                answers.append((type(error), sent_values(error)))
        assert answers[0] == answers[1], f"{method} {calls[method]} at {time}"
        if random.random() < 0.08:
            assert locks.session_ended(session, context) == plain.session_ended(session, context)
            sessions[sessions.index(session)] = max(sessions) + 1
        if random.random() < 0.02:
            before, locks = locks, Locks()
            locks.restore(before.write(before.capture()), 1)
        pending += bool(locks._ended_sessions)
        assert [locks.look(each) for each in names] == [plain.look(each) for each in names]
    assert pending > 50, "nothing was ever left for later"
    for each in (locks, plain):
        while each._ended_sessions:
            each._release_locks(at(600))
    assert locks.sessions.keys() == plain.sessions.keys()
    assert all(locks.sessions[each].keys() == plain.sessions[each].keys() for each in locks.sessions)


def test_expired_leases_of_unused_locks_are_removed() -> None:
    locks = Locks()
    for number in range(5_000):
        locks.acquire(at(number), f"used once {number}", "ann", "10ms")
        locks.acquire(at(number), f"used once {number}", "bob", "10ms", wait=True)
    locks.acquire(at(5_000), "kept", "ann", "100s")
    for number in range(5_000):
        locks.acquire(at(5_001 + number), f"more {number}", "ann", "10ms")
    assert len(locks.locks) < 1_100
    assert locks._queued.keys() <= locks.locks.keys()
    assert locks.look("kept").lease is not None


def test_before_level_4_locks_keep_the_state_of_earlier_releases() -> None:
    locks = Locks()

    def then(milliseconds: int, session: int) -> Context:
        return Context(log_time=milliseconds * 1000, session=session, level=3)

    for number in range(40):
        locks.acquire(then(0, 7), f"l{number}", "ann", 10_000, bound=True)
        locks.acquire(then(0, 8), f"l{number}", "bob", 10_000, wait=True, bound=True)
    locks.session_ended(7, then(1, 7))
    assert locks.sessions == {8: [f"l{number}" for number in range(40)]}
    assert [lock.lease.token for lock in locks.locks.values() if lock.lease] == [*range(41, 81)]
    assert (locks._ended_sessions, locks._queued, locks._unchecked, locks._bindings) == ({}, {}, [], 0)


async def use_lock(client: SimulatedClient, random: Random, ttl: int, wait: bool) -> None:
    """Take the lock, use what it guards, give the lock back; ask again where nobody knows whether it happened."""
    with client.operation("acquire") as operation:
        lease = await client.call(Locks.acquire, "l", client.name, timedelta(milliseconds=ttl), wait)
        for _ in range(50):
            if lease is not None:
                break
            await client.sleep(0.1)
            lease = await client.call(Locks.acquire, "l", client.name, timedelta(milliseconds=ttl), wait)
        operation.answer(None if lease is None else lease.token)
    if lease is None:
        return
    for _ in range(random.randrange(3)):
        await client.sleep(random.random() * 0.3)
        with client.operation("use", lease.token):
            await client.call(Locks.use, "l", lease.token, client.name.encode())
    with client.operation("release", lease.token):
        while True:
            with contextlib.suppress(CallUnknown):
                await client.call(Locks.release, "l", lease.token)
                return


@pytest.mark.medium
@pytest.mark.parametrize(
    "ttl, options",
    [pytest.param(150, {}, marks=pytest.mark.slow), (3_600_000, {"faults": ("crash", "partition")})],
)
def test_fencing_tokens_protect_expiring_leases_on_a_simulated_cluster(
    ttl: int, options: dict[str, Any]
) -> None:
    """Where no lease expires, no two clients hold the lock at the same time either."""

    async def workload(client: SimulatedClient, random: Random) -> None:
        await use_lock(client, random, ttl=ttl, wait=ttl > 1000 or random.random() < 0.5)

    check = partial(check_fenced_lock, leases=ttl < 1000)
    simulate(Locks, workload, seeds=[1, 2], span="6s", record=[], check=check, **options)


def test_events_tell_a_waiter_of_its_turn_and_watchers_of_a_holder_that_knows() -> None:
    locks, context = Locks(), Context()

    def changes() -> tuple[list[Any], str | None, int]:
        emitted, context.emitted = context.emitted, []
        holding = locks.holding("a")
        return emitted, holding.lease and holding.lease.holder, holding.waiting

    changed = lock.HolderChanged("a")
    token = locks.acquire(context, "a", "ann", "1s").token
    assert changes() == ([changed], "ann", 0)
    locks.renew(context, "a", token, "1s")
    locks.acquire(context, "a", "bob", "1s", wait=True)
    locks.acquire(context, "a", "eve", "1s", wait=True)
    assert changes() == ([], "ann", 2)
    locks.release(context, "a", token)
    assert changes() == ([changed, lock.Offered("a", "bob")], None, 2)
    locks.leave(context, "a", "bob")
    assert changes() == ([lock.Offered("a", "eve")], None, 1)
    token = locks.acquire(context, "a", "eve", "1s").token
    assert changes() == ([changed], "eve", 0)
    locks.release(context, "a", token)
    assert changes() == ([changed], None, 0)
