"""The HTML page of one run: verdicts, key numbers, the command to repeat the run, plots, and links to its files."""

from collections.abc import Iterator, Sequence
from pathlib import Path

from jepsen_like.check import History, Verdict
from jepsen_like.check.checkers import WARNING_PREFIX
from jepsen_like.check.history import EventType
from jepsen_like.real.trial import Report, Wait
from jepsen_like.report.pages import descriptions, series
from jepsen_like.report.pages import plot as scale
from jepsen_like.report.pages.fault_spans import clock_offsets, fault_spans, injected_text
from jepsen_like.report.pages.page import chip, figures, legend, link, page, problem_list, section, table
from jepsen_like.report.pages.plot import Plot, duration, duration_or_dash
from jepsen_like.report.pages.series import Call
from jepsen_like.util.html import escape
from jepsen_like.workloads.workload import CheckerVerdict

OUTCOMES = (
    (EventType.OK, "ok", "succeeded"),
    (EventType.FAIL, "fail", "failed"),
    (EventType.INFO, "info", "unknown"),
)
MAX_MESSAGES_SHOWN = 6
"""The number of messages shown per verdict. Further messages are collapsed."""
COLOURS = ("one", "two", "three", "four", "five", "ok", "fail", "info", "one")
_CLASSES = {Verdict.VALID: "valid", Verdict.INVALID: "invalid-verdict", Verdict.UNKNOWN: "unknown"}


def run_page(report: Report, history: History, files: Sequence[Path]) -> str:
    """Render the HTML page of a run.

    Args:
        report: the results of the run.
        history: the run's history, with timestamps.
        files: the other files in the page's directory, which the page links to.
    """
    return page(descriptions.title(report.trial), _parts(report, history, files))


def _parts(report: Report, history: History, files: Sequence[Path]) -> Iterator[str]:
    trial = report.trial
    plots = _Plots(report, history)
    yield f'<div class="up">{link("../index.html", "← all runs")}</div>'
    caught = trial.broken and report.outcome == "failed"
    label = chip("passed", "caught") if caught else chip(report.outcome)
    yield f"<h1>{escape(descriptions.title(trial))}</h1>{label}"
    yield f'<p class="lead">{escape(descriptions.outcome(report))}</p>'
    yield f'<p class="soft">{escape(descriptions.options_line(trial))}</p>'
    yield problem_list(report.problems)
    yield problem_list(report.late, "late")
    yield table(("guarantee", "checker", "verdict"), map(_verdict, report.judged))
    yield figures(_figures(report, plots))
    yield section(
        "Repeat", "the same operations and faults; real processes respond differently each time", ""
    )
    yield f"<pre>{escape(report.command or descriptions.repeat_command(trial))}</pre>"
    yield from plots.sections()
    yield section(
        "Faults",
        "in seconds since the clients began, and how long they waited for the next success",
        _faults(report),
    )
    yield section("Files", "", _files(files))


def _verdict(result: CheckerVerdict) -> Sequence[str]:
    lines = [
        f'<span class="sentence{" soft" if sentence.startswith(WARNING_PREFIX) else ""}">{escape(sentence)}</span>'
        for sentence in result.sentences
    ]
    sentences = "".join(lines[:MAX_MESSAGES_SHOWN])
    if rest := lines[MAX_MESSAGES_SHOWN:]:
        sentences += f"<details><summary>{len(rest)} more</summary>{''.join(rest)}</details>"
    verdict = f'<span class="{_CLASSES[result.verdict]}">{descriptions.VERDICTS[result.verdict]}</span>'
    return escape(descriptions.guarantee(result)) + sentences, escape(result.checker), verdict


def _figures(report: Report, plots: _Plots) -> Iterator[tuple[str, str]]:
    stats = report.figures
    yield f"{stats.ok:,}", "succeeded"
    yield f"{stats.failed:,}", "failed"
    yield f"{stats.unknown:,}", "unknown"
    yield duration(stats.median_ms / 1e3), "median"
    yield duration(stats.p99_ms / 1e3), "99th percentile"
    yield duration(stats.longest_gap), "longest gap"
    yield f"{plots.available:.1%}", "of the time available"
    yield duration_or_dash(stats.leader_lost), "wait after the death of a leader"
    yield duration_or_dash(stats.healed), "longest wait after a fault"


def _faults(report: Report) -> str:
    if not report.struck:
        return '<p class="soft">None.</p>'
    rows = [
        (
            f"{record.began:.1f}",
            f"{record.ended:.1f}",
            f'<span class="{record.fault.layer}" style="color: var(--c)">{record.fault.layer}</span>',
            escape(injected_text(record)),
            escape(record.leader) or "-",
            _wait(record.after),
            _wait(record.after_end),
        )
        for record in report.struck
        if record.ended is not None
    ]
    skipped = sum(record.ended is None for record in report.struck)
    why = "there was no leader, or too few copies of the data would have been left"
    more = f'<p class="soft">{skipped} more were skipped: {why}.</p>' if skipped else ""
    head = ("from", "to", "layer", "fault", "leader", "wait from its beginning", "from its end")
    return table(head, rows, numbers=2) + more


def _wait(wait: Wait | None) -> str:
    return escape(duration_or_dash(None if wait is None else wait.seconds))


def _files(files: Sequence[Path]) -> str:
    purposes = {
        "history.jsonl": "the operations of all clients",
        "report.json": "this report as JSON",
        "trial.json": "the options of the run",
    }
    kinds = [
        (
            path,
            purposes.get(path.name)
            or ("the log output of the node" if path.suffix == ".log" else "the node's directory"),
        )
        for path in files
    ]
    return table(("file", "what it is"), ((link(path.name, path.name), kind) for path, kind in kinds))


class _Plots:
    """The plots of a run, with a common time axis and the faults in the background."""

    def __init__(self, report: Report, history: History) -> None:
        self._report = report
        self._calls: list[Call] = series.calls(history, report.began)
        self._end = max([report.trial.seconds, *(call.ended for call in self._calls)])
        self._faults = fault_spans(report.struck)
        self._healed = report.healed or self._end
        self._gaps = series.gaps(self._calls, self._healed)

    @property
    def available(self) -> float:
        """The fraction of the time before the final heal during which calls were succeeding."""
        return 1.0 - sum(end - began for began, end in self._gaps) / self._healed

    def sections(self) -> Iterator[str]:
        """Yield the HTML of each plot with its heading."""
        yield section("Latency", "each call a dot at its invocation", self._latencies(), _outcome_keys())
        keys = legend(zip(COLOURS, series.QUANTILES, strict=False))
        yield section(
            "Latency, quantiles",
            "of successful calls, by the second of their invocation",
            self._quantiles(),
            keys,
        )
        yield section("Rate", "calls that ended, per second", self._rate(), _outcome_keys())
        keys = legend((("ok", "calls succeeded"), ("fail", "none did")))
        yield section(
            "Availability", f"{self.available:.1%}; gaps without a success", self._availability(), keys
        )
        if offsets := clock_offsets(self._report.struck, self._end):
            keys = legend(zip(COLOURS, offsets, strict=False))
            yield section("Clocks", "how far each wall clock was ahead", self._clocks(offsets), keys)

    def _plot(self, axis: scale.Scale | None, height: int = 200) -> Plot:
        return Plot(end=self._end, scale=axis, faults=self._faults, height=height)

    def _durations(self) -> scale.Scale:
        latencies = [call.latency for call in self._calls] or [1e-3]
        return scale.duration_scale(min(latencies), max(latencies))

    def _latencies(self) -> str:
        plot = self._plot(self._durations(), 260)
        for outcome, css, _ in OUTCOMES:
            plot.dots([(call.at, call.latency) for call in self._calls if call.outcome is outcome], css)
        return self._render(plot, "latency of each call over time")

    def _quantiles(self) -> str:
        plot = self._plot(self._durations())
        for css, points in zip(COLOURS, series.quantiles(self._calls).values(), strict=False):
            plot.line(points, css, apart=1.5)
        return self._render(plot, "quantiles of latency over time")

    def _rate(self) -> str:
        rates = series.rates(self._calls, self._end)
        plot = self._plot(
            scale.linear_scale(max(value for points in rates.values() for _, value in points)), 150
        )
        plot.area(rates[EventType.OK], "ok")
        for outcome, css, _ in OUTCOMES:
            if any(value for _, value in rates[outcome]):
                plot.line(rates[outcome], css)
        return self._render(plot, "calls per second over time")

    def _availability(self) -> str:
        plot = self._plot(None, 34)
        plot.bar(0.0, self._healed, "up")
        for began, end in self._gaps:
            plot.bar(began, end, "gap", duration(end - began))
        return self._render(plot, "availability over time")

    def _clocks(self, ahead: dict[str, series.Points]) -> str:
        plot = self._plot(
            scale.signed_scale(max(abs(value) for points in ahead.values() for _, value in points)), 170
        )
        for css, points in zip(COLOURS, ahead.values(), strict=False):
            plot.line(points, css)
        return self._render(plot, "wall clocks over time")

    def _render(self, plot: Plot, title: str) -> str:
        """Mark the time of the final heal on a plot, and render the plot as an HTML figure."""
        if self._report.healed:
            plot.mark(self._report.healed, "healed")
        return f"<figure>{plot.svg(title)}</figure>"


def _outcome_keys() -> str:
    return legend((css, text) for _, css, text in OUTCOMES)
