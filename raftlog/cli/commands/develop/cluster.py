"""`raftlog cluster`: starts several nodes on this host, initialises them once, and supervises them."""

import asyncio
import os
import re
import signal
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, chdir, nullcontext, suppress
from functools import partial
from pathlib import Path
from pkgutil import resolve_name

import click
from rich.text import Text

from raftlog.admin import Operator
from raftlog.admin.local_cluster import CodeRejected, LocalCluster, ReplayDiffers
from raftlog.admin.members import ChangeNotDone, ChangeUnknown, Members
from raftlog.admin.reports.group_view import GroupView, group_views
from raftlog.admin.reports.status import cluster_warnings, settled_status
from raftlog.cli.commands.status import as_document, as_table
from raftlog.cli.exit_codes import CommandFailed
from raftlog.cli.forked_nodes import forked_nodes
from raftlog.cli.invocation import Invocation, json_option
from raftlog.cli.local_nodes import accept_code_option
from raftlog.cli.machine_choice import read_directory
from raftlog.cli.machines import DEFAULT_MACHINE, MACHINES_HELP, find_machines, layout_options
from raftlog.cli.node_output import NodeOutput
from raftlog.cli.output import typed_command
from raftlog.cli.parameters import DIRECTORY, ELECTION_TIMEOUT, HEARTBEAT
from raftlog.cli.settings import convert_setting, options_by_setting
from raftlog.cli.terminal import print_error, print_note, spinner
from raftlog.client.cluster_file import FILE, ClusterFailed
from raftlog.client.discovery import directory_flag, find_project
from raftlog.machine.call_errors import CallError
from raftlog.machine.routing.directory import ServedMachine
from raftlog.machine.routing.naming import SHORT_NAMES, MachineFlag
from raftlog.machine.state_kinds import is_about_indexed_rows
from raftlog.machine.typed_machine import has_front_end
from raftlog.transport.address import BadAddress
from raftlog.transport.client.consistency import Level

_TOPICS = "Topics"
_WATCH_SECONDS = 2.0
_READ_SECONDS = 5.0
_EXAMPLES = {
    "KeyValue": ("kv put greeting hello{flags}", "kv get greeting{flags}"),
    "Sql": ('sql "select 1 + 1"{flags}',),
    "Locks": ("lock reports{flags} -- date",),
}
"""Example commands to suggest to the user, by state machine class name."""
_NO_SETTINGS = ("dir", "fresh", "json")
"""The flags that `[tool.raftlog]` does not set like the others."""


def _load_project(ctx: click.Context, parameter: click.Parameter, given: Path | None) -> Path:
    """Return the cluster's directory, and make `[tool.raftlog]` the defaults of the other flags.

    The table does not apply to an existing cluster in another directory, which it could resize or redeploy.
    """
    try:
        project = find_project()
        own_directory = None if project is None else project.directory
    except BadAddress as error:
        raise click.UsageError(str(error)) from None
    if project is None or own_directory is None:
        if given is None:
            hint = "Name a directory for the data, or run this command in a project from `raftlog new`."
            raise click.MissingParameter(hint, ctx, parameter)
        return given
    directory = own_directory if given is None else given.absolute()
    if directory.resolve() != own_directory.resolve() and (directory / FILE).exists():
        return directory
    if not (directory / FILE).exists() and (package := project.package_around(directory)) is not None:
        raise click.UsageError(
            f"{directory} is inside the Python package {package.name}, so a build would publish the cluster's data: "
            "choose a directory outside the package"
        )
    flags = {key: flag for key, flag in options_by_setting(ctx.command).items() if key not in _NO_SETTINGS}
    ctx.default_map = dict(
        convert_setting(f"[tool.raftlog] in {project.file}", key, value, flags)
        for key, value in project.settings.items()
        if key != "dir"
    )
    # The nodes import the class from the working directory, where `--reload` also watches.
    ctx.with_resource(chdir(project.root))
    return (
        Path(os.path.relpath(directory))
        if given is None and directory.is_relative_to(project.root)
        else directory
    )


@click.command("cluster")
@click.option(
    "--nodes",
    type=click.IntRange(1, 32),
    help="Number of nodes; an existing cluster is resized.  [default: 3, or the current size]",
)
@click.option(
    "--dir",
    "directory",
    type=DIRECTORY,
    is_eager=True,
    callback=_load_project,
    help="Where the nodes keep their data; the same directory starts the same cluster again.  "
    "[default: the project's]",
)
@click.option("--machine", multiple=True, help=f"{MACHINES_HELP}  [default: the key-value store]")
@click.option(
    "--reload",
    is_flag=True,
    help="Deploy your files whenever you save one. The data is kept. Only Python files are watched, in the working "
    "directory, in its packages and beside your code. A class that moves to another module is followed. Roughly "
    "doubles the memory of an empty cluster. Not with --faults.",
)
@click.option("--fresh", is_flag=True, help="Delete the data of the cluster in --dir, and start empty.")
@layout_options
@click.option("--election-timeout", type=ELECTION_TIMEOUT, help="See `raftlog serve`.")
@click.option("--heartbeat", type=HEARTBEAT, help="See `raftlog serve`.")
@click.option(
    "--front-end-port",
    type=click.IntRange(0, 65_527),
    default=0,
    help="The first node's port for a front end, such as the Kafka protocol; the other nodes use the ports "
    "after it.  [default: free ports]",
)
@click.option(
    "--http-port",
    type=click.IntRange(0, 65_527),
    default=0,
    help="The first node's loopback port for the console and the HTTP API.  [default: free ports]",
)
@click.option(
    "--direct", is_flag=True, help="Give each node a port for direct connections, which are faster than gRPC."
)
@accept_code_option
@click.option("--faults", is_flag=True, help="Let `raftlog fault` inject faults, which can destroy data.")
@json_option
@click.pass_obj
def command(
    invocation: Invocation,
    nodes: int | None,
    directory: Path,
    machine: tuple[str, ...],
    reload: bool,
    fresh: bool,
    shards: dict[str, int],
    replicas: dict[str, int],
    election_timeout: int | None,
    heartbeat: int | None,
    front_end_port: int,
    http_port: int,
    direct: bool,
    accept_code: str,
    faults: bool,
) -> None:
    """Run several nodes on this host until Ctrl-C, restarting any node that exits.

    The terminal shows what your class prints, logs and raises, and `breakpoint()` opens a debugger.

    A node is restarted after 0.2 seconds, or after a longer backoff if it keeps exiting. Every `topics` state
    machine gets Kafka ports. All ports are on loopback, and open to every user of this host. Other commands find
    the nodes with --dir, through the file cluster.json. That directory also has each node's data and log output, as
    in n1 and n1.log.

    In a project, [tool.raftlog] in pyproject.toml has the defaults of these flags, and no command needs --dir.
    With a src layout, install your package or set PYTHONPATH=src.

    --reload follows a moved class if exactly one file that you have changed since the start defines it. Before the
    next start, update --machine or pyproject.toml.

    With --json, the nodes are printed as one document as soon as they are serving.
    """
    if reload and faults:
        raise click.UsageError(
            "--faults cannot be combined with --reload: see `raftlog fault --help` for deployments"
        )
    if reload:  # the old code's results stay, and new results are the point of an edit
        accept_code = ",".join(filter(None, (accept_code, "results")))
    classes = find_machines(machine)  # as the nodes do
    with_front_end = [name for name, kind in classes.items() if has_front_end(kind)]
    flags = ["--direct-port", "0"] if direct else []
    for flag, value in (("--election-timeout", election_timeout), ("--heartbeat", heartbeat)):
        if value is not None:
            flags += [flag, f"{value}ms"]
    split_first = None
    if shards or replicas:
        from raftlog.admin.splits import split_machine
        from raftlog.machine.routing.division import why_not_divisible
        from raftlog.server.layouts import why_invalid_layouts

        if faults:
            raise click.UsageError(
                "--faults cannot be combined with --shards or --replicas: use `raftlog machine`"
            )
        classes = classes or find_machines([DEFAULT_MACHINE])
        if problem := why_invalid_layouts(classes, shards, replicas):
            raise click.UsageError(problem)
        for flag, counts in ("--shards", shards), ("--replicas", replicas):
            flags += (f"{flag}={name}={count}" for name, count in counts.items())
        # Nodes never split by themselves, but this command knows that a new cluster is empty.
        if (first := next(iter(classes))) in shards and (fresh or not (directory / FILE).exists()):
            if reason := why_not_divisible(classes[first]):
                raise click.UsageError(f"the first state machine gets its shards by a split, and {reason}")
            # Like `machine add --shards`, this changes no call that has worked before.
            split_first = partial(
                split_machine,
                name=first,
                shards=shards[first],
                replicas=replicas.get(first, 0),
                accept_findings="all",
            )
    cluster = LocalCluster(
        directory,
        nodes=nodes,
        machine=machine,
        flags=flags,
        front_end_port=front_end_port,
        own_front_ends=with_front_end[1:],
        http_port=http_port,
        accept_code=accept_code,
        fresh=fresh,
        supervised=True,
        on_event=print_note,
    )
    cluster._choose_hash_seed()  # a reload starts processes ahead of their nodes
    try:
        if faults:
            # The laboratory has its own node program, so that `raftlog serve` contains no way to inject a fault.
            run = resolve_name("jepsen_like.cli.fault_server:run_cluster")
            timing = {"election_timeout": election_timeout, "heartbeat": heartbeat}
            asyncio.run(run(cluster, invocation, machine, timing, (http_port, front_end_port), direct=direct))
        else:
            may_fork = not reload and _prepare_ready_made(cluster)
            with forked_nodes(cluster) if may_fork else nullcontext():
                asyncio.run(_run(cluster, invocation, with_front_end, split_first, reload=reload))
    except Exception as raised:
        if isinstance(error := _first_leaf(raised), ClusterFailed | ChangeNotDone | ChangeUnknown):
            raise CommandFailed(str(error)) from raised
        raise error from error.__cause__


def _prepare_ready_made(cluster: LocalCluster) -> bool:
    """Import the cluster's classes if all are ready-made, and return whether they are."""
    flags = cluster.first_machines
    if is_ready_made := all(MachineFlag.parse(flag).spec in SHORT_NAMES.values() for flag in flags):
        find_machines(flags)
    return is_ready_made


def _first_leaf(error: BaseException) -> BaseException:
    return _first_leaf(error.exceptions[0]) if isinstance(error, BaseExceptionGroup) else error


async def _run(
    cluster: LocalCluster,
    invocation: Invocation,
    with_front_end: Sequence[str],
    split_first: Callable[[Members], Awaitable[object]] | None = None,
    *,
    reload: bool = False,
) -> None:
    stop, output, reloader = asyncio.Event(), NodeOutput(cluster.variables), None
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(output.shown())
        with spinner("starting the nodes"):
            if reload:
                from raftlog.cli.reload.reloader import Reloader

                reloader = Reloader(cluster, output)
                await stack.enter_async_context(reloader.launching())
            await stack.enter_async_context(cluster)
            stack.callback(output.close_debugger, for_good=True)
            if reloader is not None:  # already now: the code in the files may be unable to take over the data
                tasks = await stack.enter_async_context(asyncio.TaskGroup())
                stack.callback(tasks.create_task(reloader.run(partial(_further_machines, cluster))).cancel)
            await until_serving(cluster)
            # The directory may hold state machines that no flag names.
            served = await _front_end_machines(cluster, with_front_end)
            if sorted(own_ports := _need_own_port(served)) != cluster.own_front_ends:
                await cluster.set_own_front_ends(own_ports)
                await until_serving(cluster)
            async with Operator(tls=False) as operator:
                if split_first is not None:
                    await split_first(Members(operator, cluster.addresses))
                answers = await settled_status(operator, list(cluster.addresses))
        invocation.report(
            {
                "dir": str(cluster.directory),
                **as_document(answers),
                "front_ends": {machine.name: cluster.front_ends_of(machine.name) for machine in served},
            },
            as_table(answers),
            *(Text(_describe_front_end(cluster, machine)) for machine in served),
            Text(commands_to_try(cluster, group_views(answers.values())), style="dim"),
        )
        # Install the handlers only now, so that Ctrl-C aborts the startup.
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, stop.set)
        if reloader is not None:
            print_note("saving a file reloads it")
            reloader.prepare()

        def is_busy() -> bool:
            return output.is_debugging or (reloader is not None and reloader.is_reloading)

        async with asyncio.TaskGroup() as tasks:
            warnings = tasks.create_task(_report_warnings(cluster, is_busy))
            await _report_added_front_ends(cluster, with_front_end, served, stop)
            warnings.cancel()
        print_note("stopping")


async def _report_warnings(cluster: LocalCluster, is_busy: Callable[[], bool]) -> None:
    """Print each warning of `raftlog status` that lasts, such as a failed migration or a command that never ends."""
    shown, earlier = set[str](), set[str]()
    while True:
        await asyncio.sleep(_WATCH_SECONDS)
        statuses = await cluster.statuses()
        if is_busy() or not all(statuses[node] for node in cluster.members):  # the supervisor reports exits
            earlier = set()
            continue
        answers = {
            address: status for address, status in zip(cluster.addresses, statuses, strict=True) if status
        }
        # Without numbers, the same warning of several nodes and moments counts once.
        current = {re.sub(r"[0-9]+", "", text): text for text in cluster_warnings(answers)}
        for key in sorted(current.keys() & earlier - shown):
            print_error(f"warning: {current[key]}")
        shown, earlier = current.keys() & (earlier | shown), set(current)


async def _list_machines(cluster: LocalCluster, level: Level = Level.LINEARIZABLE) -> Sequence[ServedMachine]:
    """Return the cluster's state machines, oldest first. Raises ClusterFailed."""

    def read() -> Sequence[ServedMachine]:
        from raftlog.client import BlockingClient

        with BlockingClient(cluster.addresses, tls=False) as client:
            try:
                directory = read_directory(client.options(deadline=_READ_SECONDS), level)
            except CallError:  # the first state machine may have halted, which must not end this command
                directory = read_directory(client, Level.LOCAL)
        return directory.machines

    try:
        return await asyncio.to_thread(read)
    except CallError as error:
        raise ClusterFailed(f"the nodes do not list their state machines: {error}") from error


async def _front_end_machines(cluster: LocalCluster, with_front_end: Sequence[str]) -> list[ServedMachine]:
    """Return the cluster's `Topics` state machines, and those named in `with_front_end`, oldest first."""
    views = group_views(await cluster.statuses())
    if not with_front_end and len(views) == 1 and views[0].machine in _EXAMPLES:  # saves importing the client
        return []
    machines = await _list_machines(cluster)
    return [machine for machine in machines if _TOPICS in machine.classes or machine.name in with_front_end]


async def _further_machines(cluster: LocalCluster) -> Sequence[ServedMachine]:
    """Return the state machines after the first. Most clusters have none, which their statuses show at once."""
    if any(status.list_changes for status in await cluster.statuses() if status is not None):
        with suppress(ClusterFailed):
            machines = await _list_machines(cluster, Level.LOCAL)
            return [each for each in machines if each.spec and not (each.shard or each.is_first)]
    return ()


def _need_own_port(served: Sequence[ServedMachine]) -> list[str]:
    """Return the names of the state machines that `--front-end` does not serve."""
    first = next((machine for machine in served if not machine.by_name_only), None)
    return [machine.name for machine in served if machine is not first]


def _describe_front_end(cluster: LocalCluster, machine: ServedMachine) -> str:
    label = "Kafka bootstrap servers" if _TOPICS in machine.classes else "Front end"
    return f"{label} of {machine.name}: {','.join(cluster.front_ends_of(machine.name))}"


async def _report_added_front_ends(
    cluster: LocalCluster, with_front_end: Sequence[str], served: Sequence[ServedMachine], stop: asyncio.Event
) -> None:
    """Print the address of each state machine with a front end that is added, until `stop` is set."""
    seen = {view.group for view in group_views(await cluster.statuses())}
    while True:
        with suppress(TimeoutError):
            async with asyncio.timeout(_WATCH_SECONDS):
                await stop.wait()
        if stop.is_set():
            return
        groups = {view.group for view in group_views(await cluster.statuses())}
        if groups <= seen:
            continue
        with suppress(ClusterFailed):  # the next round asks again
            known = {machine.group for machine in served}
            served = await _front_end_machines(cluster, with_front_end)
            seen |= groups
            for added in served:
                if added.group in known:
                    continue
                if added.name in _need_own_port(served) and added.name not in cluster.own_front_ends:
                    print_note(
                        f"{added.name} has no port for its clients yet: stop this command and run it again"
                    )
                else:
                    print_note(_describe_front_end(cluster, added))


async def until_serving(cluster: LocalCluster) -> None:
    """Wait without a timeout until the cluster is serving, since nodes may have gigabytes of state to load."""
    last_difference = ""
    while True:
        try:
            return await cluster.until_serving()
        except (ReplayDiffers, CodeRejected) as halted:  # `raftlog accept` needs the nodes to keep running
            if str(halted) != last_difference:
                print_note(last_difference := str(halted))
                hint = "" if is_about_indexed_rows(last_difference) else ". --fresh starts without data"
                print_note(f"waiting: nothing may be served until you correct that{hint}")
            await asyncio.sleep(1)
        except ClusterFailed as failed:  # the supervisor restarts the node
            print_note(f"{failed}; still waiting")


def commands_to_try(cluster: LocalCluster, machines: Sequence[GroupView]) -> str:
    """Return the console's URLs and example commands that the user can try in another terminal."""
    program = typed_command()
    dir_flag = directory_flag(cluster.directory)
    calls = "".join(f"  {program} {example}\n" for example in _examples(machines, dir_flag))
    if any(view.machine not in _EXAMPLES for view in machines):
        calls += f"  {program} call{dir_flag}    # lists the methods\n"
        calls += f"  raftlog.Client({list(cluster.addresses) if dir_flag else ''})    # in Python\n"
    return (
        f"\nThe console, on any node: {'  '.join(cluster.urls[node] for node in cluster.members)}\n"
        "The cluster runs until Ctrl-C. To play with it, from another terminal:\n"
        f"  {program} status{dir_flag} --watch\n"
        f"{calls}"
        f"  {program} kill leader{dir_flag}    # it is started again, and catches up\n"
        f"The nodes' logs are in {cluster.directory}/*.log"
    )


def _examples(machines: Sequence[GroupView], dir_flag: str) -> Iterator[str]:
    """Yield example commands for the first state machine of each class in `_EXAMPLES`."""
    for kind, examples in _EXAMPLES.items():
        if names := list(dict.fromkeys(view.place.machine_name for view in machines if view.machine == kind)):
            flags = dir_flag if len(names) == 1 else f" --machine {names[0]}{dir_flag}"
            yield from (example.format(flags=flags) for example in examples)
    if len(machines) > 1:
        yield f"machine list{dir_flag}"
