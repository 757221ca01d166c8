"""Traces and timelines show the events of a run, whatever texts they contain."""

import re
from html.parser import HTMLParser
from typing import Any, get_args

import msgspec
import pytest

from jepsen_like.faults import AnyFault, Crash, Partition
from jepsen_like.faults.text import fault_text
from jepsen_like.report.timeline import as_html
from jepsen_like.report.trace import (
    as_text,
    cluster_line,
    readable_events,
    unusual_settings,
    with_message_ids,
)
from jepsen_like.sim.notation import span_text
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.swarm import FIRST_MAINTENANCE_SEED, SPLIT_SEEDS, SPREAD_SEEDS, draw
from jepsen_like.sim.swarm.archives import FIRST_ARCHIVE_SEED
from jepsen_like.sim.swarm.features import FIRST_TABLES_SEED
from jepsen_like.sim.swarm.optional_features import FIRST_GROUPS_SEED, FIRST_LATER_SEED, FIRST_PLACEMENT_SEED
from jepsen_like.sim.trace import TraceEvent
from tests.jepsen_like.sim.campaign.fake_simulator import passed

CUT = Partition(at=1_000_000, sides=(("n1",), ("n2", "n3")), span=400_000)
PLAN = Plan(seed=3, tier="core", span=2_000_000, faults=(CUT,))
RUN = passed(PLAN, outcome="failed", oracle="I1", problem="n2 leads term 3, as does n1", span=1_300_000)


def event(at: int, lane: str, kind: Any, text: str, peer: str = "", flight: int = 0) -> TraceEvent:
    return TraceEvent(at=at, lane=lane, kind=kind, text=text, peer=peer, flight=flight)


EVENTS = [
    event(900_000, "n1", "send", "n1@2 -> n2 append after 1@1: 2@2=x, commit 1", "n2", 7),
    event(900_400, "n2", "arrive", "n1@2 -> n2 append after 1@1: 2@2=x, commit 1", "n1", 7),
    event(1_000_000, "net", "fault", "partition n1 | n2, n3", flight=-1),
    event(1_100_000, "n1", "send", "n1@2 -> n3 heartbeat round 4, commit 1", "n3", 8),
    event(1_100_300, "n1", "lost", "n1@2 -> n3 heartbeat round 4, commit 1", "n3", 8),
    event(1_150_000, "c1", "invoke", "read k1", flight=1),
    event(1_200_000, "n2", "send", "n2@3 -> n3 vote last 2@2", "n3", 9),
    event(1_250_000, "n2", "role", "n2@3 leader: won the election"),
    event(1_300_000, "n2", "violation", "I1: n2 leads term 3, as does n1"),
]


def test_a_trace_describes_each_event_in_one_line() -> None:
    text = as_text(PLAN, RUN, EVENTS, replay="python -m jepsen_like replay 3")
    meaning = "I1 means: at most one leader per term, over the whole run including restarts"
    assert text == (
        f"# I1: n2 leads term 3, as does n1 ({meaning})\n"
        f"# seed 3, core tier, 2s under faults; trace {RUN.trace}\n"
        "# python -m jepsen_like replay 3\n"
        "\n"
        "cluster voters=n1..n3\n"
        "# at 1s: partition n1 | n2, n3 for 400ms\n"
        "    0.900400s  n1@2 -> n2 append after 1@1: 2@2=x, commit 1\n"
        "\n"
        "elapse 1s\n"
        "partition n1 | n2, n3\n"
        "---\n"
        "    1.100300s  lost: n1@2 -> n3 heartbeat round 4, commit 1\n"
        "    1.150000s  c1 read k1\n"
        "    1.250000s  n2@3 leader: won the election\n"
        "    1.300000s  VIOLATION: I1: n2 leads term 3, as does n1\n"
        "\n"
        "# still in flight:\n"
        "#   sent at 1.200000s: n2@3 -> n3 vote last 2@2\n"
        "\n"
        f"# I1: n2 leads term 3, as does n1 ({meaning})\n"
    )


def test_a_trace_can_be_limited_to_its_last_events() -> None:
    text = as_text(PLAN, RUN, EVENTS, last=100_000)
    assert "# from     1.200000s on" in text
    assert "append" not in text
    assert "VIOLATION" in text


def test_messages_without_numbers_are_matched_in_sending_order() -> None:
    text = "n1@2 -> n2 heartbeat round 4, commit 1"
    told = with_message_ids(
        [
            event(1, "n1", "send", text, "n2", 5),
            event(2, "n1", "send", text, "n2"),
            event(3, "n2", "arrive", text, "n1"),
            event(4, "n1", "send", "another", "n2", 6),
            event(5, "n2", "arrive", "another", "n1", 6),
            event(6, "n2", "arrive", text, "n1"),
            event(7, "n2", "arrive", text, "n1"),
        ]
    )
    flights = [each.flight for each in told]
    assert flights[0] == flights[2] == 5
    assert flights[1] == flights[5] != 0
    assert flights[3] == flights[4] == 6
    assert flights[6] == 0


def test_texts_name_both_ends_and_print_on_one_line() -> None:
    told = readable_events(
        [
            event(1, "c1", "send", "21 bytes", "n2", 5),
            event(2, "n2", "arrive", "21 bytes", "c1", 5),
            event(3, "n2", "lost", "3 bytes", "c1"),
            event(4, "n1", "commit", "2@2=a\nb\x00\ufffd"),
        ]
    )
    assert [each.text for each in told] == [
        "c1 -> n2 21 bytes",
        "c1 -> n2 21 bytes",
        "n2 -> c1 3 bytes",
        "2@2=a·b··",
    ]


class _Page(HTMLParser):
    """Collects what the page refers to, and the run in it."""

    def __init__(self) -> None:
        super().__init__()
        self.references: list[str] = []
        self.run = ""
        self._inside = False

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.references += [value or "" for name, value in attrs if name in ("src", "href")]
        self._inside = tag == "script" and ("type", "application/json") in attrs

    def handle_data(self, data: str) -> None:
        if self._inside:
            self.run += data

    def handle_endtag(self, tag: str) -> None:
        self._inside = False


def page(text: str) -> _Page:
    parsed = _Page()
    parsed.feed(text)
    return parsed


def test_a_timeline_is_one_self_contained_page() -> None:
    text = as_html(PLAN, RUN, EVENTS, replay="python -m jepsen_like replay 3")
    parsed = page(text)
    assert parsed.references == []
    assert re.findall(r"(?:https?:)?//[\w.]+\.\w+[\w/.]*", text) == ["http://www.w3.org/2000/svg"]
    value = msgspec.json.decode(parsed.run)
    assert value["lanes"] == ["n1", "n2", "n3", "c1"]
    assert value["oracle"] == "I1"
    assert len(value["trace"]) == len(EVENTS)


def test_a_text_cannot_break_out_of_the_page() -> None:
    bad = "</script><script>alert(1)</script><!--"
    parsed = page(as_html(PLAN, passed(PLAN, problem=bad), [event(1, "n1", "note", bad)], replay=bad))
    value = msgspec.json.decode(parsed.run)
    assert value["problem"] == value["replay"] == value["trace"][0][3] == bad


def test_a_timeline_without_events_is_a_page() -> None:
    assert msgspec.json.decode(page(as_html(PLAN, RUN, [])).run)["trace"] == []


@pytest.mark.medium
def test_a_long_run_keeps_its_end() -> None:
    long = [event(at, "n1", "commit", f"n1 committed {at}") for at in range(70_000)]
    value = msgspec.json.decode(page(as_html(PLAN, RUN, long)).run)
    assert value["left_out"] == 10_000
    assert value["trace"][-1][0] == 69_999


@pytest.mark.medium
def test_fault_texts_name_the_nodes_and_the_duration() -> None:
    kinds = set()
    later = (
        *range(FIRST_LATER_SEED, FIRST_LATER_SEED + 60),
        *range(FIRST_ARCHIVE_SEED, FIRST_ARCHIVE_SEED + 30),
        *range(FIRST_PLACEMENT_SEED, FIRST_PLACEMENT_SEED + 40),
        FIRST_MAINTENANCE_SEED + 18,
        SPLIT_SEEDS.start,
        SPREAD_SEEDS.start,
        *range(FIRST_TABLES_SEED, FIRST_TABLES_SEED + 6),
    )
    for seed in (*range(1, 120), *later, FIRST_GROUPS_SEED + 1):
        for fault in (*draw(seed, "node").faults, *draw(seed, "core").faults):
            kinds.add(type(fault).__name__)
            text = fault_text(fault)
            for field in ("span", "down"):
                if lasts := getattr(fault, field, 0):
                    assert span_text(lasts) in text
            for name in (*getattr(fault, "nodes", ()), *getattr(fault, "origins", ())):
                assert name in text
            assert "\n" not in text
    assert kinds == {fault.__name__ for fault in get_args(AnyFault)}


def test_unusual_settings_of_a_plan_are_printed() -> None:
    assert unusual_settings(PLAN) == []
    assert cluster_line(Plan(seed=1, tier="core", span=1, voters=1)) == "cluster voters=n1"
    odd = Plan(
        seed=1,
        tier="core",
        span=1,
        voters=3,
        learners=1,
        early=400,
        faults=(Crash(at=0, nodes=("n1",), down=1),),
    )
    assert unusual_settings(odd) == ["early: 400"]
    assert cluster_line(odd) == "cluster voters=n1..n3 learners=n4"
