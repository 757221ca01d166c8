"""Formats the trace of a simulated run as text, in the notation of golden scripts.

Each block lists faults, then `---`, then the events that followed. `readable_events` prepares the events for both
this format and the HTML timeline.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from jepsen_like.faults.text import fault_text
from jepsen_like.sim import notation
from jepsen_like.sim.invariants.catalog import with_meaning
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.trace import TraceEvent
from jepsen_like.sim.verdict import Run
from raftlog.core.ids import Micros

FAULTS = ("fault", "heal", "crash", "start")
"""The kinds of events that begin a block, as commands do in a golden script."""


def as_text(
    plan: Plan, run: Run, trace: Sequence[TraceEvent], *, replay: str = "", last: Micros | None = None
) -> str:
    """Format the trace of a run as text. If `last` is given, show only the final `last` microseconds.

    Each message gets one line, at its arrival or loss. Messages still in flight are listed at the end.
    """
    events = readable_events(trace)
    end = events[-1].at if events else 0
    since = 0 if last is None else max(0, end - last)
    shown = [event for event in events if event.at >= since]
    return (
        "\n".join([*_head(plan, run, replay), *_blocks(shown, since), *_in_flight(events), *_end(run)]) + "\n"
    )


def readable_events(trace: Iterable[TraceEvent]) -> list[TraceEvent]:
    """Prepare events for display: pair sends with arrivals, name both ends, and keep texts on one line."""
    return [_with_readable_text(event) for event in with_message_ids(trace)]


def _with_readable_text(event: TraceEvent) -> TraceEvent:
    """Replace unprintable characters in an event's text, and prefix a message's text with `sender -> receiver`."""
    text = "".join(letter if letter.isprintable() and letter != "\ufffd" else "·" for letter in event.text)
    if event.kind in ("send", "arrive", "lost") and event.peer and " -> " not in text:
        ends = (event.peer, event.lane) if event.kind == "arrive" else (event.lane, event.peer)
        text = f"{ends[0]} -> {ends[1]} {text}"
    return event if text == event.text else msgspec.structs.replace(event, text=text)


def with_message_ids(trace: Iterable[TraceEvent]) -> list[TraceEvent]:
    """Return the events with the same message id (`flight`) on each send and its arrival or loss.

    Where the trace has no message ids, messages with equal text are assumed to arrive in the order they were sent.
    """
    in_flight: defaultdict[str, deque[int]] = defaultdict(deque)
    latest, events = 1 << 40, []
    for event in trace:
        match event.kind:
            case "send":
                if not event.flight:
                    latest += 1
                    event = msgspec.structs.replace(event, flight=latest)
                in_flight[event.text].append(event.flight)
            case "arrive" | "lost" if not event.flight and in_flight[event.text]:
                event = msgspec.structs.replace(event, flight=in_flight[event.text].popleft())
            case "arrive" | "lost" if event.flight in in_flight[event.text]:
                in_flight[event.text].remove(event.flight)
            case _:
                pass
        events.append(event)
    return events


def _head(plan: Plan, run: Run, replay: str) -> Iterator[str]:
    if run.outcome == "failed":
        yield f"# {with_meaning(run.oracle, run.problem)}"
    under_faults = notation.span_text(plan.span)
    yield f"# seed {plan.seed}, {plan.tier} tier, {under_faults} under faults; trace {run.trace or 'none'}"
    if replay:
        yield f"# {replay}"
    yield ""
    yield cluster_line(plan)
    for setting in unusual_settings(plan):
        yield f"# {setting}"
    for fault in plan.faults:
        yield f"# at {notation.span_text(fault.at)}: {fault_text(fault)}"


def cluster_line(plan: Plan) -> str:
    """Describe a plan's cluster in golden script notation: `cluster voters=n1..n3 learners=n4`."""
    names, learners = plan.names, plan.voters + plan.learners
    groups = [
        ("voters", names[: plan.voters]),
        ("learners", names[plan.voters : learners]),
        ("non-members", names[learners:]),
    ]
    return "cluster " + " ".join(f"{group}={_names(names)}" for group, names in groups if names)


def _names(names: Sequence[str]) -> str:
    return names[0] if len(names) == 1 else f"{names[0]}..{names[-1]}"


def unusual_settings(plan: Plan) -> list[str]:
    """Return lines that describe the settings of a plan that differ from the defaults."""
    default = Plan(seed=plan.seed, tier=plan.tier, span=plan.span)
    lines = []
    for name in ("settings", "weather", "workload"):
        actual, default_value = getattr(plan, name), getattr(default, name)
        fields = [
            field for field in _fields(actual) if getattr(actual, field) != getattr(default_value, field)
        ]
        if fields:
            lines.append(f"{name}: " + ", ".join(f"{field} {getattr(actual, field)}" for field in fields))
    plain = ("sync", "segment", "early", "started")
    lines += [
        f"{name}: {getattr(plan, name)}" for name in plain if getattr(plan, name) != getattr(default, name)
    ]
    return lines


def _fields(value: object) -> Iterable[str]:
    return getattr(value, "__struct_fields__", ()) or getattr(value, "__dataclass_fields__", ())


def _blocks(trace: Sequence[TraceEvent], since: Micros) -> Iterator[str]:
    """Yield the lines of the trace, starting a new block at each run of consecutive fault events."""
    if since:
        yield f"# from {_time(since)} on"
    previous_time, follows = since, True  # follows: the block has a line after its faults
    for event in trace:
        if event.kind in FAULTS:
            if follows:
                yield ""
                if event.at > previous_time:
                    yield f"elapse {notation.span_text(event.at - previous_time)}"
            yield event_line(event)
            previous_time, follows = event.at, False
        elif event.kind != "send":
            if not follows:
                yield "---"
            follows = True
            yield f"{_time(event.at)}  {event_line(event)}"


def event_line(event: TraceEvent) -> str:
    """Format an event as one line that names the node or client involved."""
    match event.kind:
        case "lost":
            return f"lost: {event.text}"
        case "ok" | "fail" | "unknown":
            return f"{event.lane} {event.kind}: {event.text}"
        case "violation":
            return f"VIOLATION: {event.text}"
        case _:
            return event.text if _names_its_node(event) else f"{event.lane} {event.text}"


def _names_its_node(event: TraceEvent) -> bool:
    """Return whether an event's text needs no prefix with the name of its node."""
    return event.lane == "net" or event.kind == "arrive" or event.text.startswith(event.lane)


def _in_flight(trace: Sequence[TraceEvent]) -> Iterator[str]:
    ended = {event.flight for event in trace if event.kind in ("arrive", "lost")}
    sent = [event for event in trace if event.kind == "send" and event.flight and event.flight not in ended]
    if sent:
        yield ""
        yield "# still in flight:"
    for event in sent[-50:]:
        yield f"#   sent at {_time(event.at).strip()}: {event.text}"


def _end(run: Run) -> Iterator[str]:
    yield ""
    if run.outcome == "failed":
        yield f"# {with_meaning(run.oracle, run.problem)}"
    else:
        yield f"# {run.outcome}{': ' if run.problem else ''}{run.problem}"


def _time(at: Micros) -> str:
    return f"{at / 1_000_000:12.6f}s"
