"""Log time, the clock that all replicas share: it never falls, whatever the wall clocks of the leaders show."""

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jepsen_like.sim.notation import membership
from raftlog.core.ids import Micros, NodeId
from raftlog.core.leadership.log_clock import SLEW, LogClock
from raftlog.core.quorum import Quorum
from raftlog.core.settings import Settings
from raftlog.core.state.wall_clocks import WallClocks
from raftlog.core.status import ClockOffset
from raftlog.core.versions import LEVEL, Versions
from raftlog.past.levels import RELEASE_0_2
from tests.golden.harness.cluster import WALL, ScriptedCluster

SECOND: Micros = 1_000_000
HOUR = 3600 * SECOND
YEAR = 365 * 24 * HOUR
N1, N2, N3 = NodeId(1), NodeId(2), NodeId(3)


@pytest.mark.medium
@given(st.lists(st.tuples(st.integers(0, 100), st.lists(st.integers(0, 50), max_size=5)), max_size=10))
def test_log_time_never_decreases_across_leaders(leaderships: list[tuple[Micros, list[Micros]]]) -> None:
    """Each with a wall clock of its own, and pauses between its entries."""
    now = last = 0
    for wall, pauses in leaderships:
        clock = LogClock(wall - now, now, last)
        assert clock.at(now) == max(wall, last)
        for pause in pauses:
            before, now = clock.at(now), now + pause
            last = clock.at(now)
            assert before + pause * (SLEW - 1) // SLEW - 1 <= last


def test_log_time_slows_down_until_the_clock_catches_up() -> None:
    """An hour takes ten."""
    clock = LogClock(0, 0, 3600 * SECOND)
    assert clock.at(9 * 3600 * SECOND) > 9 * 3600 * SECOND
    assert clock.at(10 * 3600 * SECOND) == 10 * 3600 * SECOND
    assert clock.at(11 * 3600 * SECOND) == 11 * 3600 * SECOND


def test_locks_expire_after_a_leader_with_a_fast_clock() -> None:
    cluster = ScriptedCluster(membership(["voters=n1..n3"]))
    set_clocks(cluster, YEAR, YEAR, YEAR)  # a single fast clock would be outvoted
    cluster.tick(N1)
    cluster.campaign(N1)
    cluster.stabilize()
    set_clocks(cluster, YEAR, 0, 0)
    with cluster.input(N1) as core:
        core.transfer(N2, cluster.now)
    cluster.stabilize()
    begun = cluster.core(N2).role.log_time
    assert begun is not None, "n2 does not lead"
    assert begun > WALL + YEAR // 2
    cluster.wait(60 * SECOND)
    ended = cluster.core(N2).role.log_time
    assert ended is not None
    assert ended - begun >= 50 * SECOND


def elect_n1(*wall_ahead: Micros, level: int = LEVEL) -> ScriptedCluster:
    """Return a cluster led by n1, with one voter for each clock offset."""
    cluster = ScriptedCluster(
        membership([f"voters=n1..n{len(wall_ahead)}"]),
        versions=Versions(level),
        settings=Settings(heartbeat=timedelta(milliseconds=300), thrifty=False),
    )
    set_clocks(cluster, *wall_ahead)
    cluster.tick(N1)
    cluster.campaign(N1)
    cluster.stabilize()
    return cluster


def set_clocks(cluster: ScriptedCluster, *wall_ahead: Micros) -> None:
    for server, ahead in zip(cluster.servers.values(), wall_ahead, strict=True):
        server.wall_ahead = ahead


def log_time_error(cluster: ScriptedCluster) -> Micros:
    """Return the leader's log time minus the true time."""
    [leader] = (cluster.core(node) for node in cluster.up if cluster.core(node).leads)
    log_time = leader.role.log_time_at(cluster.now)
    assert log_time is not None
    return log_time - cluster.now - WALL


def term(cluster: ScriptedCluster) -> int:
    return cluster.core(N1).state.term


@pytest.mark.parametrize("voters", [1, 2, 3])
def test_log_time_steps_forward_in_a_new_term_after_the_clocks_are_corrected(voters: int) -> None:
    cluster = elect_n1(*[-HOUR] * voters)
    set_clocks(cluster, *[0] * voters)
    cluster.wait(2 * SECOND)
    assert (log_time_error(cluster), term(cluster)) == (-HOUR, 1)
    cluster.wait(3 * SECOND)
    assert (log_time_error(cluster), term(cluster)) == (0, 2)


def test_log_time_slows_down_after_the_clocks_are_set_back_under_a_leader() -> None:
    cluster = elect_n1(2 * SECOND, 2 * SECOND, 2 * SECOND)
    set_clocks(cluster, 0, 0, 0)
    cluster.wait(10 * SECOND)
    assert SECOND <= log_time_error(cluster) < 1.1 * SECOND
    cluster.wait(15 * SECOND)
    assert (log_time_error(cluster), term(cluster)) == (0, 1)


@pytest.mark.parametrize("wrong", [(YEAR, 0, 0), (-YEAR, 0, 0), (0, YEAR, 0), (0, -YEAR, 0)])
def test_one_wrong_clock_of_three_does_not_move_log_time(wrong: tuple[Micros, ...]) -> None:
    cluster = elect_n1(0, 0, 0)
    set_clocks(cluster, *wrong)
    cluster.wait(8 * SECOND)
    assert (log_time_error(cluster), term(cluster)) == (0, 1)


def test_a_new_leader_whose_clock_is_ahead_starts_at_the_time_of_its_voters() -> None:
    assert log_time_error(elect_n1(YEAR, 0, 0)) == 0


def test_a_leader_elected_by_a_clock_that_is_behind_steps_only_once() -> None:
    cluster = elect_n1(0, -YEAR, 0)
    cluster.wait(12 * SECOND)
    assert (log_time_error(cluster), term(cluster)) == (0, 2)


@pytest.mark.parametrize("wrong", [YEAR, -YEAR])
def test_the_clock_of_a_failed_leader_breaks_the_tie_between_the_other_two(wrong: Micros) -> None:
    cluster = elect_n1(0, 0, wrong)
    cluster.wait(5 * SECOND)
    cluster.servers[N1].paused = True
    cluster.wait(5 * SECOND)
    [leader] = (cluster.core(node) for node in (N2, N3) if cluster.core(node).leads)
    assert leader.role.log_time == cluster.now + WALL


def test_clocks_that_are_ahead_for_a_moment_cause_no_step() -> None:
    cluster = elect_n1(0, 0, 0)
    set_clocks(cluster, YEAR, YEAR, YEAR)
    cluster.wait(2 * SECOND)
    set_clocks(cluster, 0, 0, 0)
    cluster.wait(6 * SECOND)
    assert (log_time_error(cluster), term(cluster)) == (0, 1)


def test_small_lags_are_stepped_rarely_and_large_lags_promptly() -> None:
    cluster = elect_n1(0)
    for ahead, wait, terms in (5, 10, 2), (10, 200, 2), (10, 110, 3), (3600, 10, 4):
        set_clocks(cluster, ahead * SECOND)
        cluster.wait(wait * SECOND)
        assert term(cluster) == terms


def test_log_time_does_not_step_while_durations_would_count_the_step() -> None:
    cluster = elect_n1(-HOUR, level=RELEASE_0_2 - 1)
    set_clocks(cluster, 0)
    cluster.wait(10 * SECOND)
    assert (log_time_error(cluster), term(cluster)) == (-HOUR, 1)


def test_a_slow_response_does_not_make_an_equal_clock_look_different() -> None:
    clocks = WallClocks(N1)
    clocks.record(N2, WALL + SECOND, own=WALL, asked=0, now=9 * SECOND)
    assert clocks.earliest(Quorum.of([N1, N2]), WALL) == WALL


def test_the_leader_reports_the_offset_of_each_clock() -> None:
    cluster = elect_n1(0, 0, HOUR)
    offsets = cluster.core(N1).status().clock_offsets
    assert offsets == (ClockOffset(N1, 0), ClockOffset(N2, 0), ClockOffset(N3, -HOUR))
