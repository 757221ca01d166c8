"""Lists the functions that took the most time in each process, from the profiles of `bench.peers --profile`."""

import pathlib
import pstats
from collections.abc import Iterator
from typing import cast

import msgspec
from rich.table import Table

from bench.harness.command import table


class FunctionTime(msgspec.Struct, frozen=True):
    """The main-thread CPU time of one function in a profile. Profiler overhead inflates short calls."""

    function: str
    calls: int
    own_seconds: float
    """Time in the function itself, without the functions it called."""
    all_seconds: float


Entry = tuple[int, int, float, float, object]
"""An entry of pstats for a function: calls, calls without recursion, own and cumulated seconds, callers."""


def slowest_functions(profile: pathlib.Path, count: int) -> list[FunctionTime]:
    """Return the `count` functions with the most time, excluding callees."""
    # `stats` is missing in the type stubs, but widely used.
    entries = cast(dict[tuple[str, int, str], Entry], pstats.Stats(str(profile)).stats)  # type: ignore[attr-defined]
    rows = [
        FunctionTime(_place(*where), calls, own, cumulated)
        for where, (_, calls, own, cumulated, _) in entries.items()
    ]
    return sorted(rows, key=lambda spent: -spent.own_seconds)[:count]


def profile_tables(directory: pathlib.Path, count: int = 25) -> Iterator[Table]:
    """Yield a table of the slowest functions for each `*.prof` file in `directory`."""
    for profile in sorted(directory.glob("*.prof")):
        shown = table(profile.stem, ["function"], ["calls", "own s", "with callees s"])
        for spent in slowest_functions(profile, count):
            shown.add_row(
                spent.function, f"{spent.calls:,}", f"{spent.own_seconds:.3f}", f"{spent.all_seconds:.3f}"
            )
        yield shown


def _place(file: str, line: int, function: str) -> str:
    if file == "~":
        return function
    return f"{'/'.join(pathlib.PurePath(file).parts[-2:])}:{line} {function}"
