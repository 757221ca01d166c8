"""`python -m bench.rollback CHECKOUT`: what transactions cost an ordinary class, beside another checkout."""

import os
import pathlib
import subprocess
import sys
from contextlib import ExitStack

import click
import msgspec
import uvloop

from bench.against import Comparison, compare
from bench.cluster import RaftlogNodes
from bench.command import (
    ProgressBar,
    command,
    directory_option,
    json_option,
    print_result,
    scratch_directory,
    table,
)
from bench.workload import Callers, Span

_HERE = pathlib.Path(__file__).parent
_CLASSES = {"a class with a dict": "ordinary:Values", "kv": "kv"}


class Result(msgspec.Struct, frozen=True):
    here: dict[str, float]
    """The best figures of this checkout in one process, in seconds or bytes. `there` has the other checkout's."""
    there: dict[str, float]
    writers: dict[str, Comparison]
    """The rates of 64 writers on three nodes, by class."""


def _measure_in_process(checkout: pathlib.Path, entries: int) -> dict[str, float]:
    run = subprocess.run(
        [sys.executable, "-P", str(_HERE / "ordinary.py"), str(entries)],
        env=os.environ | {"PYTHONPATH": str(checkout)},
        stdout=subprocess.PIPE,
        check=True,
    )
    return msgspec.json.decode(run.stdout, type=dict[str, float])


def _compare_writers(
    checkout: pathlib.Path, machine: str, rounds: int, place: pathlib.Path | None
) -> Comparison:
    with ExitStack() as stack:
        home = stack.enter_context(scratch_directory(place))
        (home / "ordinary.py").write_bytes((_HERE / "ordinary.py").read_bytes())
        clusters = [
            stack.enter_context(
                RaftlogNodes(
                    stack.enter_context(scratch_directory(place)),
                    flags=("--machine", machine),
                    source=source,
                    working_directory=home,
                )
            )
            for source in (_HERE.parent, checkout)
        ]
        [comparison] = uvloop.run(compare(clusters, [Callers(64)], rounds, Span(warm=0.15, seconds=0.5)))
    return comparison


def _format(name: str, figure: float) -> str:
    if name.startswith("bytes"):
        return f"{figure:,.0f}"
    return f"{figure * 1e6:,.1f} µs" if figure < 1e-3 else f"{figure * 1e3:,.0f} ms"


@command()
@click.argument("checkout", type=click.Path(exists=True, file_okay=False, path_type=pathlib.Path))
@click.option("--entries", type=click.IntRange(10_000), default=1_000_000, show_default=True)
@click.option(
    "--rounds", type=click.IntRange(1), default=20, show_default=True, help="Rounds of the writers."
)
@directory_option
@json_option
def main(
    *, checkout: pathlib.Path, entries: int, rounds: int, place: pathlib.Path | None, wants_json: bool
) -> None:
    """Time a dict of dataclasses in one process, and 64 writers on three nodes, here and in CHECKOUT."""
    checkout = checkout.resolve()
    with ProgressBar() as progress:
        progress.begin("one process", 4 + len(_CLASSES))
        runs = []
        for source in (_HERE.parent, checkout) * 2:
            runs.append(_measure_in_process(source, entries))
            progress.advance("one process")
        writers = {}
        for name, machine in _CLASSES.items():
            writers[name] = _compare_writers(checkout, machine, rounds, place)
            progress.advance("writers")
    here, there = ({name: min(run[name] for run in runs[side::2]) for name in runs[0]} for side in (0, 1))
    shown = table(f"{entries:,} objects", [""], ["here", "there", "ratio"])
    for name, figure in here.items():
        shown.add_row(name, _format(name, figure), _format(name, there[name]), f"{figure / there[name]:.2f}")
    for name, row in writers.items():
        shown.add_row(
            f"64 writers a second, {name}", f"{row.here:,.0f}", f"{row.there:,.0f}", f"{row.speed.median:.2f}"
        )
    print_result(Result(here, there, writers), [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
