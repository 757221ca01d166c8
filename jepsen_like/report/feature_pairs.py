"""The part of a campaign's summary that shows which pairs of features have met."""

from collections import Counter
from collections.abc import Mapping
from typing import Any

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from jepsen_like.sim.swarm.features import all_pairs


def as_json(coverage: Mapping[str, int]) -> list[dict[str, Any]]:
    """Return each pair with its state, the number of runs in which it has met, and the reason if it is excluded."""
    return [
        {
            "features": [pair.first.name, pair.second.name],
            "state": "excluded" if pair.exclusion else "met" if coverage.get(pair.counter) else "missed",
            "runs": coverage.get(pair.counter, 0),
            "reason": pair.exclusion,
        }
        for pair in all_pairs()
    ]


def as_table(coverage: Mapping[str, int]) -> RenderableType:
    """Return a triangle with the number of runs for each pair, followed by the reasons of the exclusions."""
    pairs = as_json(coverage)
    names = list(dict.fromkeys(name for pair in pairs for name in pair["features"]))
    table = Table("", *(name[:4] for name in names[:-1]), box=None, padding=(0, 1, 0, 0))
    for name in names[1:]:
        row = (pair for pair in pairs if pair["features"][1] == name)
        table.add_row(name, *("-" if pair["reason"] else str(pair["runs"]) for pair in row))
    states = Counter(pair["state"] for pair in pairs)
    totals = ", ".join(f"{states[state]} {state}" for state in ("met", "missed", "excluded"))
    return Group(
        Text(f"\npairs of features: {totals}. Runs in which both took effect:"),
        table,
        *(
            Text(f"excluded: {' and '.join(pair['features'])}: {pair['reason']}")
            for pair in pairs
            if pair["reason"]
        ),
    )
