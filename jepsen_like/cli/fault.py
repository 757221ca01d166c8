"""`raftlog fault`: starts and heals faults in a `raftlog cluster --faults`. Subcommands are the fixtures' methods."""

import inspect
import math
import select
import shlex
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import click
import msgspec
from rich.text import Text

from jepsen_like.cli import fault_protocol as protocol
from jepsen_like.faults.spelling import public_name
from jepsen_like.injection.chaos import new_seed
from jepsen_like.injection.methods import ApplicationFaults, FaultValues
from raftlog.cli.exit_codes import CommandFailed, Exit
from raftlog.cli.invocation import Invocation, json_option
from raftlog.cli.local_nodes import directory_option
from raftlog.cli.parameters import Seconds
from raftlog.cli.terminal import print_note, spinner
from raftlog.util.annotations import signature_of

_MAX_SECONDS = 365 * 86_400
_DURATION = Seconds(0, _MAX_SECONDS, min_open=True)
_for = click.option("--for", "seconds", type=_DURATION, help="End the fault after this time, or at Ctrl-C.")
_app = click.option(
    "--app", type=str.lower, metavar="NAME", default=protocol.APPLICATION, help="The application."
)
_seed = click.option("--seed", type=click.IntRange(0, 1 << 62), help="Repeat the random choices.")


class _FaultGroup(click.Group):
    """The subcommands of `raftlog fault`, whose names may also have hyphens."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return super().get_command(ctx, public_name(cmd_name))


@click.group("fault", cls=_FaultGroup)
def fault() -> None:
    """Start and heal faults in a local cluster.

    The cluster must run with `raftlog cluster --faults`. A fault lasts until `raftlog fault heal`, unless you give
    --for. Nodes are n1, n2 and so on, `leader`, or `leader:NAME` for another state machine. Without NODES, a fault
    applies to all nodes. Separate the nodes of one side, ORIGINS or TARGETS with commas. Names may have hyphens in
    place of underscores.

    An application's faults affect only its own addresses, not the console's. The cluster's --http-port and
    --front-end-port set the application's ports. These nodes have no TLS, and Ctrl-C heals their faults before they
    stop. See `raftlog docs faults`.
    """


@fault.command("heal")
@directory_option
@json_option
@click.pass_obj
def heal(invocation: Invocation, directory: Path) -> None:
    """End all faults, and wait until the cluster has recovered."""
    _run(invocation, directory, protocol.Heal(), None)


@fault.command("list")
@directory_option
@json_option
@click.pass_obj
def list_faults(invocation: Invocation, directory: Path) -> None:
    """Show the faults that have not ended."""
    active = _ask(directory, protocol.Describe()).active
    invocation.report({"active": active}, *map(Text, active or ["no fault is active"]))


@fault.command("timeline")
@directory_option
@json_option
@click.pass_obj
def timeline(invocation: Invocation, directory: Path) -> None:
    """Show the latest faults and the applications' calls."""
    lines = _ask(directory, protocol.Describe()).timeline.splitlines()
    invocation.report({"timeline": lines}, *map(Text, lines or ["there was no fault or call yet"]))


@fault.command("application")
@click.argument("name", type=str.lower, default=protocol.APPLICATION)
@directory_option
@json_option
@click.pass_obj
def application(invocation: Invocation, name: str, directory: Path) -> None:
    """Show an application's addresses, or create addresses for a new NAME."""
    addresses = _ask(directory, protocol.AddApplication(name)).applications[name]
    invocation.report(msgspec.to_builtins(addresses), Text(str(addresses)))


@fault.command("chaos")
@click.argument("faults", nargs=-1)
@_seed
@click.option(
    "--interval", type=_DURATION, default="5s", show_default=True, help="The mean time between faults."
)
@_for
@directory_option
@json_option
@click.pass_obj
def chaos(
    invocation: Invocation,
    faults: tuple[str, ...],
    seed: int | None,
    interval: float,
    seconds: float | None,
    directory: Path,
) -> None:
    """Inject one random fault after another until Ctrl-C. The cluster's terminal shows each fault."""
    request = protocol.RunChaos(_split(*faults), new_seed() if seed is None else seed, interval)
    _run(invocation, directory, request, seconds or math.inf)


def _add_command(
    method: str, *parameters: click.Parameter, is_lasting: bool = True, is_random: bool = False
) -> None:
    """Add the subcommand for a fixture's method. Its arguments are positional, and its options are keywords."""
    function = getattr(FaultValues, method)

    @click.pass_obj
    def inject(
        invocation: Invocation,
        /,
        directory: Path,
        seconds: float | None = None,
        app: str = "",
        seed: int | None = None,
        **given: Any,
    ) -> None:
        arguments = list[object]()
        for parameter in parameters:
            if isinstance(parameter, click.Argument):
                value = given.pop(str(parameter.name))
                arguments += value if parameter.nargs < 0 else [value]
        values = FaultValues(_ask(directory, protocol.Describe()).nodes, app)
        try:
            faults = function(values, *arguments, **given)
        except ValueError as error:
            raise click.UsageError(str(error)) from None
        request = protocol.Inject(
            faults, is_held=seconds is not None, seed=new_seed() if seed is None else seed
        )
        _run(invocation, directory, request, seconds)

    defaults = signature_of(function).parameters
    for parameter in parameters:
        if isinstance(parameter, click.Option):
            parameter.default, parameter.show_default = defaults[str(parameter.name)].default, True
    summary = (inspect.getdoc(function) or "").partition("Example:")[0]
    command = click.Command(method, params=list(parameters), callback=inject, help=summary)
    for option in (
        *[_app] * hasattr(ApplicationFaults, method),
        *[_for] * is_lasting,
        *[_seed] * is_random,
        directory_option,
        json_option,
    ):
        option(command)
    fault.add_command(command)


def _split(*words: str) -> tuple[str, ...]:
    return tuple(" ".join(words).lower().replace(",", " ").split())


def _nodes() -> click.Argument:
    return click.Argument(["nodes"], nargs=-1, callback=lambda _, __, words: _split(*words))


def _links() -> list[click.Argument]:
    return [click.Argument(["origins"], type=_split), click.Argument(["targets"], type=_split, default="")]


def _add_fault_commands() -> None:
    def duration(flag: str, help: str) -> click.Option:
        return click.Option([flag], type=_DURATION, help=help)

    def jitter() -> click.Option:
        return click.Option(["--jitter"], metavar="DURATION", help="The limit of a further, random delay.")

    for method in ("kill", "stop", "pause", "disk_full", "disk_stall", "reject_subscribers"):
        _add_command(method, _nodes())
    for method in ("damage", "wipe"):
        _add_command(method, click.Argument(["node"], type=str.lower))
    for method in ("lose_request", "lose_response"):
        times = click.Option(["--times"], type=click.IntRange(1, 1 << 62), help="The number of calls.")
        share = click.Option(
            ["--share"], type=float, help="Lose this share of the calls instead, such as 0.1."
        )
        _add_command(method, click.Argument(["call"], default=""), times, share, is_random=True)
    _add_command("partition", click.Argument(["sides"], nargs=-1, required=True, type=_split))
    _add_command("one_way", *_links())
    _add_command("slow_link", *_links(), duration("--delay", "The extra time."))
    loss = click.Option(["--loss"], type=float, help="The share of lost messages.")
    delay = duration("--delay", "The time that each message takes.")
    _add_command("squall", delay, jitter(), loss, is_random=True)
    _add_command("disk_slow", _nodes(), duration("--latency", "The extra time per sync."))
    _add_command(
        "wall_jump", _nodes(), click.Option(["--by"], metavar="[-]DURATION", help="The error of the clock.")
    )
    _add_command("drift", _nodes(), click.Option(["--rate"], type=float, help="The speed of the clock."))
    _add_command("rolling_upgrade", click.Argument(["to"], metavar="MODULE:CLASS"), _nodes())
    _add_command("compact_events", is_lasting=False)
    _add_command("cut_off")
    responses = click.Option(["--responses"], is_flag=True, help="Delay the responses instead.")
    _add_command("delay", click.Argument(["by"], metavar="DURATION"), responses, jitter(), is_random=True)
    _add_command("reset_connections", is_lasting=False)
    _add_command(
        "expire_sessions", click.Option(["--during"], metavar="METHOD", help="The command."), is_lasting=False
    )


_add_fault_commands()


def _run(
    invocation: Invocation, directory: Path, request: protocol.FaultRequest, seconds: float | None
) -> None:
    """Send a request, hold its faults for `seconds`, and print the outcome."""
    with _connection(directory, request) as (connection, receive):
        response = receive()
        if seconds is not None:
            print_note(response.done)
            with suppress(KeyboardInterrupt), spinner("Ctrl-C ends the fault"):
                select.select([connection], [], [], min(seconds, _MAX_SECONDS))
            with suppress(OSError):
                connection.shutdown(socket.SHUT_WR)
            response = receive()
    invocation.report({"done": response.done, "active": response.active}, Text(response.done))


def _ask(directory: Path, request: protocol.FaultRequest) -> protocol.FaultResponse:
    with _connection(directory, request) as (_, receive):
        return receive()


@contextmanager
def _connection(
    directory: Path, request: protocol.FaultRequest
) -> Iterator[tuple[socket.socket, Callable[[], protocol.FaultResponse]]]:
    """Send a request. Yield its connection, and a function that returns the next response or raises `CommandFailed`."""

    def receive() -> protocol.FaultResponse:
        with spinner("waiting for the cluster"):
            line = responses.readline()
        if not line:
            raise CommandFailed("the cluster has closed the connection: see its terminal", Exit.UNREACHABLE)
        if (response := msgspec.json.decode(line, type=protocol.FaultResponse)).error:
            raise CommandFailed(response.error)
        return response

    if directory.parent.name == "apps" and (directory.parent.parent / protocol.SOCKET_LINK).is_symlink():
        directory = directory.parent.parent  # the directory of an application
    with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as responses:
        try:
            connection.connect(str((directory / protocol.SOCKET_LINK).readlink()))
        except OSError:
            start = f"raftlog cluster --dir {shlex.quote(str(directory))} --faults"
            raise CommandFailed(
                f"no cluster in {directory} accepts faults: start it with `{start}`", Exit.UNREACHABLE
            ) from None
        connection.sendall(msgspec.json.encode(request) + b"\n")
        yield connection, receive
