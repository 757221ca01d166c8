"""The catalogue of what nodes report: metrics, alerts, conditions, skipped checks and log events.

Every entry is read from the source that defines it, so the catalogue cannot fall behind the code.
"""

import re
from collections.abc import Iterator
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from raftlog.node.reporting.conditions import Notice, Problem
from raftlog.node.reporting.skipped_checks import KNOWN_CHECKS
from raftlog.server.http.metrics import ServerMetrics, families
from raftlog.util.log_events import LogEvent
from raftlog.util.syntax_trees import attribute_docstrings

_ALERTS = Path(__file__).parents[1] / "http" / "monitoring" / "alerts.yml"
_TEMPLATE = re.compile(r"\{\{[^$]*\$(?:labels\.)?(\w+).*?\}\}")
"""A placeholder in an alert's text, and the name of its label or `value`."""
_SUFFIXES = {"counter": "_total", "info": "_info"}


class CatalogueEntry(NamedTuple):
    """One name that an operator may meet, with its meaning."""

    section: str
    """The heading under which the entry is listed, such as "Metrics" or "Alerts"."""
    name: str
    text: str
    """One line of Markdown."""


def catalogue_entries() -> Iterator[CatalogueEntry]:
    """Yield all entries, section by section."""
    yield from _metrics()
    yield from _alerts()
    yield from _members("Problems", Problem)
    yield from _members("Notices", Notice)
    for name, (unnoticed, end) in KNOWN_CHECKS.items():
        text = f"Without this check, {unnoticed}. The warning ends {end}."
        yield CatalogueEntry("Skipped checks", name, text)
    yield from _members("Log events", LogEvent)


def _metrics() -> Iterator[CatalogueEntry]:
    for family in families(ServerMetrics(labels={}, serving=False, node=None)):
        name = family.name + _SUFFIXES.get(family.type, "")
        labels = ", ".join(f"`{label}`" for label in getattr(family, "_labelnames", ()))
        kind = family.type.capitalize() + (f", by {labels}" if labels else "")
        yield CatalogueEntry("Metrics", name, f"{kind}. {family.documentation}")


def _alerts() -> Iterator[CatalogueEntry]:
    """Read the shipped rules. raftlog does not depend on a YAML parser; a test compares the result with PyYAML's."""
    source = re.sub(r"(?m)^ *#.*\n", "", _ALERTS.read_text(encoding="utf-8"))
    for rule in source.split("- alert: ")[1:]:
        name, *parts = re.split(r"(?m)^ +(expr|for|labels|severity|annotations|summary|description):", rule)
        fields = {
            key: " ".join(value.split()).removeprefix(">- ").removeprefix('"').removesuffix('"')
            for key, value in zip(parts[::2], parts[1::2], strict=True)
        }
        when = f"after {fields['for']} of" if "for" in fields else "on"
        text = f"{fields['severity'].capitalize()}. {fields['summary']} {fields['description']}"
        text = _TEMPLATE.sub(r"`\1`", text)
        yield CatalogueEntry("Alerts", name.strip(), f"{text} Fires {when} `{fields['expr']}`.")


def _members(section: str, names: type[StrEnum]) -> Iterator[CatalogueEntry]:
    for member, text in attribute_docstrings(names):
        yield CatalogueEntry(section, names[member].value, " ".join(text.split()))
