"""`raftlog export`: writes the tables of a running state machine to an SQLite file."""

import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import redirect_stdout, suppress
from pathlib import Path

import click
from rich.progress import Progress, TaskProgressColumn
from rich.text import Text

from raftlog.admin import Operator
from raftlog.cli.exit_codes import CommandFailed
from raftlog.cli.invocation import Invocation, json_option, machine_option, node_arguments, tls_options
from raftlog.cli.machines import find_machine
from raftlog.cli.parameters import FILE
from raftlog.cli.terminal import print_note, progress
from raftlog.core.ids import GroupId
from raftlog.core.topology import Group, Topology
from raftlog.deploy import ClusterCopy, CodeUnusable, NotAvailable, RunningMachine, load_stored_class
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.class_versions import ClassVersions
from raftlog.machine.code.sources import BUNDLED
from raftlog.machine.state_kinds import discard_machine
from raftlog.machine.state_machine import StateMachine
from raftlog.recovery.archive.moments import as_datetime
from raftlog.recovery.backup.online import BackupProgress
from raftlog.recovery.backup.table_export import (
    CannotExport,
    Source,
    TableExport,
    new_database,
    select_tables,
)
from raftlog.util.text import printable

_CLASS_HINT = "Name the class with --class module:Class"


@click.command("export")
@node_arguments
@click.option("--to", "file", type=FILE, required=True, help="The SQLite file to write.")
@click.option("--replace", is_flag=True, help="Overwrite the file if it exists.")
@click.option("--table", "wanted", metavar="TABLE", multiple=True, help="Only this table; may be repeated.")
@click.option("--with-secrets", is_flag=True, help="Also export secrets, private fields and private tables.")
@click.option(
    "--class",
    "spec",
    metavar="MODULE:CLASS",
    default="",
    help="Read the rows with this class, which then decides what is secret.  [default: the code in force]",
)
@machine_option
@tls_options
@json_option
@click.pass_obj
def command(
    invocation: Invocation,
    /,
    file: Path,
    wanted: Sequence[str],
    spec: str,
    *,
    replace: bool,
    with_secrets: bool,
) -> None:
    """Write the tables of a state machine at ADDR... to an SQLite file, with a column for each field.

    All tables are from one instant, and have every write that was acknowledged before this command started. Each
    shard has its own instant. The file appears only once it is complete and durable, and only you can read it.
    Its table raftlog_export lists the instants, and the column `shard` says where a row is from.

    \b
    In the class              In the file
    the key                   key; for a tuple key_1, key_2, or key_FIELD
    a value without fields    value
    a union of classes        type, and the fields of all the classes
    None, bool, an enum       NULL, 0 or 1, the member's value
    Decimal                   exact text; compare by cast(price as real)
    dates and times           ISO 8601 with the UTC offset, but no zone name;
                              compare by datetime(placed)
    timedelta                 microseconds
    objects, collections      JSON, as in address ->> 'city'
    beyond int64, NaN         text
    a name that is taken      the name with _ appended; SQLite ignores case
    SecretStr, repr=False     **********, except with --with-secrets
    a name like _private      nothing, except with --with-secrets

    The command needs the role admin. The nodes only write snapshots. The command downloads those into a private folder
    in TMPDIR, which needs space for three copies of the state. Without --class, it runs the sources that the nodes
    send, so the libraries which those import must be installed.

    \b
    Example:
        raftlog export --to shop.db && sqlite3 shop.db 'select count(*) from orders'
    """
    with (
        new_database(file, replace=replace) as database,
        tempfile.TemporaryDirectory(prefix="raftlog-export-") as folder,
        redirect_stdout(sys.stderr),  # an import may print
        progress(TaskProgressColumn()) as bar,
    ):
        snapshots = _Snapshots(invocation.machine, Path(folder), bar)
        invocation.run(snapshots.find)
        machine = find_machine(spec or snapshots.spec) if spec or snapshots.is_ready_made else None
        if machine is not None:  # fail before the download
            select_tables(machine, wanted, with_secrets=with_secrets)
        invocation.run(snapshots.download)
        machine = machine or snapshots.class_in_force(invocation)
        export = TableExport(
            database, wanted=wanted, has_shards=snapshots.has_shards, with_secrets=with_secrets
        )
        snapshots.add_to(export, machine)
    size = file.stat().st_size
    invocation.report(
        _as_json(export) | {"file": str(file), "bytes": size},
        *(Text(printable(line)) for line in (*_lines(export), f"wrote {file}, {size} bytes")),
    )


class _Snapshots:
    """The snapshots of the groups that have the rows of a state machine or a shard. Call the methods in order."""

    def __init__(self, name: str, folder: Path, bar: Progress) -> None:
        self._name = name
        self._cluster = ClusterCopy(folder)
        self._bar = bar
        self._task = bar.add_task("asking the nodes", total=None)
        self._groups: list[Group] = []
        self._names: dict[GroupId, str] = {}
        """The name of each downloaded group that has rows."""
        self.spec = ""
        """The `module:Class` that the nodes run."""

    @property
    def is_ready_made(self) -> bool:
        return self.spec.partition(".")[0] in BUNDLED

    @property
    def has_shards(self) -> bool:
        return len(self._names) > 1 or bool(self._groups[0].shards)

    async def find(self, operator: Operator, addresses: list[str]) -> None:
        await self._cluster.find_machines(operator, addresses)
        topology = Topology(group for machine in self._cluster.machines for group in machine.groups)
        if not self._name and len(topology.machines) > 1:
            raise click.UsageError(f"choose a state machine with --machine: {topology.listing}")
        self._groups = topology.with_keys(self._name or topology.machines[0].machine_name)
        if not self._groups:
            raise CommandFailed(topology.why_unknown(self._name))
        running = RunningMachine(self._groups[0].machine_name, tuple(self._groups))
        self.spec = (await self._cluster.running_class(operator, running)).spec

    async def download(self, operator: Operator, addresses: list[str]) -> None:
        def show(step: BackupProgress) -> None:
            doing = "downloading" if step.fetching else "waiting for a snapshot of"
            self._show(f"{doing} group {step.group} from {step.node}", step.done, step.total)

        cluster, names = self._cluster, {group.id: group.name for group in self._groups}
        # A backup copies a home with its attached groups.
        relatives = (each for each in cluster.machines if each.name == self._groups[0].machine_name)
        attached = [group.id for each in relatives if each.is_attached for group in each.groups]
        await cluster.copy_snapshots(
            operator, [*names, *attached], show, lambda text: print_note(text, self._bar)
        )
        # A split may have passed the keys to children meanwhile.
        heirs = cluster.listed.topology.heirs(*names)
        if not cluster.groups.keys() >= set(heirs):
            raise CannotExport("the state machine was split or removed during the export: try again")
        self._names = {group: names.get(group) or cluster.listed.name_of(group) for group in heirs}

    def class_in_force(self, invocation: Invocation) -> type[StateMachine]:
        """Import the code that has written the snapshots. Other code could drop a field, or not know of a secret."""
        codes = {group: self._cluster.groups[group].code for group in self._names}
        if len({code and code.id for code in codes.values()}) > 1:
            raise CannotExport("the shards run different code: try again after the deployment")
        group, code = next(iter(codes.items()))
        reason = "the log names no code"
        if code is not None and code.id:
            try:
                return load_stored_class(
                    invocation.run(lambda operator, _: self._cluster.sources(operator, group, code))
                )
            except CodeUnusable as error:
                raise CannotExport(
                    f"the code of the nodes does not run here: {error}. {_CLASS_HINT}"
                ) from error
            except NotAvailable as error:
                reason = str(error)
        # The nodes of a test keep no sources.
        with suppress(click.UsageError):
            machine = find_machine(self.spec)
            if ClassVersions(machine, None).code == self._cluster.groups[group].head.origin.code:
                return machine
        raise CannotExport(
            f"{self.spec} is missing or differs here, and no node sends it ({reason}). {_CLASS_HINT}"
        )

    def add_to(self, export: TableExport, machine: type[StateMachine]) -> None:
        """Restore one group after another, and export its rows."""
        for group, name in self._names.items():
            self._show(f"reading {name}", 0, None)
            with tempfile.TemporaryDirectory(dir=self._cluster.folder) as scratch:
                applier = Applier(machine, group=group, folder=Path(scratch), checks_code=False)
                try:
                    applier.restore(self._cluster.groups[group].pieces())
                    export.add(
                        applier.machine,
                        Source(name, applier.applied.index, as_datetime(applier.log_time)),
                        lambda table, done, total, name=name: self._show(f"{name}: {table}", done, total),  # type: ignore[misc]
                    )
                finally:
                    discard_machine(applier.machine)

    def _show(self, step: str, done: int, total: int | None) -> None:
        self._bar.update(self._task, description=step, total=1, completed=done / total if total else 0)


def _as_json(export: TableExport) -> dict[str, object]:
    sources = [
        {"name": each.name, "log_index": each.log_index, "log_time": each.log_time.isoformat()}
        for each in export.sources
    ]
    tables = [
        {
            "name": table.name,
            "attribute": table.attribute,
            "rows": table.rows,
            "columns": table.columns.names,
            "hidden": table.columns.hidden,
        }
        for table in export.tables
    ]
    return {"sources": sources, "tables": tables, "hidden_tables": export.left_out}


def _lines(export: TableExport) -> Iterator[str]:
    for source in export.sources:
        yield f"{source.name} as of entry {source.log_index}, {source.log_time:%Y-%m-%d %H:%M:%S} UTC"
    if len(export.sources) > 1:
        yield "each shard is from its own instant"
    for table in export.tables:
        renamed = f" (as {table.name})" if table.name != table.attribute else ""
        yield f"{table.attribute}{renamed}: {table.rows:,} row{'s' * (table.rows != 1)}"
    hidden = [f"{table.name}.{name}" for table in export.tables for name in table.columns.hidden]
    if hidden := [*hidden, *export.left_out]:
        yield f"masked or left out, because --with-secrets is not given: {', '.join(hidden)}"
