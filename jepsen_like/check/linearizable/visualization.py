"""An HTML page that shows why a history is not linearizable, for `python -m jepsen_like check --html`."""

from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass
from itertools import accumulate

from jepsen_like.check.history import EventType, History, Operation, pair_events
from jepsen_like.check.linearizable.checker import Impossible, LegalPrefix
from jepsen_like.util.html import document, escape, svg

_MAX_EARLIER_BARS = 12  # operations drawn that completed before the impossible operation was invoked
_MAX_OLDER_LISTED = 40  # earlier indeterminate operations listed under the chart
_ORDER_TAIL = 8  # operations at the end of an order that its row in the table shows
_LANE, _BAR, _TOP = 34, 24, 34  # pixels
_MIN_GAP = 34  # min pixels between two events
_CHAR_WIDTH = 6.6  # approximate pixels per character
_MAX_TEXT = 1000  # characters of a text; values can be megabytes
_STYLE = """
:root { color-scheme: light }
body { font: 14px/1.5 system-ui, sans-serif; margin: 2em auto; padding: 0 1.5em; max-width: 1500px; color: #1b1f24;
  background: #fff }
h1 { font-size: 1.4em; margin-bottom: .2em } h2 { font-size: 1.1em; margin-top: 2em }
.lead { font-size: 1.1em } .note { color: #57606a }
.picture { display: flex; border: 1px solid #d5d9de; border-radius: 6px; background: #fcfcfd }
/* Right to left, so that the page opens scrolled to the end, where the impossible answer is. */
.scroll { overflow-x: auto; direction: rtl } svg { direction: ltr; display: block; flex: none }
svg text { font: 12px system-ui, sans-serif; fill: #1b1f24 }
svg .axis { font-size: 10px; fill: #8b949e; text-anchor: middle }
svg .name { fill: #57606a } svg .culprit { fill: #b42318; font-weight: 600 } svg .place { font-size: 10px }
.lane { stroke: #eaecef } .tick { stroke: #f3f4f6 } .end { stroke: #c0392b; stroke-dasharray: 3 3 }
.ok rect { fill: #d3ecd9; stroke: #5a9e6b } .info rect { fill: #fdf3d7; stroke: #c9a227; stroke-dasharray: 4 3 }
.fail rect { fill: #eceff2; stroke: #9aa4af } .bad rect { fill: #f9d0cc; stroke: #c0392b; stroke-width: 2 }
.fail text { text-decoration: line-through; fill: #57606a } .bad text { font-weight: 600 }
.key { display: inline-block; width: 1.1em; height: .8em; border: 1px solid; border-radius: 3px; margin: 0 .3em 0 1em }
table { border-collapse: collapse } td, th { border: 1px solid #d5d9de; padding: .25em .7em; text-align: left }
td.state { font-weight: 600 } code { background: #f3f4f6; padding: .1em .3em; border-radius: 3px }
"""

_LEGEND = """
<p class=note>Each row is a client, each bar an operation from its invocation to its response.
<span class=key style="background:#d3ecd9;border-color:#5a9e6b"></span>completed
<span class=key style="background:#fdf3d7;border-color:#c9a227"></span>indeterminate: may or may not take effect
<span class=key style="background:#eceff2;border-color:#9aa4af"></span>did not happen
<span class=key style="background:#f9d0cc;border-color:#c0392b"></span>cannot have had this answer.
Small numbers count the first order in the table below.</p>
"""


def picture(history: History, impossible: Impossible, title: str) -> str:
    """Render an HTML page with the operations around a violation and the legal orders that precede the violation.

    Each process is a lane, and each operation is a bar from its invocation to its completion. The axis shows the
    order of events, not their times. Only operations on the violated object appear: those that overlap the
    impossible operation, the last few before it, and a list of the earlier indeterminate operations.

    Example:
        result = check_linearizable(history, Register())
        if result.impossible is not None:
            Path("violation.html").write_text(picture(history, result.impossible, "register"))
    """
    same_key_operations = [
        operation
        for operation in pair_events(history.events)
        if _has_same_key(operation, impossible) and operation.invoked <= impossible.event
    ]
    bars, older = _select_operations(same_key_operations, impossible)
    event = history.events[impossible.event].index
    return document(
        title,
        _STYLE,
        [
            f"<h1>{escape(title)}: event {event} is impossible</h1>",
            f"<p class=lead>No order of the operations explains <code>{_impossible_operation(impossible)}</code>.</p>",
            _Chart.of(history, bars, impossible).html(),
            _LEGEND,
            _older_operations_html(history, older),
            _orders_html(impossible),
        ],
    )


def _impossible_operation(impossible: Impossible) -> str:
    key_suffix = "" if impossible.partition is None else f" (key {impossible.partition!r})"
    return escape(
        f"process {impossible.operation.process}: {_call_and_result(impossible.operation)}{key_suffix}"
    )


def _select_operations(
    operations: Sequence[Operation], impossible: Impossible
) -> tuple[list[Operation], list[Operation]]:
    """Return the operations to draw, and the indeterminate operations that were invoked before all of those."""
    began = impossible.operation.invoked
    completed = [operation for operation in operations if operation.returned is not None]
    earlier = sorted(
        (operation for operation in completed if (operation.returned or 0) < began),
        key=lambda operation: operation.returned or 0,
    )
    drawn = {operation.invoked for operation in earlier[-_MAX_EARLIER_BARS:]}
    drawn |= {operation.invoked for operation in completed if (operation.returned or 0) >= began}
    first = min(drawn)
    return (
        [
            operation
            for operation in operations
            if operation.invoked >= first and (operation.invoked in drawn or operation.returned is None)
        ],
        [operation for operation in operations if operation.invoked < first and operation.returned is None],
    )


def _has_same_key(operation: Operation, impossible: Impossible) -> bool:
    if impossible.operation.key is None:
        return True
    if operation.key is not None:
        return bool(operation.key == impossible.operation.key)
    value = operation.argument
    return isinstance(value, list | tuple) and bool(value) and bool(value[0] == impossible.operation.key)


@dataclass(frozen=True, slots=True)
class _Bar:
    """The bar of one operation in the chart. `begin` and `end` are columns, and each event has one column."""

    operation: Operation
    lane: int
    begin: int
    end: int | None
    kind: str
    text: str
    order_number: int | None

    @property
    def text_width(self) -> float:
        """The estimated width of the bar's label, in pixels."""
        number = 0 if self.order_number is None else len(str(self.order_number)) + 1
        return (len(self.text) + number) * _CHAR_WIDTH + 14


@dataclass(frozen=True, slots=True)
class _Chart:
    """A chart of operations with one lane per process. Column `i` shows event `events[i]` at the x position `xs[i]`."""

    bars: tuple[_Bar, ...]
    lanes: tuple[Hashable, ...]
    events: tuple[int, ...]
    xs: tuple[float, ...]
    culprit: Hashable

    @staticmethod
    def of(history: History, shown: Sequence[Operation], impossible: Impossible) -> _Chart:
        last = impossible.event
        moments = {operation.invoked for operation in shown}
        moments |= {
            operation.returned
            for operation in shown
            if operation.returned is not None and operation.returned <= last
        }
        columns = {moment: column for column, moment in enumerate(sorted(moments))}
        lanes = {
            process: lane
            for lane, process in enumerate(dict.fromkeys(operation.process for operation in shown))
        }
        order = impossible.prefixes[0].order if impossible.prefixes else ()
        order_numbers = {operation.invoked: number for number, operation in enumerate(order, start=1)}
        bars = tuple(
            _bar(operation, last, columns, lanes[operation.process], order_numbers.get(operation.invoked))
            for operation in shown
        )
        return _Chart(
            bars,
            tuple(lanes),
            tuple(history.events[moment].index for moment in columns),
            _layout_columns(bars, len(columns)),
            impossible.operation.process,
        )

    def html(self) -> str:
        height = _TOP + len(self.lanes) * _LANE
        width = self._width
        labels_width = max(len(_format_value(process)) for process in self.lanes) * _CHAR_WIDTH + 70
        labels = "".join(self._label(lane, process) for lane, process in enumerate(self.lanes))
        parts = "".join([*self._axis(height), *self._lines(width), *map(self._svg_of, self.bars)])
        return (
            f"<div class=picture>{svg('svg', labels, width=labels_width, height=height)}"
            f"<div class=scroll>{svg('svg', parts, width=width, height=height)}</div></div>"
        )

    def _label(self, lane: int, process: Hashable) -> str:
        css = "culprit" if process == self.culprit else "name"
        return svg("text", f"process {escape(_format_value(process))}", css, x=10, y=self._y(lane) + 4)

    def _y(self, lane: int) -> int:
        return _TOP + lane * _LANE + _LANE // 2

    def _axis(self, height: int) -> Iterable[str]:
        for column, event in enumerate(self.events):
            x = self.xs[column]
            last = column == len(self.events) - 1
            yield svg("line", css="end" if last else "tick", x1=x, x2=x, y1=22, y2=height)
            yield svg("text", f"{'event ' if last else ''}{event}", "axis", x=x, y=16)

    @property
    def _width(self) -> float:
        open_ends = [self.xs[bar.begin] + bar.text_width for bar in self.bars if bar.end is None]
        return max([self.xs[-1] + 2 * _MIN_GAP, *open_ends])

    def _lines(self, width: float) -> Iterable[str]:
        for lane in range(len(self.lanes)):
            yield svg("line", css="lane", x1=0, x2=width, y1=self._y(lane), y2=self._y(lane))

    def _svg_of(self, bar: _Bar) -> str:
        left, y = self.xs[bar.begin], self._y(bar.lane)
        number = "" if bar.order_number is None else svg("tspan", f"{bar.order_number} ", "place")
        right = self._width if bar.end is None else self.xs[bar.end]
        parts = (
            svg("title", escape(_abbreviate(str(bar.operation)))),
            svg("rect", x=left, y=y - _BAR // 2, width=max(right - left, 8), height=_BAR, rx=4),
            svg("text", number + escape(bar.text), x=left + 5, y=y + 4),
        )
        return svg("g", "".join(parts), bar.kind)


def _layout_columns(bars: Sequence[_Bar], columns: int) -> tuple[float, ...]:
    """Return the x position of each column, as compact as the bars' labels allow. Short bars are widened first."""
    gaps = [float(_MIN_GAP)] * columns  # before each column
    spans = sorted((bar.end - bar.begin, bar.begin, bar.text_width) for bar in bars if bar.end is not None)
    for length, begin, text_width in spans:
        missing = text_width - sum(gaps[begin + 1 : begin + length + 1])
        if missing > 0:
            for column in range(begin + 1, begin + length + 1):
                gaps[column] += missing / length
    return tuple(round(x, 1) for x in accumulate(gaps))


def _bar(
    operation: Operation, last: int, columns: dict[int, int], lane: int, order_number: int | None
) -> _Bar:
    is_complete = operation.returned is not None and operation.returned <= last
    kind = operation.outcome.value if is_complete else EventType.INFO.value
    if operation.returned == last:
        kind = "bad"
    text = _call_and_result(operation) if is_complete else _call(operation)
    end = columns[operation.returned] if is_complete and operation.returned is not None else None
    return _Bar(operation, lane, columns[operation.invoked], end, kind, text, order_number)


def _call_and_result(operation: Operation) -> str:
    """Format an operation, with its result unless the result only acknowledges the operation."""
    if operation.outcome is not EventType.OK or (operation.result is None and operation.argument is not None):
        return _call(operation)
    if operation.f == "write" or operation.result == operation.argument is not None:
        return _call(operation)
    return f"{_call(operation)} \u2192 {_format_value(operation.result, nothing='nil')}"


def _call(operation: Operation) -> str:
    return f"{operation.f} {_format_value(operation.argument)}".rstrip()


def _format_value(value: object, nothing: str = "") -> str:
    return _abbreviate(
        nothing if value is None else str(list(value) if isinstance(value, tuple) else value), 40
    )


def _abbreviate(text: str, max_length: int = _MAX_TEXT) -> str:
    return text if len(text) <= max_length else text[: max_length - 3] + "..."


def _older_operations_html(history: History, older: Sequence[Operation]) -> str:
    if not older:
        return ""
    descriptions = [
        f"{_call(operation)} (process {operation.process}, event {history.events[operation.invoked].index})"
        for operation in older[-_MAX_OLDER_LISTED:]
    ]
    more = f", and {len(older) - _MAX_OLDER_LISTED} before them" if len(older) > _MAX_OLDER_LISTED else ""
    return (
        "<p class=note>Earlier indeterminate operations, which may have taken effect: "
        f"{_join_escaped(descriptions)}{more}.</p>"
    )


def _orders_html(impossible: Impossible) -> str:
    rows = [_row(prefix) for prefix in impossible.prefixes]
    return (
        "<h2>Orders that explain what came before</h2><p class=note>The last operations of each order, and "
        "the state it leaves, in which the red result is impossible; operations under way may still take "
        "effect.</p><table><tr><th>order<th>state</tr>" + "".join(rows) + "</table>"
    )


def _row(prefix: LegalPrefix) -> str:
    last = _join_escaped(
        f"{operation.process}: {_call_and_result(operation)}" for operation in prefix.order[-_ORDER_TAIL:]
    )
    dots = "... " if len(prefix.order) > _ORDER_TAIL else ""
    return f"<tr><td>{dots}{last}<td class=state><code>{escape(_abbreviate(repr(prefix.state)))}</code></tr>"


def _join_escaped(text: Iterable[str]) -> str:
    return " \u00b7 ".join(escape(item) for item in text) or "nothing"
