"""The results of the benchmark of breadth: medians, ratios to baselines and to another checkout, and their tables."""

from collections.abc import Iterator, Mapping
from statistics import median

import msgspec
from rich.console import RenderableType
from rich.text import Text

from bench.breadth.meter import Series
from bench.harness.command import table
from bench.harness.ranges import Range, range_of


class Figure(msgspec.Struct, frozen=True, omit_defaults=True):
    """The median of a figure's rounds. Ratios are paired by round, and lower is better except for rates."""

    unit: str
    value: float
    client: float | None = None
    """The part of the value that the client spent, if the figure includes nodes."""
    baseline: str | None = None
    to_baseline: float | None = None
    there: float | None = None
    """The other checkout's value."""
    to_there: Range | None = None


class SectionResult(msgspec.Struct, frozen=True):
    section: str
    seconds: float
    load_average: float
    figures: dict[str, Figure]
    failures: list[str]


def figures_of(here: Mapping[str, Series], there: Mapping[str, Series] = {}) -> dict[str, Figure]:
    """Return a figure for each series of this checkout."""
    return {
        name: Figure(
            unit=series.unit,
            value=median(series.values),
            client=median(series.client) if series.client else None,
            baseline=series.baseline,
            to_baseline=_ratio(series, here[series.baseline]).median if series.baseline else None,
            there=median(there[name].values) if name in there else None,
            to_there=_ratio(series, there[name]) if name in there else None,
        )
        for name, series in here.items()
    }


def tables(result: SectionResult) -> Iterator[RenderableType]:
    """Yield a section's table, and its failures. A baseline precedes the figures that are multiples of it."""
    has_other = any(figure.there for figure in result.figures.values())
    columns = ["value", "unit", "to baseline", *(["there", "to there"] if has_other else [])]
    shown = table(f"{result.section}, {result.seconds:.0f} s", [""], columns)
    for name, figure in result.figures.items():
        cells = [_number(figure.value), figure.unit, _number(figure.to_baseline)]
        if has_other:
            cells += [_number(figure.there), _number(figure.to_there.median if figure.to_there else None)]
        shown.add_row(f"  {name}" if figure.baseline else name, *cells)
    yield shown if result.figures else f"{result.section}: no figures"
    yield from map(Text, result.failures)


def _ratio(series: Series, other: Series) -> Range:
    """Return the ratios by round, or the ratio of the medians if the series have different rounds."""
    if len(series.values) != len(other.values):
        return range_of([median(series.values) / median(other.values)])
    return range_of(value / base for value, base in zip(series.values, other.values, strict=True))


def _number(value: float | None) -> str:
    return "" if value is None else f"{value:,.{2 if value < 100 else 0}f}"
