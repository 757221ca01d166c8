"""`Figures`: declares how the status, the console and the metrics show one kind of rows, such as archives.

`raftlog.admin.reports.status.FIGURES` lists the kinds. The code that renders them loops over that list.

Warnings are derived from all nodes' responses, because a single node may be out of date.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import msgspec


class Gauges[Row](msgspec.Struct, frozen=True, kw_only=True):
    """The metrics that a node exports for each of its own rows."""

    labels: Mapping[str, Callable[[Row], str]]
    values: Sequence[tuple[str, str, Callable[[Row], float | None]]]
    """Each metric's name, help text and value. None gives no sample."""


class Figures[Row](msgspec.Struct, frozen=True, kw_only=True):
    """One kind of rows that nodes report."""

    key: str
    """The key in `raftlog status --json`. With `gauges`, also the field of `NodeStatus` that has a node's own rows."""
    collect: Callable[[Iterable[object]], Sequence[Row]]
    """Merges the nodes' responses, some of which may be errors, into the cluster's rows."""
    describe: Callable[[Sequence[Row]], Iterable[str]]
    """Yields the lines that the status and the console always show."""
    warn: Callable[[Sequence[Row]], Iterable[str]]
    """Yields a sentence for each figure that needs an operator."""
    as_json: Callable[[Row], object] = msgspec.to_builtins
    is_ready: Callable[[Row], bool] = lambda row: True
    """`raftlog status --wait` waits until this holds for all rows."""
    gauges: Gauges[Any] | None = None
