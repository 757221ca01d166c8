"""`raftlog serve`: runs one node in this process.

This module turns the flags, and the TOML file of `--config`, into `ServeOptions`. The file's settings are named
like the flags, and the command line overrides them.
"""

import functools
import os
import sys
import tomllib
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

import click

from raftlog.admin import Joining
from raftlog.admin.bootstrap import InitialCluster
from raftlog.cli.exit_codes import CommandFailed, Exit
from raftlog.cli.failpoints import failpoints_from_environment
from raftlog.cli.invocation import Invocation, from_environment, tls_mutual_option, tls_options
from raftlog.cli.machines import DEFAULT_MACHINE, MACHINES_HELP, find_machines, layout_options
from raftlog.cli.parameters import (
    ADDRESS,
    DIRECTORY,
    ELECTION_TIMEOUT,
    FILE,
    HEARTBEAT,
    MAX_SIZE,
    Seconds,
    SizeType,
)
from raftlog.cli.settings import convert_setting, options_by_setting
from raftlog.core.settings import Settings
from raftlog.machine.code.sources import pinned_imports
from raftlog.node.membership.removal import Removed
from raftlog.node.snapshots.retention import Retention
from raftlog.server import Address, BadMachine, BadOptions, CannotServe, ServeOptions
from raftlog.server.process import ServerFailed, run
from raftlog.server.runtime.logging_setup import log_warning
from raftlog.server.runtime.terminal import connect_terminal
from raftlog.server.server import refuse_optimised
from raftlog.storage import DiskError, DiskFull, LocalDisk, LogDamaged
from raftlog.storage.errors import SnapshotLost
from raftlog.util.failpoints import Action
from raftlog.util.process import hash_seed
from raftlog.util.text import NotText, decode_text, read_file

_DEFAULT_RETENTION = Retention()
_RETENTION_FLAGS: dict[str, tuple[str, click.ParamType[Any], object, str]] = {
    "entries": (
        "--snapshot-entries",
        click.IntRange(1, MAX_SIZE),
        _DEFAULT_RETENTION.entries,
        "Take a snapshot after this many entries.",
    ),
    "bytes": (
        "--snapshot-bytes",
        SizeType(1),
        "64 MiB",
        (
            "Take a snapshot after this many bytes of entries and of writes to the files of tables. A large SQL "
            "database waits until the entries amount to a quarter of its size."
        ),
    ),
    "age": (
        "--snapshot-age",
        Seconds(0, 1e9, min_open=True),
        "3600",
        "Take a snapshot after this many seconds.",
    ),
    "keep_entries": (
        "--keep-entries",
        click.IntRange(0, MAX_SIZE),
        _DEFAULT_RETENTION.keep_entries,
        "Max number of entries to keep behind a snapshot.",
    ),
    "keep_bytes": ("--keep-bytes", SizeType(), "16 MiB", "Max size of the entries kept behind a snapshot."),
    "keep_age": (
        "--keep-age",
        Seconds(0, 1e9),
        "3600",
        "Max age in seconds of the entries kept behind a snapshot.",
    ),
    "most_bytes": (
        "--most-bytes",
        SizeType(),
        "1 GiB",
        "Log size above which no entries are kept for lagging followers or archives.",
    ),
    "event_bytes": ("--event-bytes", SizeType(1), "64 MiB", "Size of the events kept for subscribers."),
}
"""The flag, type, default and help text for each field of `Retention`."""


def retention_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the snapshot and log retention flags to a command, which receives them as one `retention` argument."""

    @functools.wraps(function)
    def command(**given: Any) -> Any:
        values = {field: given.pop(f"retention_{field}") for field in _RETENTION_FLAGS}
        for field in ("age", "keep_age"):
            values[field] = timedelta(seconds=values[field])
        try:
            retention = Retention(**values)
        except ValueError as error:
            raise click.UsageError(str(error)) from error
        return function(retention=retention, **given)

    decorated: Callable[..., Any] = command
    for field, (flag, kind, default, text) in reversed(_RETENTION_FLAGS.items()):
        option = click.option(
            flag, f"retention_{field}", type=kind, default=default, show_default=True, help=text
        )
        decorated = option(decorated)
    return decorated


def _load_config(ctx: click.Context, _: click.Parameter, path: Path | None) -> None:
    """Load the TOML file of `--config` as the defaults of the command's other flags.

    Raises:
        click.UsageError: the file cannot be read, or contains a setting that matches no flag.
    """
    if path is not None:
        settings = _read_config(path)
        flags = options_by_setting(ctx.command)
        ctx.default_map = dict(
            convert_setting(f"the config file {path}", key, value, flags) for key, value in settings.items()
        )
        # An operator's shell often has the variables of a client. A program that reads the log expects no plain text.
        for key, value in settings.items() if sys.stderr.isatty() else ():
            variable = flags[key].envvar
            if isinstance(variable, str) and (os.environ.get(variable) or str(value)) != str(value):
                click.echo(
                    f"warning: {variable} overrides {key} in {path}: unset it to use the file", err=True
                )


@click.command("serve")
@click.option(
    "--config",
    type=FILE,
    is_eager=True,
    expose_value=False,
    callback=_load_config,
    help="TOML file (UTF-8 or UTF-16) with top-level keys named like these flags; flags and their "
    "environment variables override it. Paths in the file are relative to the working directory, and may start with ~.",
)
@click.option("--data-dir", type=DIRECTORY, required=True, help="The node's data directory.")
@click.option(
    "--listen",
    type=ADDRESS,
    default="127.0.0.1:7001",
    show_default=True,
    help="Address to listen on; port 0 picks a free port.",
)
@click.option(
    "--advertise", type=ADDRESS, help="Address at which others reach this node.  [default: --listen]"
)
@click.option(
    "--zone",
    default="",
    help="Failure domain, such as a rack. Placed replicas are spread over zones.  [default: the advertised host]",
)
@click.option(
    "--direct-port",
    type=click.IntRange(0, 65_535),
    help="Also listen on this port for direct connections, which are faster than gRPC. Peers and clients move "
    "there by themselves, past any proxy, if they reach the same port number at the host of the gRPC address. "
    "Subscriptions, snapshots and health checks stay on gRPC. 0 picks a free port.",
)
@click.option(
    "--http",
    type=ADDRESS,
    help="Address for HTTP: the console, probes, status, metrics and calls. Port 0 picks a free port.",
)
@click.option(
    "--front-end",
    type=ADDRESS,
    help="Also listen here for clients of a front end, such as the Kafka protocol.",
)
@click.option(
    "--advertise-front-end", type=ADDRESS, help="Where clients reach the front end, if not at --front-end."
)
@click.option(
    "--machine-front-end",
    metavar="NAME=HOST:PORT",
    multiple=True,
    help="A front-end port for the state machine of this name, such as a second `topics`; may be repeated.",
)
@click.option(
    "--advertise-machine-front-end",
    metavar="NAME=HOST:PORT",
    multiple=True,
    help="Where clients reach that port, if not at --machine-front-end.",
)
@click.option("--name", default="", help="The node's display name.  [default: the data directory's name]")
@click.option("--machine", multiple=True, default=[DEFAULT_MACHINE], show_default=True, help=MACHINES_HELP)
@layout_options
@click.option(
    "--cluster",
    metavar="ADDR,...",
    multiple=True,
    help="The addresses of the cluster's nodes, or one DNS name for all. With a fresh data directory, the node forms "
    "the cluster, joins it, or replaces the lost member with the same --name, as needed.",
)
@click.option(
    "--join",
    type=ADDRESS,
    multiple=True,
    help="Join a running cluster through this member; may be repeated. Ignored once the node has joined.",
)
@click.option("--learner", is_flag=True, help="With --join: join as a learner, which never votes.")
@click.option("--replace", metavar="MEMBER", default="", help="With --join: replace this member.")
@click.option(
    "--initial-cluster",
    "initial",
    metavar="ADDR,...",
    multiple=True,
    help="If the data directory is fresh, form a new cluster from the nodes at these addresses. A member ignores this "
    "flag, and a wiped member does not rejoin through it.",
)
@click.option(
    "--initial-size",
    type=click.IntRange(1, 99),
    help="The number of nodes that form a new cluster, if --cluster or --initial-cluster is one DNS name for all.",
)
@tls_options
@tls_mutual_option
@click.option(
    "--access",
    type=FILE,
    help="The access list, a TOML file that assigns roles. Without it, every client has full access.",
    **from_environment("--access"),
)
@click.option(
    "--insecure", is_flag=True, help="Allow listening beyond loopback without --tls-mutual or --access."
)
@click.option(
    "--election-timeout",
    type=ELECTION_TIMEOUT,
    default="1s",
    show_default=True,
    help="Minimum time without a leader before a node campaigns.",
)
@click.option(
    "--heartbeat",
    type=HEARTBEAT,
    default="100ms",
    show_default=True,
    help="Time between heartbeats. An idle leader uses a quarter of the election timeout.",
)
@click.option(
    "--thrifty/--no-thrifty",
    default=True,
    show_default=True,
    help="Under load, batch entries to followers that the quorum does not need, five times per heartbeat.",
)
@click.option(
    "--accept-code",
    metavar="CODE",
    default="",
    help="`results` approves every change of what commands do. The ID in a rejection approves only what that "
    "rejection names, in that code. `settings` says that constants which differ from other nodes' belong to this "
    "host. Separate several values with commas.",
)
@click.option(
    "--release",
    metavar="NAME",
    default="",
    envvar="RAFTLOG_RELEASE",
    show_envvar=True,
    help="The name of your release, equal on all hosts, such as an image's tag. A new name is a deployment, so it "
    "covers changes that raftlog cannot see, such as settings and environment variables.",
)
@click.option(
    "--per-host",
    metavar="NAMES",
    default="",
    help="Modules, libraries and data files that differ between hosts on purpose, separated by commas. No result may "
    "depend on them, and their changes are no deployment. Those that differed before the cluster's first command need "
    "no flag.",
)
@retention_options
@click.option(
    "--drain",
    "drain_seconds",
    type=Seconds(0, 600),
    default=5.0,
    show_default=True,
    help="Seconds to wait for requests in progress when stopping.",
)
@click.option("--log-json", is_flag=True, help="Write the log as JSON lines.")
@click.option("--parent-fd", type=click.IntRange(0), hidden=True, help="Stop when this pipe closes.")
@click.option(
    "--http-on-demand", is_flag=True, hidden=True, help="Load the HTTP server on the first request."
)
@click.option(
    "--check-seconds",
    type=Seconds(0, 600),
    default=10.0,
    hidden=True,
    help="Time to compare a changed class; 0 skips that.",
)
@click.option(
    "--http-fd", type=click.IntRange(0), hidden=True, help="A socket that listens at --http already."
)
@click.option("--disk-factory", hidden=True, help="module:callable that opens the data directory; for tests.")
@click.pass_obj
def command(
    invocation: Invocation,
    /,
    machine: tuple[str, ...],
    machine_front_end: tuple[str, ...],
    advertise_machine_front_end: tuple[str, ...],
    join: tuple[Address, ...],
    learner: bool,
    replace: str,
    cluster: tuple[str, ...],
    initial: tuple[str, ...],
    initial_size: int | None,
    election_timeout: int,
    heartbeat: int,
    thrifty: bool,
    log_json: bool,
    parent_fd: int | None,
    disk_factory: str | None,
    **options: Any,
) -> None:
    """Run one node until SIGTERM or Ctrl-C. A second signal stops the node immediately.

    A node with a fresh data directory waits until `raftlog init` forms a cluster from the addresses of all nodes.
    With --cluster the node forms the cluster, joins it or replaces its former self, as needed. --join only joins, and
    --initial-cluster only forms. Use the same command to restart the node later. A data directory belongs to one node
    for ever; a directory that is in use, is incomplete or has another node's files is rejected.

    On SIGTERM the node transfers its leadership, finishes the requests in progress, and writes a snapshot of your
    classes. Stopping the node immediately loses no acknowledged write either, but the next start must replay the log.
    SIGHUP stops only a node that was started in a terminal. Certificates and the access list are reloaded when they
    change; all other settings are read only at startup.

    With --cluster, a fresh node replaces the member of its name at once if that member had the same address, and
    otherwise after 30 election timeouts of silence. It withdraws if that member returns before the swap. If the
    member is alive for ten election timeouts, the node no longer replaces it unless you restart the node. A
    learner's successor is a learner, but a drained node's successor is not drained. If the member had half or more of
    a shard's replicas, the node waits, and all other state machines lack that member too: see `raftlog docs
    sharding#a-lost-shard`.

    Without --initial-size, a single address in --cluster only finds a running cluster. So remove --initial-size once
    the cluster exists: empty nodes that miss all members cannot tell that from a first start, and form a second
    cluster. A DNS name must also resolve to nodes that are not ready.

    A node serves up to 4,096 client connections on all ports, and each needs an open file: a limit of 1,024 files
    allows 904. Allow more files for over ten state machines. A frozen client's connection is closed within 140 s.

    See `raftlog docs deployment`.
    """
    if cluster and (learner or replace):
        raise click.UsageError(
            "--learner and --replace need --join instead of --cluster. Once the node has joined, you can return to "
            "--cluster, which keeps a learner a learner"
        )
    hash_seed.restart_for_node(options["data_dir"])
    if (http_fd := options["http_fd"]) is not None:  # the server closes its descriptor, and may start again
        os.set_inheritable(http_fd, False)
        options["http_fd"] = os.dup(http_fd)
    try:
        refuse_optimised()
        is_local = connect_terminal(log_warning)
        click.get_current_context().with_resource(pinned_imports())
        (name, first), *further = find_machines(machine).items()
        served = ServeOptions(
            machine=first,
            machine_name=name,
            further_machines=dict(further),
            machine_front_ends=_parse_named_addresses(machine_front_end),
            advertise_machine_front_ends=_parse_named_addresses(advertise_machine_front_end),
            join=_parse_join(join, replace, learner=learner),
            initial=_parse_initial_cluster(initial, None if cluster else initial_size, joins=bool(join)),
            cluster=_parse_cluster(cluster, initial_size),
            explains_faults=is_local,
            tls=invocation.tls(),
            settings=Settings(
                election_timeout=timedelta(milliseconds=election_timeout),
                heartbeat=timedelta(milliseconds=heartbeat),
                thrifty=thrifty,
            ),
            disk_factory=LocalDisk if disk_factory is None else resolve_name(disk_factory),
            failpoints=failpoints_from_environment(_log_failpoint),
            **options,  # the other flags have the names of their fields
        )
    except (BadOptions, BadMachine, ValueError) as error:
        raise click.UsageError(str(error)) from error
    except CannotServe as error:
        raise CommandFailed(str(error)) from error
    try:
        run(served, log_json=log_json, parent_fd=parent_fd)
    except hash_seed.RestartWanted:
        if http_fd is not None:
            os.set_inheritable(http_fd, True)
        raise
    except ServerFailed as error:
        raise _exit_error(error) from error


def _parse_named_addresses(values: tuple[str, ...]) -> dict[str, Address]:
    addresses = {}
    for value in values:
        name, _, address = value.rpartition("=")
        if not name.strip():
            raise click.UsageError(f"{value!r} names no state machine: write NAME=HOST:PORT")
        addresses[name.strip().lower()] = Address.parse(address)
    return addresses


def _parse_join(via: tuple[Address, ...], replaces: str, *, learner: bool) -> Joining | None:
    if via:
        return Joining(via=tuple(map(str, via)), learner=learner, replaces=replaces)
    if learner or replaces:
        raise click.UsageError(
            "--learner and --replace say how to join a cluster: name one of its members with --join"
        )
    return None


def _parse_initial_cluster(
    listed: tuple[str, ...], size: int | None, *, joins: bool
) -> InitialCluster | None:
    if not (addresses := _parse_addresses(listed)):
        if size is not None:
            raise click.UsageError("--initial-size goes with --initial-cluster or --cluster")
        return None
    if joins:
        raise click.UsageError(
            "a node joins a running cluster (--join) or begins a new one (--initial-cluster)"
        )
    return InitialCluster(addresses, size or len(addresses))


def _parse_cluster(listed: tuple[str, ...], size: int | None) -> InitialCluster | None:
    if not listed:
        return None
    if not (addresses := _parse_addresses(listed)):
        raise click.UsageError("--cluster is empty: give the addresses of the nodes, or one DNS name for all")
    if repeated := [address for address in addresses if addresses.count(address) > 1]:
        raise click.UsageError(f"--cluster names {repeated[0]} twice: name each node once")
    # Each node of a new cluster may at first see only itself behind a DNS name, so one address alone forms nothing.
    return InitialCluster(addresses, size or (len(addresses) if len(addresses) > 1 else 0))


def _parse_addresses(listed: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(str(Address.parse(text)) for text in ",".join(listed).replace(",", " ").split())


def _exit_error(error: ServerFailed) -> CommandFailed:
    match error.cause:
        case LogDamaged() | SnapshotLost():
            return CommandFailed(str(error), Exit.DAMAGED)
        case Removed():
            return CommandFailed(str(error), Exit.REMOVED)
        case DiskFull():
            return CommandFailed(str(error))
        case DiskError():
            advice = "The node has stopped: check its disk, then start it again"
            return CommandFailed(f"{error}. {advice}", Exit.DISK_FAILED)
        case _:
            return CommandFailed(str(error))


def _log_failpoint(name: str, action: Action | None) -> None:
    if action is not None:
        log_warning("failpoint strikes", at=name, action=str(action))


def _read_config(path: Path) -> dict[str, object]:
    try:
        return tomllib.loads(decode_text(read_file(path)))
    except OSError as error:
        raise click.UsageError(f"the config file {path} cannot be read: {error.strerror}") from None
    except (tomllib.TOMLDecodeError, NotText) as error:
        raise click.UsageError(f"the config file {path} is not valid TOML: {error}") from None
    except RecursionError:
        raise click.UsageError(f"the config file {path} is invalid: it nests too deeply") from None
