"""`python -m bench.simulate CHECKOUT`: compare the processor time of the default `simulate` with another checkout's."""

import os
import pathlib
import resource
import subprocess
import sys

import click
import msgspec

from bench.command import command, json_option, print_result, scratch_directory, table
from bench.figures import Range, range_of

_HERE = pathlib.Path(__file__).parent.parent
_CLASSES = ("DictShop", "TableShop")


class Comparison(msgspec.Struct, frozen=True):
    """The processor time of one class on both checkouts, with imports and child processes."""

    machine: str
    here: float
    """Median seconds of this checkout; `there` is the other checkout's."""
    there: float
    ratio: Range
    """This checkout divided by the other within a round."""


def compare(machine: str, checkout: pathlib.Path, rounds: int, *, in_test_file: bool) -> Comparison:
    """Simulate a class of `bench.shops` on both checkouts, in alternating rounds."""
    program = f"import jepsen_like, shops; jepsen_like.simulate(shops.{machine})"
    with scratch_directory() as folder:
        head = "from jepsen_like import simulate\n" if in_test_file else ""
        (folder / "shops.py").write_text(head + (_HERE / "bench" / "shops.py").read_text())
        for source in (_HERE, checkout):  # writes the bytecode
            _processor_seconds(
                "import jepsen_like.user.checked_run, jepsen_like.user.simulate", source, folder
            )
        pairs = [
            (_processor_seconds(program, _HERE, folder), _processor_seconds(program, checkout, folder))
            for _ in range(rounds)
        ]
    return Comparison(
        machine,
        here=range_of(here for here, _ in pairs).median,
        there=range_of(there for _, there in pairs).median,
        ratio=range_of(here / there for here, there in pairs),
    )


def _processor_seconds(program: str, source: pathlib.Path, folder: pathlib.Path) -> float:
    environment = os.environ | {"PYTHONPATH": str(source.resolve()), "PYTHONDONTWRITEBYTECODE": ""}
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([sys.executable, "-c", program], cwd=folder, env=environment, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


@command()
@click.argument("checkout", type=click.Path(exists=True, file_okay=False, path_type=pathlib.Path))
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True)
@click.option("--in-test-file", is_flag=True, help="Let the module of the classes import `simulate` too.")
@json_option
def main(*, checkout: pathlib.Path, rounds: int, in_test_file: bool, wants_json: bool) -> None:
    """Compare the default `simulate` of two small classes in this checkout and in CHECKOUT.

    Create a checkout with `git worktree add --detach ../before COMMIT`.
    """
    if not (checkout / "jepsen_like" / "__init__.py").is_file():
        raise click.BadParameter(f"{checkout} is not a raftlog checkout: it has no jepsen_like/__init__.py")
    rows = [compare(machine, checkout, rounds, in_test_file=in_test_file) for machine in _CLASSES]
    shown = table("", ["class"], ["processor seconds", "there", "ratio"])
    for row in rows:
        shown.add_row(row.machine, f"{row.here:.1f}", f"{row.there:.1f}", f"{row.ratio.median:.2f}")
    print_result(rows, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
