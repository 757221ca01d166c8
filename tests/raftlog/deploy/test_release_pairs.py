"""Between any two releases, each value arrives whole or is rejected without effect. A declared rename rejects none."""

import asyncio
from itertools import count
from random import Random

import msgspec
import pytest

from raftlog import AnswerGone, CallFailed, SubscriptionRefused, encode_call
from raftlog.core.ids import META_GROUP
from raftlog.core.versions import LEVEL
from raftlog.deploy.taking_over.takeover import StateLost
from raftlog.machine.applying.applier import Applier
from raftlog.machine.as_json.json_calls import read_arguments, result_form
from raftlog.machine.code.stored_names import stored_names
from raftlog.machine.saving.stream_format import SnapshotRefused
from tests.raftlog.deploy.release_pairs import CHANGES, TIMER_SECONDS, Release, release_pair
from tests.raftlog.deploy.support import deployer_of, restart, wait_until_in_force
from tests.raftlog.deploy.taking_over.support import take_over
from tests.support.cluster import client_of, followers_of, leader_of, machine_of, run_cluster
from tests.support.logs import Replica, snapshot
from tests.support.polling import until
from tests.support.seeds import few


class Crossings:
    """Sends values between the releases on one cluster, and knows what each key must hold."""

    def __init__(self, world, client, old: Release, new: Release, seed: int) -> None:
        self._world, self._client, self._random = world, client, Random(seed)
        self._old, self._new, self._in_force = old, new, old
        self._keys = count()
        self._stored = {}
        """The content that the state has by key, or will have when a timer has run."""
        self._emitted = {}
        """The content of each key's event. That of a timer is not known until the timer has run."""
        self._echoed = []
        self._handled = {}
        self._may_handle = asyncio.Event()
        self.rejections = []
        for release in old, new:
            release.module.on_event = lambda event, release=release: self._handle(release, event)

    @property
    def _state(self):
        return machine_of(leader_of(self._world))

    @property
    def _applier(self) -> Applier:
        return _applier_of(leader_of(self._world))

    async def cross(self, successor: Release) -> bool:
        """Deploy a release amid timers and unhandled events. Return whether it has taken over."""
        self._may_handle.clear()
        for release in self._old, self._new:
            await self._write(release)
        assert self._applier.timers.in_order() or self.rejections, "no timer crosses"
        try:
            take_over(self._applier, successor.machine)
        except (StateLost, SnapshotRefused) as error:
            self.rejections.append(error)
            successor = self._in_force
        if has_crossed := successor is not self._in_force:
            world = self._world
            await restart(world, successor.machine, *followers_of(world), leader_of(world))
            await wait_until_in_force(*world.hosts)
            self._in_force = successor
            self._stored = {key: successor.known_part(content) for key, content in self._stored.items()}
        self._may_handle.set()
        await until(lambda: self._handled.keys() == self._stored.keys(), TIMER_SECONDS + 60, interval=0.2)
        self._emitted = self._stored | self._emitted
        self._check_state()
        for release in self._old, self._new:
            await self._read(release)
        return has_crossed

    async def _write(self, release: Release) -> None:
        machine = release.machine
        for method in machine.store, machine.store_later:
            key, value = next(self._keys), release.generate(self._random)
            if await self._call(self._client, method, key, value) is not _REJECTED:
                # Only a field that a deployment has removed may be dropped from a call.
                content = release.content(value)
                self._stored[key] = self._new.known_part(content) if self._in_force is self._new else content
                if method is machine.store:
                    self._emitted[key] = self._stored[key]
        keyed = self._client.options(idempotency_key=f"key {next(self._keys)}")
        value = release.generate(self._random)
        if (result := await self._call(keyed, machine.echo, value)) is not _REJECTED:
            assert release.content(result) == self._in_force.known_part(release.content(value))
            self._echoed.append((keyed, release, value, release.content(result)))

    def _check_state(self) -> None:
        release = self._in_force
        for place in "table", "attribute":
            values = getattr(self._state, release.places[place])
            assert {key: release.content(value) for key, value in values.items()} == self._stored, place
        for key, (handler, content) in self._handled.items():
            assert content == handler.known_part(self._emitted[key]), "handler"

    async def _read(self, release: Release) -> None:
        machine, client = release.machine, self._client
        for key, content in self._stored.items():
            for name, value in (
                ("command", await self._call(client, machine.fetch, key)),
                ("query", await self._call(client, machine.get, key)),
                ("error", await self._error(release, key)),
                ("watch", await self._watch(release, key)),
            ):
                assert value is _REJECTED or release.content(value) == release.known_part(content), name
        for keyed, caller, value, content in self._echoed:
            if caller is release:
                calls, result = self._state.calls, await self._call(keyed, machine.echo, value)
                assert result is _REJECTED or release.content(result) == content, "repeated key"
                assert self._state.calls == calls
        try:
            async with client.subscribe(release.module.Stored) as events:
                for _ in self._emitted:
                    event = await anext(events)
                    content = release.content(getattr(event, release.places["event"]))
                    assert content == release.known_part(self._emitted[event.key]), "subscriber"
        except (SubscriptionRefused, msgspec.ValidationError) as error:
            self.rejections.append(error)

    async def _call(self, client, method, *arguments):
        calls = self._state.calls
        try:
            return await client.call(method, *arguments)
        except (CallFailed, AnswerGone, msgspec.ValidationError) as error:
            self.rejections.append(error)
        assert self._state.calls == calls, self.rejections[-1]
        return _REJECTED

    async def _error(self, release: Release, key: int):
        try:
            assert await self._call(self._client, release.machine.refuse, key) is _REJECTED
        except release.module.Refused as error:
            return getattr(error, release.places["error"])
        return _REJECTED

    async def _watch(self, release: Release, key: int):
        try:
            async with self._client.watch(release.machine.get, key) as watch:
                return await anext(watch)
        except (CallFailed, msgspec.ValidationError) as error:
            self.rejections.append(error)
            return _REJECTED

    async def _handle(self, release: Release, event) -> None:
        await self._may_handle.wait()
        self._handled[event.key] = release, release.content(getattr(event, release.places["event"]))


_REJECTED = object()


def _applier_of(host) -> Applier:
    return host.node.replica(META_GROUP).applier


def deploy_and_go_back(old: Release, new: Release, seed: int, *, must_cross: bool = False) -> list[Exception]:
    """Check all crossings, and return the rejections."""

    async def scenario(world) -> list[Exception]:
        await until(lambda: all(deployer_of(host).deployment for host in world.hosts), 30)
        await until(lambda: all(_applier_of(host).versions.level == LEVEL for host in world.hosts), 30)
        async with client_of(world, "caller", deadline=3) as client:
            crossings = Crossings(world, client, old, new, seed)
            if await crossings.cross(new):
                await crossings.cross(old)
            else:
                assert not must_cross, crossings.rejections[-1]
            return crossings.rejections

    return run_cluster(scenario, seed=seed, machine=old.machine)


@pytest.mark.parametrize("seed", few(range(100), 0, sample=1))
def test_a_declared_rename_rejects_nothing(tmp_path, seed: int) -> None:
    assert deploy_and_go_back(*release_pair(tmp_path, seed, ("declared",)), seed) == []


@pytest.mark.parametrize("seed", few(range(100), 0, sample=1))
def test_a_declared_conversion_rejects_only_what_would_have_to_be_converted_back(tmp_path, seed: int) -> None:
    rejections = deploy_and_go_back(*release_pair(tmp_path, seed, ("converted",)), seed, must_cross=True)
    reasons = "nothing converts back", "cannot represent the new type", "ConvertedFrom", "could not restore"
    assert [each for each in rejections if not any(reason in str(each) for reason in reasons)] == []


@pytest.mark.parametrize("seed", few(range(300), 0, sample=2))
def test_each_value_arrives_whole_or_is_rejected_without_effect(tmp_path, seed: int) -> None:
    deploy_and_go_back(*release_pair(tmp_path, seed, CHANGES), seed)


@pytest.mark.parametrize("seed", few(range(300), 3, sample=8))
def test_a_declared_rename_changes_no_byte_and_keeps_the_old_json(tmp_path, seed: int) -> None:
    old, new = releases = release_pair(tmp_path, seed, ("declared",))
    values = [release.generate(Random(seed)) for release in releases]
    observed = []
    for release, value in zip(releases, values, strict=True):
        machine, replica = release.machine, Replica(release.machine)
        calls = [(machine.store, 1, value), (machine.store_later, 2, value), (machine.echo, value)]
        calls += [(machine.fetch, 1), (machine.refuse, 1)]
        observed.append(
            {
                "signatures": [method.call.declaration for method, *_ in calls],
                "calls": [method.call.normalized(encode_call(method, *rest)) for method, *rest in calls],
                "outcomes": [(replica.call(*call), [*replica.applier.emitted]) for call in calls],
                "snapshot": snapshot(replica.state),
                "names": stored_names(machine),
            }
        )
    assert observed[1] == observed[0]
    # An old JSON client sends the former names, and sends back what it has received.
    sent = result_form(old.machine.echo).write(values[0])
    received = result_form(new.machine.echo).write(values[1])
    assert _is_part_of(sent, received)
    for data in sent, received:
        content = msgspec.json.encode({old.places["parameter"]: data})
        assert read_arguments(new.machine.echo, content) == (values[1],)


def _is_part_of(part, whole) -> bool:
    if isinstance(part, dict):
        return all(key in whole and _is_part_of(item, whole[key]) for key, item in part.items())
    return all(map(_is_part_of, part, whole, strict=True)) if isinstance(part, list) else part == whole
