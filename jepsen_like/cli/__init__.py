"""The command `python -m jepsen_like`, which imports each subcommand lazily from the module of the same name.

- Simulation: `sim`, `soak`, `replay`, `shrink`, `verify`, `explore`, `mutants`. `sim_options` has their shared
  options.
- Real processes: `real`, `rehearse`, `releases`, `report`, `record`, `against`.
- Recorded histories: `check`.

`fault` is the command `raftlog fault`. It speaks `fault_protocol` to `fault_server`, which runs
`raftlog cluster --faults`.
"""

import errno
import importlib
import os
import sys
import traceback
from collections.abc import Sequence

import click

from jepsen_like.util.exit_codes import Exit
from raftlog.util.text import printable

_COMMANDS = {
    "sim": ("jepsen_like.cli.sim:sim", "Simulate whole clusters under many seeds."),
    "replay": ("jepsen_like.cli.replay:replay", "Repeat one seed or plan: compare, trace, draw it."),
    "shrink": ("jepsen_like.cli.shrink:shrink", "Reduce a failing run to what matters."),
    "verify": ("jepsen_like.cli.verify:verify", "Repeat runs of a ledger, and compare the hashes."),
    "soak": ("jepsen_like.cli.soak:soak", "Simulate in both tiers until interrupted."),
    "explore": ("jepsen_like.cli.explore:explore", "Try every order of events in a small cluster."),
    "real": ("jepsen_like.cli.real:real", "Run real processes under faults."),
    "rehearse": ("jepsen_like.cli.rehearse:rehearse", "Run the production setup under untidy traffic."),
    "releases": ("jepsen_like.cli.releases:releases", "Release an application again and again, under load."),
    "report": ("jepsen_like.cli.report:report", "Render the pages of real runs again."),
    "record": ("jepsen_like.cli.record:record", "Print a line for each real run, or a table."),
    "mutants": ("jepsen_like.cli.mutants:mutants", "Plant known bugs, and check that they are found."),
    "against": ("jepsen_like.cli.against:against", "Check a running cluster for linearizability."),
    "check": ("jepsen_like.cli.check:check", "Check a recorded history."),
}
"""The import path and the one-line help of each subcommand."""

_DISK_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
"""The error numbers of a full disk, which are reported without a traceback."""


class Commands(click.Group):
    """A click group that imports subcommands lazily, so that a broken subcommand does not affect the others."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(_COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return the subcommand, or return None if the name is unknown."""
        if cmd_name not in _COMMANDS:
            return None
        module, _, name = _COMMANDS[cmd_name][0].partition(":")
        try:
            command = getattr(importlib.import_module(module), name)
        except (ImportError, AttributeError) as error:
            raise click.ClickException(f"the command {cmd_name} cannot be loaded: {error}") from error
        assert isinstance(command, click.Command), f"{module}:{name} is not a click command"
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands without importing them."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, text) for name, (_, text) in _COMMANDS.items()])


@click.group(cls=Commands, context_settings={"help_option_names": ["-h", "--help"]})
def app() -> None:
    """Run clusters under faults, simulated or real, and check their guarantees.

    Exit codes: 0 success, 1 something failed, 2 invalid (nothing failed, but the runs prove nothing), 3 bad usage,
    4 a bug in this program, 130 interrupted.
    """


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the command line and exit the process with the resulting code."""
    sys.exit(run(list(sys.argv[1:] if arguments is None else arguments)))


def run(arguments: list[str]) -> int:
    """Run the command line, print any error, and return the exit code."""
    try:
        code: object = app.main(arguments, prog_name="python -m jepsen_like", standalone_mode=False)
        return code if isinstance(code, int) else Exit.CLEAN
    except click.exceptions.NoArgsIsHelpError as error:
        click.echo(error.format_message(), err=True)
    except click.ClickException as error:
        message = error.format_message().replace("\n\t", " ")  # how click lists choices
        click.echo(f"jepsen_like: {printable(message)}", err=True)
        if isinstance(error, click.UsageError) and error.ctx is not None:
            click.echo(f"Try '{error.ctx.command_path} --help'.", err=True)
    except click.Abort, KeyboardInterrupt:
        return Exit.INTERRUPTED
    except SystemExit:
        return Exit.CLEAN  # click ends like this if the reader of the output has closed it
    except OSError as error:
        if error.errno not in _DISK_FULL:
            traceback.print_exception(error)
            return Exit.DEFECT
        click.echo(f"jepsen_like: {error.filename or 'standard output'}: {error.strerror}", err=True)
    except Exception as error:  # noqa: BLE001 - a defect is not reported as a failed run
        traceback.print_exception(error)
        return Exit.DEFECT
    finally:
        _discard_unwritten()
    return Exit.USAGE


def _discard_unwritten() -> None:
    """Discard buffered output that cannot be written, or Python would retry at exit and print an error."""
    if sys.__stdout__ is None:  # closed before the start
        return
    try:
        sys.__stdout__.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.__stdout__.fileno())
