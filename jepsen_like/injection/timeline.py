"""`Timeline`: the faults of a test and the calls of its applications, in the order in which they began."""

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import groupby

from raftlog.util.text import printable

OK = "ok"
_MAX_EVENTS = 100_000
_MAX_CALL_CHARACTERS = 80
_MAX_LINES = 120
"""The length of the short form, which keeps the end of the timeline."""
_MAX_SIMILAR_LINES = 4


@dataclass(slots=True)
class TimelineEvent:
    """The start or end of a fault, or one attempt of a call."""

    time: float
    """The seconds since the timeline began."""
    text: str
    application: str = ""
    """The caller, or "" for a fault."""
    node: str = ""
    outcome: str = "no response"
    seconds: float | None = None
    """How long the node took to respond."""

    def __str__(self) -> str:
        if not self.application:
            return f"{self.time:8.3f}  {self.text}"
        took = "" if self.seconds is None else f" ({self.seconds * 1000:.0f} ms)"
        return printable(
            f"{self.time:8.3f}      {self.application} -> {self.node}  {self.text}: {self.outcome}{took}"
        )


class Timeline:
    """The latest 100,000 faults and calls. Iterate for all events, or print the timeline for a short form.

    Example:
        lost = [event.text for event in raft_cluster.timeline if "lost" in event.outcome]
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._began = clock()
        self._events = deque[TimelineEvent](maxlen=_MAX_EVENTS)
        self.on_note: Callable[[str], object] = lambda text: None
        self.footer = ""
        """How to repeat the schedule of faults, if there was one."""

    def __iter__(self) -> Iterator[TimelineEvent]:
        return iter(self._events.copy())  # another thread may be adding events

    def __str__(self) -> str:
        lines = list[str]()
        for (is_call, outcome), run in groupby(self, lambda event: (bool(event.application), event.outcome)):
            events = list(run)
            if is_call and len(events) > _MAX_SIMILAR_LINES:
                lines += [str(events[0]), f"{'':14}... {len(events) - 2:,} more: {outcome}", str(events[-1])]
            else:
                lines += map(str, events)
        if len(lines) > _MAX_LINES:
            lines[:-_MAX_LINES] = [f"{'':10}... {len(lines) - _MAX_LINES:,} earlier lines"]
        return "\n".join(filter(None, (*lines, self.footer)))

    def clear(self) -> None:
        """Forget all events, and count the time from now."""
        self._events.clear()
        self._began, self.footer = self._clock(), ""

    def note(self, text: str) -> None:
        """Add a line in the column of the faults. A test may mark its own steps in this way."""
        self._events.append(TimelineEvent(self._clock() - self._began, text, outcome=""))
        self.on_note(text)

    def add_call(self, application: str, node: str, text: str) -> TimelineEvent:
        if len(text) > _MAX_CALL_CHARACTERS:
            text = f"{text[: _MAX_CALL_CHARACTERS - 3]}..."
        self._events.append(event := TimelineEvent(self._clock() - self._began, text, application, node))
        return event

    def end_call(self, event: TimelineEvent, outcome: str) -> None:
        event.outcome, event.seconds = outcome, self._clock() - self._began - event.time
