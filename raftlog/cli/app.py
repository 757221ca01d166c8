"""The top-level `raftlog` command group, which loads subcommands lazily and turns errors into exit codes."""

import errno
import io
import os
import sys
import traceback
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pkgutil import resolve_name
from typing import TYPE_CHECKING, Any

import click

from raftlog.cli.exit_codes import CommandFailed, Exit, exit_code_of
from raftlog.cli.plugins import _BUNDLED_PLUGINS, add_on_commands, plugin_command, plugins
from raftlog.cli.plugins import ENTRY_POINT_GROUP as ENTRY_POINT_GROUP
from raftlog.util.process import hash_seed
from raftlog.util.process.process_exit import exit_despite_threads
from raftlog.util.text import printable
from raftlog.util.version import __version__

# `--help` and `--version` must not wait for asyncio and the client, so the functions below import what they need.
if TYPE_CHECKING:
    from raftlog.cli.invocation import Invocation

_COMMANDS_BY_TASK = {
    "Develop": {
        "new": "Write a small project with a store and its tests.",
        "cluster": "Run a cluster on this host; --reload deploys on save.",
        "call": "Call any method of a state machine, or list the methods.",
        "status": "Show every node: role, term, indexes, lag.",
        "tables": "List the tables of a state machine, or the rows of a table.",
        "kill": "Kill the leader, or another node, of a local cluster.",
        "restart": "Restart the nodes of a local cluster one at a time.",
        "fault": "Start and heal faults in a local cluster.",
        "demo": "Watch three nodes survive a leader crash under load.",
        "docs": "Read and search the manual.",
    },
    "Use the ready-made state machines": {
        "kv": "Read and write the key-value store.",
        "sql": "Run SQL statements, or open an SQL shell.",
        "lock": "Run a command on one host at a time.",
        "topics": "Run a local cluster for Kafka clients, and manage topics.",
    },
    "Set up a cluster": {
        "serve": "Run one node.",
        "init": "Form a cluster from waiting nodes.",
        "cert": "Create a certificate authority and TLS certificates.",
        "token": "Generate a token for a client without a certificate.",
        "version": "Show the version.",
    },
    "Operate a cluster": {
        "member": "Show, add, remove and replace members of a running cluster.",
        "machine": "List, add and remove the state machines of a cluster.",
        "placement": "Show, pause and steer the moves of replicas between nodes.",
        "transfer": "Transfer leadership to another node.",
        "check-release": "Check a new release against the cluster before you deploy.",
        "may-stop": "Check whether a node may be stopped now.",
        "timers": "List pending timers, or resume them after a restore.",
        "handlers": "Show the backlog of event handlers, or skip an event.",
        "snapshot": "Make nodes take a snapshot now.",
        "compare": "Check that all nodes have the same state.",
    },
    "Back up, and read the past": {
        "backup": "Back up a running cluster, or verify a backup.",
        "export": "Write the tables of a state machine to an SQLite file.",
        "archive": "Archive a cluster continuously, to disk or object storage.",
        "restore": "Create new nodes from a backup or an archive.",
        "at": "Query a state machine as it was at a past moment.",
        "history": "List, search and replay the commands in an archive.",
    },
    "Repair": {
        "dismiss": "End the notices that you have read. No data changes.",
        "accept": "Give up acknowledged state that a replay does not reproduce.",
        "skip": "Make a stopped node skip a command that cannot be applied.",
        "readdress": "Set new member addresses on a stopped node.",
        "salvage": "Back up a survivor of a cluster that lost its quorum.",
        "log": "Dump or verify the log files of a stopped node.",
    },
}
"""The sections of `--help`, the everyday ones first. With these summaries, `--help` imports no command."""
_OWN_COMMANDS = [name for commands in _COMMANDS_BY_TASK.values() for name in commands]
_FOLDERS = {
    **dict.fromkeys(("new", "cluster", "kill", "restart", "demo", "docs"), "develop."),
    **dict.fromkeys(("dismiss", "accept", "skip", "readdress", "log"), "repair."),
}
"""The subpackages of `raftlog.cli.commands`, by the commands that they hold."""

_WRITE_ERRORS = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EBADF)
"""Error numbers that are blamed on standard output if the `OSError` has no file name."""


@contextmanager
def _exit_on_broken_pipe() -> Iterator[None]:
    """Exit with code 0 on a broken pipe, as in `raftlog ... | head`. Click would exit with 1."""
    try:
        yield
    except BrokenPipeError:
        raise click.exceptions.Exit(Exit.OK) from None


class LazyCommandGroup(click.Group):
    """A click group of the built-in commands and plugins, each imported only when it is used."""

    def make_context(self, *args: Any, **extra: Any) -> click.Context:
        """Parse the arguments. Click prints `--help` during this step, so the pipe can break here too."""
        with _exit_on_broken_pipe():
            return super().make_context(*args, **extra)

    def invoke(self, ctx: click.Context) -> Any:
        with _exit_on_broken_pipe():
            return super().invoke(ctx)

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names of all commands, built-in commands first."""
        return [*_OWN_COMMANDS, *sorted(set(plugins()) - set(_OWN_COMMANDS))]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return the command with this name, or None if there is no such command."""
        if cmd_name in _OWN_COMMANDS and cmd_name not in _BUNDLED_PLUGINS:
            own = f"raftlog.cli.commands.{_FOLDERS.get(cmd_name, '')}{cmd_name.replace('-', '_')}:command"
            command = resolve_name(add_on_commands(cmd_name).get(cmd_name, own))
            assert isinstance(command, click.Command), f"{cmd_name} is not a click command"
            return command
        return plugin_command(cmd_name)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the commands for `--help`, grouped by task."""
        added = {name: self.get_command(ctx, name) for name in self.list_commands(ctx)[len(_OWN_COMMANDS) :]}
        summaries = {name: "" if each is None else each.get_short_help_str() for name, each in added.items()}
        width = max(map(len, _OWN_COMMANDS))
        for task, commands in {**_COMMANDS_BY_TASK, "From other packages": summaries}.items():
            if commands:
                with formatter.section(task):
                    formatter.write_dl([(name.ljust(width), summary) for name, summary in commands.items()])


@click.group(cls=LazyCommandGroup, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, message="raftlog %(version)s")
@click.option("--debug", is_flag=True, help="Show the traceback of an error (also: RAFTLOG_DEBUG=1).")
@click.pass_context
def app(ctx: click.Context, debug: bool) -> None:
    """Run and manage a replicated, durable log and the state machines that read it.

    `raftlog docs cli` explains what all commands share. To see gRPC's own log, for example when a TLS handshake
    fails, set GRPC_VERBOSITY=INFO.
    """
    from raftlog.cli.invocation import Invocation

    invocation = ctx.ensure_object(Invocation)
    invocation.debug = invocation.debug or debug
    if ctx.invoked_subcommand in ("backup", "check-release", "export", "restore", "salvage", "at", "history"):
        ctx.with_resource(invocation.clean_up_on_sigterm())


_BARE_OPTIONS = ["--help"], ["-h"], ["--version"]
_REPLAYING_COMMANDS = frozenset(
    ("archive", "at", "backup", "check-release", "export", "history", "restore", "salvage")
)
"""The commands that apply entries on the main thread. Others start users' programs, which would inherit the limit."""


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the `raftlog` command and exit the process with its exit code."""
    # Escape characters that the encoding lacks, as standard error does.
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")
    words = list(sys.argv[1:] if arguments is None else arguments)
    if words not in _BARE_OPTIONS:
        from raftlog.machine.typed_machine import defer_ready_made_tables

        defer_ready_made_tables()
    if _REPLAYING_COMMANDS.intersection(words[:1]):
        from raftlog.util.process.process_limits import enlarge_main_stack

        enlarge_main_stack()
    code = run(words)
    if words and words[0] in _OWN_COMMANDS:  # those of other packages may rely on their threads
        exit_despite_threads(code)
    sys.exit(code)


def run(arguments: list[str]) -> int:
    """Run the `raftlog` command, print any error as one sentence, and return the exit code."""
    invocation = None if arguments in _BARE_OPTIONS else _new_invocation()
    try:
        code: object = app.main(arguments, prog_name="raftlog", standalone_mode=False, obj=invocation)
        return code if isinstance(code, int) else Exit.OK
    except click.Abort, KeyboardInterrupt:
        return Exit.INTERRUPTED
    except hash_seed.RestartWanted as wanted:
        hash_seed.restart(wanted.seed, wanted.flags)
    except Exception as error:  # noqa: BLE001 - every error ends as one sentence and an exit code
        invocation = invocation or _new_invocation()
        # An error in the flags is raised before --json was evaluated.
        invocation.json |= isinstance(error, click.UsageError) and "--json" in arguments
        with suppress(OSError):  # the exit code still reports the failure
            _print_error(error, invocation)
        return exit_code_of(error)
    finally:
        _drop_unwritten_output()


def _new_invocation() -> "Invocation":
    from raftlog.cli.invocation import Invocation

    return Invocation()


def _drop_unwritten_output() -> None:
    """Discard buffered output that cannot be written. Python would retry at exit and print an error."""
    for stream in (sys.__stdout__, sys.__stderr__):
        if stream is None:  # closed before the start
            continue
        try:
            stream.flush()
        except OSError:
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def _print_error(error: Exception, invocation: "Invocation") -> None:
    from raftlog.cli.invocation import DEFAULT_ADDRESS, NODES_VARIABLE
    from raftlog.cli.output import print_json

    if invocation.debug:
        traceback.print_exception(error)
    if isinstance(error, click.exceptions.NoArgsIsHelpError):
        click.echo(error.format_message(), err=True)
        return
    text = printable(
        error.format_message() if isinstance(error, click.ClickException) else _error_message(error)
    )
    click.echo(f"raftlog: {text}", err=True)
    if isinstance(error, click.UsageError) and error.ctx is not None:
        click.echo(f"Try '{error.ctx.command_path} --help'.", err=True)
    if exit_code_of(error) == Exit.UNREACHABLE and DEFAULT_ADDRESS in text:
        click.echo(
            f"If the nodes are not at {DEFAULT_ADDRESS}, name them with --dir, by address, or in "
            f"{NODES_VARIABLE}.",
            err=True,
        )
    if invocation.json:
        partial_results = error.partial_results if isinstance(error, CommandFailed) else {}
        print_json({**partial_results, "error": text, "exit": int(exit_code_of(error))})


def _error_message(error: Exception) -> str:
    from raftlog.machine.errors import MachineError

    text = " ".join(str(error).split())
    if isinstance(error, MachineError):
        return f"the state machine rejected the request: {text}"
    if isinstance(error, OSError) and error.strerror:
        subject = error.filename or (
            "standard output" if error.errno in _WRITE_ERRORS else "operating system error"
        )
        return f"{subject}: {error.strerror}"
    is_raftlog_error = type(error).__module__.partition(".")[0] == "raftlog"
    if is_raftlog_error and text:
        return text
    return f"{type(error).__name__}: {text} (this is a bug; --debug shows the traceback)"
