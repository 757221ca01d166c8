"""`Invocation`, the context object of one `raftlog` run, and the flags that all commands share.

The shared flags select the nodes, TLS files, timeout and output format. Their values are stored on the `Invocation`
instead of being passed to each command function. Commands then call `Invocation.connect` for a client, or
`Invocation.run` for admin requests.
"""

import asyncio
import os
import signal
import threading
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Any, TypeVar

import click
import msgspec
from click.core import ParameterSource

from raftlog.cli.exit_codes import CommandFailed, Exit
from raftlog.cli.machine_choice import choose_machine, read_directory, runs_only
from raftlog.cli.output import print_json, show
from raftlog.cli.parameters import ADDRESS, DIRECTORY, FILE, TIMEOUT
from raftlog.cli.waits import reporting_delays, reporting_wait
from raftlog.client.cluster_file import ClusterFailed, ClusterFile
from raftlog.client.discovery import NODES_VARIABLE as NODES_VARIABLE
from raftlog.client.discovery import FoundCluster, NoCluster, find_cluster, find_project, start_command
from raftlog.machine.builtin.sessions import DEFAULT_TTL
from raftlog.machine.routing.naming import spec_of_class
from raftlog.machine.typed_machine import Machine
from raftlog.server import Address, BadAddress
from raftlog.transport.tls import CA_VARIABLE, BadTlsFiles, TlsFiles
from raftlog.util.process.startup import default_sigterm_handler
from raftlog.util.units import Duration

if TYPE_CHECKING:
    from raftlog.admin import Operator
    from raftlog.client import BlockingClient


DEFAULT_ADDRESS = "127.0.0.1:7001"


F = TypeVar("F", bound=Callable[..., Any] | click.Command)
T = TypeVar("T")
_CHECK_TIMEOUT = 3.0
_TLS_FIELDS = ("tls_ca", "tls_cert", "tls_key", "tls_name", "token")


@dataclass(slots=True)
class Invocation:
    """The shared flags of one `raftlog` run. Every command, including plugins, receives this as click's `obj`.

    To add a subcommand, register a click command in the entry-point group `raftlog.commands` of your
    pyproject.toml, as in `total = "shop.cli:total"`. raftlog adds `--node`, `--dir`, `--machine`, `--timeout`,
    `--json` and the TLS flags, and converts failed calls to its exit codes.

    Example:
        @click.command()
        @click.pass_obj
        def total(raftlog: Invocation) -> None:
            with raftlog.connect(Counter) as client:
                value = client.call(Counter.read)
            raftlog.answer({"total": value}, str(value))
    """

    debug: bool = field(default_factory=lambda: bool(os.environ.get("RAFTLOG_DEBUG")))
    """Whether to print the traceback of an error."""
    json: bool = False
    """Whether to print results and errors to standard output as JSON."""
    nodes: tuple[Address, ...] = ()
    directory: Path | None = None
    machine: str = ""
    """The name of the state machine to call. If empty, the state machine is selected by its class."""
    timeout: float = 10.0
    """The deadline of each call, in seconds."""
    tls_ca: Path | None = None
    tls_cert: Path | None = None
    tls_key: Path | None = None
    tls_name: str | None = None
    tls_mutual: bool = False
    token: str | None = field(default=None, repr=False)
    past: Callable[[str], Any] | None = None
    """Set by `raftlog at`: maps a class name to a stand-in client that queries an archive instead of nodes."""

    # The public interface, which plugins may use.

    @contextmanager
    def connect(
        self, machine: type[Machine], *, session_ttl: Duration = DEFAULT_TTL / 1_000
    ) -> "Iterator[BlockingClient]":
        """Yield a blocking client for the state machine of this class, or for the one that `--machine` names.

        The client is closed when the block ends.

        Raises:
            CommandFailed: no node responds, or the cluster does not have exactly one matching state machine.
        """
        from raftlog.client import BlockingClient  # a node does not need it

        if self.past is not None:
            yield self.past(machine.name)
            return
        with (
            reporting_delays(),
            BlockingClient(
                self.addresses(), tls=self.tls() or False, deadline=self.timeout, session_ttl=session_ttl
            ) as client,
        ):
            # Fast path: most clusters have one state machine, and one local read confirms its class.
            if not self.machine and runs_only(client, machine.name):
                yield client
                return
            # Status requests fail quickly and say why for each node; a call would retry until its deadline.
            first_classes = self.run(self._first_classes)
            if (name := choose_machine(client, self.machine, machine.name)) is not None:
                yield client.machine(name)
            elif others := ", ".join(sorted(first_classes - {machine.name})):
                raise CommandFailed(
                    f"this cluster runs {others}, not {machine.name}; nothing was done. This command works with a "
                    f'subclass that sets name = "{machine.name}"'
                )
            else:
                yield client

    def machine_name(self, client: "BlockingClient", machine: type[Machine]) -> str:
        """Return the name of the state machine for which `connect(machine)` has yielded `client`."""
        if (name := choose_machine(client, self.machine, machine.name)) is not None:
            return name
        return read_directory(client).machines[0].name

    def group_locations(self) -> dict[str, tuple[str | None, list[str]]]:
        """Return the names of each group's leader (or None) and of its nodes, by the group's name.

        The result is empty if the caller may not read the cluster's status.
        """
        from raftlog.admin.reports.status import cluster_statuses, group_locations

        return group_locations(self.run(cluster_statuses))

    def answer(self, value: object, words: str | None) -> None:
        """Print a result: `value` as JSON with `--json`, otherwise `words` unless that is None."""
        if self.json:
            click.echo(msgspec.json.encode(value))
        elif words is not None:
            click.echo(words)

    def refuse(self, sentence: str) -> Exception:
        """Return the exception to raise when a command has definitely failed (exit code 1)."""
        return CommandFailed(sentence)

    def unfinished(self, sentence: str) -> Exception:
        """Return the exception to raise when a wait has expired, and the command may have had effects (exit code 3)."""
        return CommandFailed(sentence, Exit.UNKNOWN)

    @staticmethod
    def spinner(text: str) -> AbstractContextManager[object]:
        """Return a context manager that shows a spinner with `text` if standard error is a terminal."""
        from raftlog.cli.terminal import spinner

        return spinner(text)

    @staticmethod
    def waiting(reason: str) -> AbstractContextManager[object]:
        """Return a context manager that prints `reason` if its block takes long, and standard error is a terminal."""
        return reporting_wait(reason)

    def member_names(self) -> dict[int, str]:
        """Return the names of the cluster's voters and learners, by node id."""
        from raftlog.admin.members import Members

        view = self.run(lambda operator, addresses: Members(operator, addresses).wait_for_leader())
        return {member.id: member.name for member in view.membership.members}

    def attach_groups(
        self, home: type[Machine], attached: type[Machine], count: int, *, replicas: int = 0
    ) -> str:
        """Give the state machine that `connect(home)` selects `count` attached groups in total, and return its name.

        The groups run the class `attached`, and the home's front end calls them: see `OwnNode`. `replicas` defaults
        to that of the existing attached groups, or 3. The call needs the admin role, and is idempotent.
        """
        from raftlog.admin.machines import attach_groups, list_machines
        from raftlog.admin.members import Members
        from raftlog.cli.terminal import print_note
        from raftlog.client import BlockingClient

        with BlockingClient(self.addresses(), tls=self.tls() or False, deadline=self.timeout) as client:
            chosen = choose_machine(client, self.machine, home.name)

        async def attach(operator: "Operator", addresses: list[str]) -> str:
            members = Members(operator, addresses)
            name, spec = chosen or (await list_machines(members))[0].name, spec_of_class(attached)
            await attach_groups(
                members, name, spec, count, replicas=replicas, timeout=self.timeout, on_warning=print_note
            )
            return name

        return self.run(attach)

    @staticmethod
    def die_of_sigint() -> int:
        """Terminate this process with SIGINT, so that a calling shell also aborts its loop or script.

        A shell would continue after any ordinary exit code, even 130. This method returns (with 130) only in PID 1
        of a container, which ignores the signal.
        """
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        signal.raise_signal(signal.SIGINT)
        return Exit.INTERRUPTED

    @staticmethod
    @contextmanager
    def clean_up_on_sigterm() -> Iterator[None]:
        """Unwind the block on SIGTERM as on Ctrl-C, and then let the signal end the process.

        A second SIGTERM ends the process at once.
        """
        is_main_thread = threading.current_thread() is threading.main_thread()
        default = default_sigterm_handler()
        if not is_main_thread or signal.getsignal(signal.SIGTERM) not in (signal.SIG_DFL, default):
            yield
            return

        def interrupt(number: int, frame: FrameType | None) -> None:
            signal.signal(signal.SIGTERM, default)
            # The handler of `asyncio.run` cancels the main task. A shell's background job has no handler.
            if not callable(handler := signal.getsignal(signal.SIGINT)):
                raise KeyboardInterrupt
            handler(signal.SIGINT, frame)

        signal.signal(signal.SIGTERM, interrupt)
        try:
            yield
        finally:
            if signal.signal(signal.SIGTERM, default) is not interrupt:
                signal.raise_signal(signal.SIGTERM)

    # For built-in commands only.

    def report(
        self, value: Mapping[str, object], *shown: object, failed: CommandFailed | None = None
    ) -> None:
        """Print a result: `value` as JSON with `--json`, otherwise the lines and tables in `shown`.

        If `failed` is given, it is raised afterwards, even if the output could not be written.
        """
        if failed is None:
            print_json(value) if self.json else show(*shown)
            return
        if self.json:
            failed.partial_results = value  # goes into one document with the error
        else:
            with suppress(OSError):
                show(*shown)
        raise failed

    def run(self, work: "Callable[[Operator, list[str]], Coroutine[Any, Any, T]]", *, waiting: str = "") -> T:
        """Run `work` in a new event loop, passing it an `Operator` and the node addresses, and return its result.

        If `work` shows no progress of its own, `waiting` says what it is waiting for.
        """
        from raftlog.admin import Operator

        addresses, tls = self.addresses(), self.tls()

        async def connected() -> T:
            async with Operator(tls or False) as operator:
                return await work(operator, addresses)

        with reporting_wait(waiting):
            return asyncio.run(connected())

    def addresses(self) -> list[str]:
        """Return the node addresses that the flags, the environment or the project specify.

        Raises:
            click.UsageError: the addresses are invalid, or the command runs under `raftlog at`.
        """
        if self.past is not None:
            raise click.UsageError("that needs a running cluster: an archive supports only single queries")
        found = self._found_cluster()
        return resolve_addresses(self.nodes, self.local_directory(), found.target if found else None)

    def local_directory(self) -> Path | None:
        """Return the directory of the cluster, if the flags, the environment or the project name a local cluster."""
        found = self._found_cluster()
        return Path(found.target) if found is not None and found.is_directory else self.directory

    def _found_cluster(self) -> FoundCluster | None:
        return None if self.nodes or self.directory is not None else default_cluster()

    def tls(self) -> TlsFiles | None:
        """Return the TLS files that the flags or the environment specify, or None for plaintext.

        Nodes of `raftlog cluster` do not use TLS, so with `--dir` the environment alone does not enable TLS.

        Raises:
            click.UsageError: a TLS flag or token was given without `--tls-ca`, or the files or the token are
                invalid.
        """
        source = click.get_current_context().get_parameter_source
        if all(source(name) is not ParameterSource.COMMANDLINE for name in _TLS_FIELDS):
            if self.local_directory() is not None:
                return None
            if (found := self._found_cluster()) is not None and found.tls is not None:
                return found.tls_files()
        token = (self.token or "").strip()
        if self.tls_ca is None:
            if CA_VARIABLE in os.environ:  # click takes an empty variable for a missing one
                raise click.UsageError(
                    f"{CA_VARIABLE} is empty: set it to the PEM file of the authority to trust, or unset it"
                )
            if self.tls_cert or self.tls_key or self.tls_name or self.tls_mutual or token:
                raise click.UsageError(
                    "TLS needs the authority to trust, and a token is sent over TLS only: give --tls-ca too"
                )
            return None
        try:
            return TlsFiles(
                self.tls_ca,
                self.tls_cert,
                self.tls_key,
                mutual=self.tls_mutual,
                name_override=self.tls_name,
                token=token,
            )
        except BadTlsFiles as error:
            raise click.UsageError(str(error)) from None

    async def _first_classes(self, operator: "Operator", addresses: list[str]) -> set[str]:
        """Return the class names that the members report for the cluster's first state machine.

        Raises:
            CommandFailed: no initialised member responds.
        """
        from raftlog.admin import Forbidden, Refused, StatusReply, Unreachable

        answers = await operator.statuses(addresses, timeout=min(self.timeout, _CHECK_TIMEOUT))
        members = [answer for answer in answers.values() if isinstance(answer, StatusReply) and answer.groups]
        if not members:
            reasons = "; ".join(
                str(answer)
                if isinstance(answer, Unreachable | Refused)
                else f"{address} waits for `raftlog init`"
                for address, answer in answers.items()
            )
            denied = any(isinstance(answer, Forbidden) for answer in answers.values())
            raise CommandFailed(f"{reasons}; nothing was done", Exit.FAILED if denied else Exit.UNREACHABLE)
        return {member.groups[0].machine for member in members}


def default_cluster() -> FoundCluster | None:
    """Return the cluster of a command that names none, or None for the default address.

    Raises:
        click.UsageError: the project's file is malformed, or a test of the project has no cluster.
    """
    try:
        project = find_project()
    except BadAddress as error:
        if not os.environ.get(NODES_VARIABLE, "").strip():
            raise click.UsageError(str(error)) from None
        project = None
    # Outside a project, the variable counts in tests too: their programs may rely on that.
    if project is None and (named := os.environ.get(NODES_VARIABLE, "").strip(" ,")):
        return FoundCluster(named, is_directory=":" not in named and Path(named).is_dir())
    try:
        return find_cluster()
    except NoCluster as error:
        if project is None:
            return None
        raise click.UsageError(str(error)) from None
    except BadAddress as error:
        raise click.UsageError(str(error)) from None


def resolve_addresses(
    addresses: Sequence[Address], directory: Path | None, environment: str | None
) -> list[str]:
    """Return the node addresses from the first available source: arguments, `--dir`, environment or default.

    Raises:
        click.UsageError: the source has no valid addresses, or both addresses and `--dir` were given.
    """
    if addresses and directory is not None:
        raise click.UsageError("give addresses or --dir, not both")
    if directory is not None:
        return _addresses_in_directory(directory)
    if addresses:
        return [str(address) for address in addresses]
    try:
        named = [text.strip() for text in (environment or "").split(",") if text.strip()]
        return [str(Address.parse(text)) for text in named or [DEFAULT_ADDRESS]]
    except BadAddress as error:
        raise click.UsageError(f"the environment's {NODES_VARIABLE}: {error}") from None


def _addresses_in_directory(directory: Path) -> list[str]:
    try:
        cluster_file = ClusterFile.read(directory)
    except ClusterFailed as error:
        raise click.UsageError(str(error)) from error
    if cluster_file is None:
        raise click.UsageError(f"{directory} holds no cluster: `{start_command(directory)}` makes one")
    return [node.address for node in cluster_file.nodes]


def from_environment(flag: str) -> dict[str, Any]:
    """Return the click settings that read a flag from the environment too: `--tls-ca` from `RAFTLOG_TLS_CA`."""
    variable = f"RAFTLOG_{flag.removeprefix('--').replace('-', '_').upper()}"
    return {"envvar": variable, "show_envvar": True}


def _store_on_invocation(ctx: click.Context, parameter: click.Parameter, value: object) -> None:
    assert parameter.name is not None, "flags have names"
    setattr(ctx.ensure_object(Invocation), parameter.name, value)


def _add_nodes(ctx: click.Context, parameter: click.Parameter, nodes: tuple[Address, ...]) -> None:
    ctx.ensure_object(Invocation).nodes += nodes


def _invocation_option(*names: str, **settings: Any) -> Callable[[F], F]:
    """Declare a flag whose value is stored in the `Invocation` field of the same name, not passed to the command."""
    return click.option(*names, expose_value=False, callback=_store_on_invocation, **settings)


def _tls_flag(flag: str, **settings: Any) -> Callable[[F], F]:
    return _invocation_option(flag, **settings, **from_environment(flag))


node_option = _invocation_option(
    "--node", "nodes", type=ADDRESS, multiple=True, help="A node, as host:port; may be repeated."
)
dir_option = _invocation_option(
    "--dir", "directory", type=DIRECTORY, help="The directory of a local `raftlog cluster`."
)
timeout_option = _invocation_option(
    "--timeout", type=TIMEOUT, default="10s", show_default=True, help="Timeout of each call."
)
machine_option = _invocation_option(
    "--machine", metavar="NAME", default="", help="The state machine to call, if there are several."
)
json_option = _invocation_option("--json", is_flag=True, is_eager=True, help="Print one JSON document.")
tls_mutual_option = _tls_flag(
    "--tls-mutual", is_flag=True, help="Require certificates from clients and other nodes."
)
_TLS_OPTIONS = (
    _tls_flag("--tls-ca", type=FILE, help="PEM file of the certificate authority to trust."),
    _tls_flag("--tls-cert", type=FILE, help="PEM file of the certificate to present."),
    _tls_flag("--tls-key", type=FILE, help="PEM file of the certificate's private key."),
    _tls_flag("--tls-name", help="Name to expect in the nodes' certificates, instead of the host name."),
    _tls_flag(
        "--token", help="Access token. Prefer the variable: other users of this host can see command lines."
    ),
)


def tls_options[F: Callable[..., Any] | click.Command](function: F) -> F:
    """Add the TLS flags that `Invocation.tls` reads to a command."""
    for option in reversed(_TLS_OPTIONS):
        function = option(function)
    return function


def nodes_argument(metavar: str, *, required: bool) -> Callable[[F], F]:
    """Declare the positional node addresses that `Invocation.addresses` reads."""
    return click.argument(
        "nodes",
        metavar=metavar,
        type=ADDRESS,
        nargs=-1,
        required=required,
        expose_value=False,
        callback=_add_nodes,
    )


def node_arguments[F: Callable[..., Any] | click.Command](function: F) -> F:
    """Add addresses of nodes as optional arguments and as `--node`, and `--dir` to take them from a directory."""
    flag = click.option(
        "--node",
        type=ADDRESS,
        multiple=True,
        expose_value=False,
        callback=_add_nodes,
        help="The same as an ADDR; may be repeated.",
    )
    return nodes_argument("[ADDR]...", required=False)(flag(dir_option(function)))


def add_connection_flags(command: click.Command, *, calls_machine: bool = False) -> None:
    """Add the shared flags (nodes, timeout, TLS, `--json`) to `command`, or to all subcommands of a group.

    A command is skipped if it already has a shared flag, or has its own `--dir` because it starts nodes. With
    `calls_machine`, `--machine` is added too, unless the command defines that flag itself.
    """
    if isinstance(command, click.Group):
        for subcommand in command.commands.values():
            add_connection_flags(subcommand, calls_machine=calls_machine)
    elif not any(
        parameter.callback is _store_on_invocation or "--dir" in parameter.opts
        for parameter in command.params
    ):
        if calls_machine and not any("--machine" in parameter.opts for parameter in command.params):
            machine_option(command)
        for option in (node_option, dir_option, timeout_option, *_TLS_OPTIONS, json_option):
            option(command)
