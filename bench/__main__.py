"""`python -m bench`: the benchmark of breadth. Exits with code 1 if a section failed."""

import pathlib
import sys

import click
import msgspec

from bench.breadth.comparison import run_section
from bench.breadth.meter import Size
from bench.breadth.results import tables
from bench.breadth.sections import SECTIONS
from bench.harness.command import ProgressBar, command, directory_option, print_result, scratch_directory

_HERE = pathlib.Path(__file__).parent.parent


@command(epilog="\b\n" + "\n".join(f"{name:12}{summary}" for name, summary in SECTIONS.items()))
@click.argument("sections", nargs=-1, type=click.Choice(list(SECTIONS)), metavar="[SECTION]...")
@click.option(
    "--against",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=pathlib.Path),
    metavar="CHECKOUT",
    help="Also measure this checkout's nodes and client, in alternation.",
)
@click.option(
    "--scale",
    type=click.FloatRange(0, min_open=True),
    default=1.0,
    show_default=True,
    help="Multiply the numbers of rows and calls, and the durations.",
)
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True)
@directory_option
@click.option(
    "--json", "wants_json", is_flag=True, help="One line of JSON for each section instead of tables."
)
def main(
    *,
    sections: tuple[str, ...],
    against: pathlib.Path | None,
    scale: float,
    rounds: int,
    place: pathlib.Path | None,
    wants_json: bool,
) -> None:
    """Time raftlog's features through each interface, as processor time and as ratios to baselines of the same run.

    Create a checkout to compare with by `git worktree add --detach ../before COMMIT`. To see the noise, compare this
    checkout with itself. `python -m bench.peers` compares raftlog with etcd.
    """
    if against and not (against / "raftlog" / "__main__.py").is_file():
        raise click.BadParameter(f"{against} is not a raftlog checkout: it has no raftlog/__main__.py")
    checkouts, has_failed = [_HERE, against] if against else [_HERE], False
    for section in sections or SECTIONS:
        with scratch_directory(place) as directory, ProgressBar() as bar:
            result = run_section(section, checkouts, Size(scale, rounds), directory, bar)
        if wants_json:
            click.echo(msgspec.json.encode(result))
        else:
            print_result(result, tables(result), wants_json=False)
        has_failed |= bool(result.failures)
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
