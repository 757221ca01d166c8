"""One-line descriptions of faults for traces and plots, such as `kill n1, n3, down for 250ms`."""

from dataclasses import fields
from string import Formatter
from typing import Any

from msgspec.structs import asdict

from jepsen_like import faults
from jepsen_like.faults import AnyFault, FixtureOnly
from raftlog.core.ids import Micros
from raftlog.testing.network import NetworkConditions


def fault_text(fault: AnyFault) -> str:
    """Describe a fault and its duration, but not its start time."""
    text = short_fault_text(fault)
    if isinstance(fault, faults.IsolatedLeader):
        text += f", each for {span_text(fault.alone)}"
    if down := getattr(fault, "down", 0):
        condition = " if it ends" if isinstance(fault, faults.DiskFails | faults.Failpoint) else ""
        text += f", down for {span_text(down)}{condition}"
    if span := getattr(fault, "span", 0):
        text += f" for {span_text(span)}"
    return text


def short_fault_text(fault: AnyFault | FixtureOnly) -> str:
    """Describe a fault without its start time and duration."""
    return _Formatter().format(fault.text, **asdict(fault))


class _Formatter(Formatter):
    """Fills in the template `Fault.text`."""

    def format_field(self, value: Any, format_spec: str) -> str:
        if format_spec == "span":
            return span_text(value)
        if format_spec == "sides":
            return " | ".join(map(", ".join, value))
        if isinstance(value, tuple | list | set | frozenset):
            return ", ".join(value)
        if isinstance(value, NetworkConditions):
            return network_conditions_text(value)
        return format(getattr(value, "__name__", value), format_spec)


def span_text(micros: Micros) -> str:
    """Format a duration as `1.5s` or `250ms`."""
    return f"{micros / 1_000_000:g}s" if micros >= 1_000_000 else f"{micros / 1_000:g}ms"


def network_conditions_text(conditions: NetworkConditions) -> str:
    """Describe the network conditions that differ from the defaults, or return `calm` if none differ."""
    unusual = [
        f"{field.name} {_format_value(getattr(conditions, field.name))}"
        for field in fields(conditions)
        if getattr(conditions, field.name) != field.default
    ]
    return ", ".join(unusual) or "calm"


def _format_value(value: tuple[int, int] | int | float) -> str:
    match value:
        case (low, high):
            return f"{span_text(low)} to {span_text(high)}"
        case float():
            return f"{value:.1%}"
        case _:
            return span_text(value)
