"""Each fault of the simulator's node tier has its effect on whole nodes as long as it lasts."""

from itertools import pairwise

import pytest

from jepsen_like.faults import (
    LEADER,
    AnyFault,
    Campaign,
    Crash,
    Damage,
    DiskFails,
    DiskFull,
    DiskSlow,
    DiskStall,
    Drift,
    Failpoint,
    Hang,
    Kill,
    OneWay,
    Partition,
    Pause,
    Ring,
    SlowLink,
    Squall,
    Stop,
    WallJump,
    Wipe,
    links,
)
from raftlog.testing.network import NetworkConditions
from tests.jepsen_like.sim.node.plan_builders import EARLY, SECOND, START, plan, run_recorded, short_plan

pytestmark = pytest.mark.slow

SPAN = 2 * SECOND
END = EARLY + SPAN
NAMES = ("n1", "n2", "n3")


def node_in_text(seen_text: str) -> str:
    """The node that `leader` was when the fault struck: its text is the kind and the name."""
    return seen_text.split()[1].strip(":")


@pytest.mark.parametrize(
    "fault,cut",
    [
        (
            Partition(at=EARLY, sides=(("n1",), ("n2", "n3")), span=SPAN),
            [*links.between([("n1",), ("n2", "n3")])],
        ),
        (
            Partition(at=EARLY, sides=(("n1", "c1"), ("n2", "n3")), span=SPAN),
            [*links.between([("n1", "c1"), ("n2", "n3")])],
        ),
        (OneWay(at=EARLY, origins=("n1",), targets=("n2", "n3"), span=SPAN), [("n1", "n2"), ("n1", "n3")]),
    ],
    ids=["partition", "client on a side", "one-way"],
)
def test_frames_are_lost_on_cut_links_only(fault: AnyFault, cut: list[links.Link]) -> None:
    seen = run_recorded(short_plan(fault))
    for origin, target in cut:
        assert not seen.between(EARLY, END, "arrive", lane=target, peer=origin), f"{origin} reaches {target}"
    after = [seen.between(END, END + SECOND, "arrive", lane=target, peer=origin) for origin, target in cut]
    assert any(after), "it never healed"
    assert seen.run.coverage["effect/lost-at-a-cut"] > 0


def test_a_link_stays_cut_until_its_last_fault_ends() -> None:
    short = Partition(at=EARLY, sides=((LEADER,), NAMES), span=SECOND)
    long = OneWay(at=EARLY + 1_000, origins=(LEADER,), targets=NAMES, span=SPAN)
    seen = run_recorded(short_plan(short, long))
    name = seen.first("fault", "one-way").text.split()[1].partition("-")[0]
    others = [other for other in NAMES if other != name]
    for other in others:
        assert not seen.between(EARLY + 1_000, END + 1_000, "arrive", lane=other, peer=name)
    back = [each for each in seen.between(EARLY, END, "arrive", lane=name) if each.peer in others]
    assert back, "the other way is open again, and nothing came"
    assert min(each.at for each in back) > EARLY + SECOND


def test_a_ring_of_three_keeps_its_ends_apart_and_both_talk_to_the_middle() -> None:
    seen = run_recorded(short_plan(Ring(at=EARLY, nodes=(LEADER, *NAMES), span=SPAN)))
    ends = seen.first("fault", "ring").text.split()[1].split("-/->")
    (middle,) = {*NAMES} - {*ends}
    one, other = ends
    assert not seen.between(EARLY, END, "arrive", lane=one, peer=other)
    assert not seen.between(EARLY, END, "arrive", lane=other, peer=one)
    for end in ends:
        assert seen.between(EARLY, END, "arrive", lane=middle, peer=end)
        assert seen.between(EARLY, END, "arrive", lane=end, peer=middle)


def test_a_paused_node_does_nothing_and_the_others_elect_a_leader() -> None:
    seen = run_recorded(short_plan(Pause(at=EARLY, nodes=(LEADER,), span=SPAN)))
    name = node_in_text(seen.first("fault", "pause").text)
    for kind in ("send", "arrive", "disk", "role"):
        assert not seen.between(EARLY, END, kind, lane=name), f"{name} stands still, and there is {kind}"
    assert [each for each in seen.between(EARLY, END, "role") if "leader in term" in each.text], (
        "nobody took over"
    )
    assert seen.between(END, END + SECOND, "arrive", lane=name), (
        "what was sent to it meanwhile is read afterwards"
    )
    assert seen.run.coverage["effect/stood-still"] == 1


def test_a_hung_node_reads_nothing_while_its_own_timers_and_disk_go_on() -> None:
    seen = run_recorded(short_plan(Hang(at=EARLY, nodes=("n2",), span=SPAN)))
    assert not seen.between(EARLY, END, "arrive", lane="n2")
    assert seen.between(EARLY, END, "send", lane="n2"), "its own timers have stopped"
    assert seen.run.coverage["effect/waited"] == 1


def test_a_slow_link_is_slow_one_way() -> None:
    delay = 50_000
    slow = [SlowLink(at=EARLY, origin=LEADER, target=name, delay=delay, span=SPAN) for name in NAMES]
    seen = run_recorded(short_plan(*slow))
    assert (seen.run.faults, seen.run.skipped) == ({"slow-link": 2}, {"slow-link": 1}), "not to itself"
    name = node_in_text(seen.first("fault", "slow-link").text)
    sent = {each.flight: each.at for each in seen.events if each.kind == "send"}
    arrived = [
        each for each in seen.between(EARLY + 2 * delay, END, "arrive") if {each.lane, each.peer} < {*NAMES}
    ]
    there = [each.at - sent[each.flight] for each in arrived if each.peer == name]
    back = [each.at - sent[each.flight] for each in arrived if each.lane == name]
    assert len(there) > 20 < len(back)
    assert min(there) >= delay > max(back)


@pytest.mark.parametrize("short_at", [EARLY - 1_000, EARLY + 1_000], ids=["older", "newer"])
def test_a_link_stays_slow_until_its_last_fault_ends(short_at: int) -> None:
    delay = 20_000
    long = [SlowLink(at=EARLY, origin=LEADER, target=name, delay=delay, span=SPAN) for name in NAMES]
    short = [SlowLink(at=short_at, origin=LEADER, target=name, delay=5_000, span=SECOND) for name in NAMES]
    seen = run_recorded(short_plan(*sorted(long + short, key=lambda fault: fault.at)))
    leader = node_in_text(seen.first("fault", "slow-link").text)
    sent = {each.flight: each.at for each in seen.events if each.kind == "send"}

    def delays(start: int, end: int) -> list[int]:
        arrived = seen.between(start + 2 * delay, end, "arrive", peer=leader)
        return [each.at - sent[each.flight] for each in arrived if each.lane in NAMES]

    assert min(delays(EARLY + SECOND, END)) >= delay
    assert max(delays(END, END + SECOND)) < 5_000


def test_a_squall_makes_the_network_unreliable_for_its_span() -> None:
    storm = NetworkConditions(delay=(1_000, 5_000), loss=0.3, duplicate=0.3)
    seen = run_recorded(short_plan(Squall(at=EARLY, weather=storm, span=SPAN)))
    assert len(seen.between(EARLY, END, "lost")) > 20
    assert not seen.between(0, EARLY, "lost")
    assert not seen.between(END + 100_000, END + SECOND, "lost")
    assert seen.run.coverage["effect/doubled"] > 20


@pytest.mark.parametrize("kind", [Crash, Kill, Stop])
def test_processes_end_and_start_again(kind: type[Crash] | type[Kill] | type[Stop]) -> None:
    fault = kind(at=EARLY, nodes=("n2",), down=SECOND)  # the end of the plan would cut a longer time short
    seen = run_recorded(short_plan(fault))
    assert seen.run.restarts == 1
    ended = seen.first("crash", "has ended").at if kind is Stop else EARLY
    (back,) = seen.between(EARLY, END + 2 * SECOND, "start", lane="n2")
    assert back.at == ended + SECOND
    assert not seen.between(ended, back.at, "send", lane="n2")


def test_a_power_failure_of_all_nodes_loses_nothing_acknowledged() -> None:
    crashes = (Crash(at=step * SECOND, nodes=NAMES, down=200_000) for step in range(4, 24, 4))
    seen = run_recorded(plan(*crashes, span=24 * SECOND, sync=(20_000,)))
    assert seen.run.restarts == 15
    assert seen.run.coverage["effect/lost-writes"] > 0, "a power failure that loses nothing shows nothing"


def test_a_wiped_node_stays_a_non_member() -> None:
    seen = run_recorded(
        short_plan(Wipe(at=EARLY, node="n3", down=SECOND), Wipe(at=EARLY + 1, node="n1", down=SECOND))
    )
    assert (seen.run.faults, seen.run.skipped) == ({"wipe": 1}, {"wipe": 1}), "the atlas allows one of three"
    assert seen.run.coverage["effect/stranger"] == 1
    assert not seen.between(EARLY, seen.run.span, "send", lane="n3")


@pytest.mark.parametrize("how", ["flip", "zero", "misdirect"])
def test_a_node_with_a_damaged_log_restarts_impaired_and_is_healed(how: str) -> None:
    seen = run_recorded(plan(Damage(at=START, node="n1", how=how, place=0.4, down=SECOND)))
    counts = seen.run.coverage
    assert (counts["effect/damage-impairs"], counts["event/impaired-healed"]) == (1, 1)
    healed = seen.first("heal", "has again all it ever promised")
    started = next(each for each in seen.events if each.kind == "start" and each.at > START)
    votes = seen.between(START, healed.at, "send", lane="n1")
    assert started.at < healed.at
    assert not [each for each in votes if each.text.startswith(("vote", "pre-vote"))], (
        "an impaired node votes"
    )
    assert not seen.simulation.world.disk_budget.destroyed


def test_a_leader_with_a_stalled_disk_steps_down() -> None:
    seen = run_recorded(short_plan(DiskStall(at=EARLY, node=LEADER, span=SPAN)))
    name = node_in_text(seen.first("fault", "disk-stall").text)
    assert not [each for each in seen.between(EARLY, END, "disk", lane=name) if "has synced 0" in each.text]
    assert seen.run.leader_changes >= 1
    assert seen.run.coverage["effect/stalled-sync"] == 1


def test_a_slow_disk_delays_syncs() -> None:
    latency = 30_000
    seen = run_recorded(short_plan(DiskSlow(at=EARLY, node="n2", latency=latency, span=SPAN)))
    synced = [
        each.at
        for each in seen.between(EARLY, END, "disk", lane="n2")
        if each.text.startswith("has synced 0")
    ]
    assert len(synced) > 10
    assert min(after - before for before, after in pairwise(synced[1:])) >= latency


@pytest.mark.parametrize("operation", ["write", "sync"])
def test_a_disk_error_ends_the_node_which_restarts(operation: str) -> None:
    seen = run_recorded(short_plan(DiskFails(at=EARLY, node="n1", operation=operation, down=SECOND)))
    assert seen.run.coverage["effect/io-error"] == 1
    assert seen.run.restarts == 1
    ended = seen.first("crash", "ends by itself")
    assert seen.between(ended.at, END + SECOND, "start", lane="n1")[0].at == ended.at + SECOND


def test_a_full_disk_gets_no_new_segment() -> None:
    seen = run_recorded(short_plan(DiskFull(at=EARLY, node="n1", span=SPAN), size=2_000))
    assert not [each for each in seen.between(EARLY, END, "disk", lane="n1") if each.text.startswith("makes")]
    assert [each for each in seen.between(EARLY, END, "disk", lane="n2") if each.text.startswith("makes")]
    assert seen.run.coverage["effect/no-space"] > 0


def test_clocks_drift_and_jump() -> None:
    jump = -3_600 * SECOND
    seen = run_recorded(
        short_plan(Drift(at=EARLY, node="n1", ppm=5_000, span=SPAN), WallJump(at=EARLY, node="n2", by=jump))
    )
    one, two, three = (host.clock for host in seen.simulation.world.hosts)
    assert one.monotonic() - three.monotonic() == SPAN * 5_000 // 1_000_000
    assert one.wall() - three.wall() == SPAN * 5_000 // 1_000_000
    assert (two.monotonic() - three.monotonic(), two.wall() - three.wall()) == (0, jump)


@pytest.mark.parametrize("older_span,newer_span,gain", [(3, 1, 7_000), (2, 2, 11_000)])
def test_a_drift_outlasts_an_overlapping_drift(older_span: int, newer_span: int, gain: int) -> None:
    older = Drift(at=SECOND // 2, node="n1", ppm=1_000, span=older_span * SECOND)
    newer = Drift(at=older.at + SECOND, node="n1", ppm=5_000, span=newer_span * SECOND)
    drifted, exact, _ = (host.clock for host in run_recorded(short_plan(older, newer)).simulation.world.hosts)
    assert drifted.monotonic() - exact.monotonic() == gain


def test_a_campaign_fault_starts_an_election() -> None:
    seen = run_recorded(
        short_plan(*(Campaign(at=EARLY + step, node=name) for step, name in enumerate(NAMES)))
    )
    asked = [
        each for each in seen.between(EARLY - 1, EARLY + 10, "role") if "was told to campaign" in each.text
    ]
    assert len(asked) == 2, "all but the leader ask"


def test_power_is_lost_at_a_failpoint() -> None:
    fault = Failpoint(at=EARLY, node=LEADER, arm="wal.append.after_sync=2nd:crash", down=SECOND)
    seen = run_recorded(short_plan(fault))
    crash = seen.first("crash", "loses power at wal.append.after_sync")
    assert seen.run.coverage["failpoint/wal.append.after_sync/crash"] == 1
    assert seen.between(crash.at, END, "start", lane=crash.lane)[0].at == crash.at + SECOND
    assert seen.run.restarts == 1


def test_failpoints_at_time_0_crash_nodes_during_initialisation() -> None:
    points = ("bootstrap.before_rename", "bootstrap.before_identity", "identity.before_names_sync")
    faults = [
        Failpoint(at=0, node=name, arm=f"{point}=crash", down=SECOND)
        for name, point in zip(NAMES, points, strict=True)
    ]
    seen = run_recorded(plan(*faults, span=4 * SECOND))
    for point in points:
        assert seen.run.coverage[f"failpoint/{point}/crash"] == 1


def test_a_fault_of_the_leader_is_skipped_without_a_leader() -> None:
    seen = run_recorded(
        short_plan(
            Kill(at=10, nodes=(LEADER,), down=SECOND), Pause(at=20, nodes=(LEADER,), span=SECOND), span=SECOND
        )
    )
    assert (seen.run.faults, seen.run.skipped) == ({}, {"kill": 1, "pause": 1})
