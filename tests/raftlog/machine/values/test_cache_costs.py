"""A cache gets a warning if calls keep spending time on rebuilding it."""

from dataclasses import dataclass
from functools import cache, cached_property

import pytest

from raftlog import Machine, Table, command, encode_call
from raftlog.machine.applying.applier import Applier
from raftlog.machine.values.cache_costs import CacheCosts
from raftlog.node.reporting.conditions import Notice
from tests.support.cluster import leader_of, run_cluster, wait_for_leader, wait_for_log_line
from tests.support.logs import Log, sessionless

NOW = [0]


def spend(micros):
    NOW[0] += micros
    return 1


@dataclass
class Team:
    size: int = 0

    @cached_property
    def ranks(self):
        return spend(200)


class SlowKey:
    def __hash__(self):
        return spend(100)


class Users(Machine):
    teams: Table[int, Team]

    @cached_property
    def by_email(self):
        return spend(3000)

    @cached_property
    def cheap(self):
        return spend(100)

    @cache  # noqa: B019 - users write this
    def depth(self, levels):
        return levels and spend(500) + self.depth(levels - 1)

    @cache  # noqa: B019
    def mostly_hit(self, key):
        return 1

    @command
    def work(self) -> int:
        for key in [SlowKey()] * 20:
            self.mostly_hit(key)
        return sum(
            self.teams.setdefault(n, Team()).ranks + self.by_email + self.cheap + self.depth(n)
            for n in range(10)
        )


def test_each_costly_cache_is_named_once_with_its_time_per_call():
    applier, log, logged = Applier(Users, clock=lambda: NOW[0]), Log(), []
    applier.cache_costs.on_warning = logged.append
    for _ in range(2):
        for _ in range(40):
            applier.apply(log.entry(sessionless(encode_call(Users.work))))
        assert sorted(logged) == applier.cache_costs.warnings()
        assert [text.split()[2:5:2] for text in sorted(logged)] == [
            ["Team.ranks", "2.0"], ["Users.by_email", "3.0"], ["Users.depth", "4.5"],
        ]  # fmt: skip
        spend(3_600_000_000)
        logged.clear()
        assert not applier.cache_costs.warnings()


@pytest.mark.parametrize(
    "times, is_costly",
    [
        ([10**6] * 4, False),
        ([1] * 100 + [10**6] * 5, True),
        (([10**6] + [1] * 50) * 20, False),
        ([500] * 200, True),
    ],
)
def test_stalls_of_the_host_cause_no_warning(times, is_costly):
    costs = CacheCosts(lambda: 0)
    for took in times:
        costs.record("Users.by_email", took)
    assert bool(costs.warnings()) == is_costly


def test_a_node_logs_the_warning_and_shows_a_notice():
    async def main(world):
        await wait_for_leader(world)
        host = leader_of(world)
        for _ in range(5):
            host.node.replica(0).apply_queue.applier.cache_costs.record("Users.by_email", 40_000)
        [condition] = host.node.report.conditions()
        assert condition.name is Notice.COSTLY_CACHE
        await wait_for_log_line(world, "Users.by_email takes 40.0 ms")

    run_cluster(main, nodes=1)
