"""`raftlog check-release`: says whether a running cluster would accept the release in this environment."""

import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import redirect_stdout
from dataclasses import dataclass, field
from pathlib import Path

import click
from rich.progress import Progress, TaskProgressColumn
from rich.text import Text

from raftlog.admin import Operator
from raftlog.cli.exit_codes import CommandFailed, Exit
from raftlog.cli.invocation import Invocation, json_option, node_arguments, tls_options
from raftlog.cli.machines import find_machine
from raftlog.cli.terminal import print_note, progress
from raftlog.deploy.checks.release.cluster_copy import ClusterCopy, NotAvailable, RunningMachine
from raftlog.deploy.checks.release.findings import Finding, Severity
from raftlog.deploy.checks.release.release_check import ReleaseCheck
from raftlog.machine.code.release_name import release_name
from raftlog.machine.code.sources import BUNDLED, pinned_imports
from raftlog.machine.routing.naming import MachineFlag, default_name
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.stored_values.approvals import approval_id
from raftlog.recovery import BackupProgress, CannotBackUp, CannotWrite
from raftlog.server import BadMachine
from raftlog.server.machine_loader import load_further_machine
from raftlog.util.text import printable

_LABELS = {Severity.UNCHECKED: "not checked"}


@dataclass
class _Report:
    """The outcome for one class of a state machine."""

    name: str
    in_force: str = ""
    spec_in_force: str = ""
    release: str = ""
    findings: list[Finding] = field(default_factory=list)
    check: ReleaseCheck | None = None

    def approvals(self) -> Iterator[str]:
        """Yield the values of `--accept-code` that remove the obstacles which an approval can remove."""
        obstacles = [each for each in self.findings if each.severity is Severity.OBSTACLE]
        yield from (each.approval for each in obstacles if each.approval)
        if self.check is not None and (losses := frozenset().union(*(each.loss for each in obstacles))):
            yield approval_id(self.check.code, losses)

    def as_json(self) -> dict[str, object]:
        findings = [
            {"kind": each.severity.value, "text": each.text, "remedy": each.remedy, "groups": each.groups}
            for each in self.findings
        ]
        return {"name": self.name, "in_force": self.in_force, "release": self.release, "findings": findings}

    def lines(self) -> Iterator[str]:
        yield f"{self.name}: {' -> '.join(dict.fromkeys(filter(None, (self.in_force, self.release))))}".rstrip()
        for each in self.findings:
            where = f" (in {', '.join(each.groups)})" if each.groups else ""
            yield f"  {_LABELS.get(each.severity, each.severity.value)}: {each.text}{where}"
            if each.remedy:
                yield f"    remedy: {each.remedy}"


@click.command("check-release")
@node_arguments
@click.option(
    "--machine",
    "flags",
    metavar="[NAME=]MACHINE",
    multiple=True,
    help="A class as `raftlog serve` will get it; may be repeated.  [default: the module:Class that the nodes run]",
)
@click.option(
    "--accept-code",
    metavar="CODE",
    default="",
    help="What the nodes will get as --accept-code, such as `results`.",
)
@tls_options
@json_option
@click.pass_obj
def command(invocation: Invocation, /, flags: Sequence[str], accept_code: str) -> None:
    """Check that the cluster at ADDR... would accept the release in this environment, before you stop any node.

    Run this where the new release is installed, with the variables and data files that the nodes will have, and with
    the role admin. For each state machine and shard, the command checks the class, its version and its shard keys,
    takes over a fresh snapshot with its timers and unhandled events, and runs the migration. Without `--accept-code
    results`, it also compares what recent commands do. It lists each obstacle with its remedy, what the release
    drops, and which calls of old clients will be rejected.

    Exit code 0: the release passes; 1: it has an obstacle, or the request was rejected; 3: no obstacle was found, but
    something could not be checked; 4: no node responds.

    The nodes only write snapshots. The command downloads those into a private folder in TMPDIR, which needs space
    for three copies of the state, and deletes that folder unless it gets SIGKILL. It needs as much memory as a node,
    and runs the sources of the code in force, which the nodes send. Ready-made state machines are not checked.

    Later commands may add an obstacle, such as a timer, so the nodes check again. The calls of old clients are
    generated samples. Differences between the hosts are not checked.

    \b
    Example:
        raftlog check-release --accept-code results && ./deploy.sh
    """
    accepted = [value for item in accept_code.split(",") if (value := item.strip().lower())]
    with (
        tempfile.TemporaryDirectory(prefix="raftlog-release-") as folder,
        pinned_imports(),
        redirect_stdout(sys.stderr),  # an import or a migration may print
        progress(TaskProgressColumn()) as bar,
    ):
        reports = _check(invocation, Path(folder), list(map(MachineFlag.parse, flags)), accepted, bar)

    severities = [finding.severity for report in reports for finding in report.findings]
    obstacles, failed = severities.count(Severity.OBSTACLE), None
    approvals = [value for report in reports for value in report.approvals()]
    approval = ",".join(dict.fromkeys([*accepted, *approvals])) if approvals else ""
    if obstacles:
        advice = (
            approval
            and f". To approve what can be approved, use --accept-code {approval} here and on the nodes"
        )
        failed = CommandFailed(f"the release has {obstacles} obstacle{'s' * (obstacles > 1)}{advice}")
    elif Severity.UNCHECKED in severities:
        failed = CommandFailed("the release has not passed, because the check is incomplete", Exit.UNKNOWN)
    lines = [line for report in reports for line in report.lines()] + ["the release passes"] * (
        failed is None
    )
    invocation.report(
        {"passed": failed is None, "accept_code": approval, "machines": [each.as_json() for each in reports]},
        *(Text(printable(line)) for line in lines),
        failed=failed,
    )


def _check(
    invocation: Invocation, folder: Path, flags: Sequence[MachineFlag], accepted: Sequence[str], bar: Progress
) -> list[_Report]:
    """Ask for the running classes, import the new ones, download the data, and run the checks.

    Users' code runs outside the event loop, as its import may start a loop of its own.
    """
    cluster, task = ClusterCopy(folder), bar.add_task("asking the nodes", total=None)

    def show(step: str, share: float | None) -> None:
        bar.update(task, description=step, total=1, completed=share or 0)

    def show_download(step: BackupProgress) -> None:
        doing = "downloading" if step.fetching else "waiting for a snapshot of"
        show(f"{doing} group {step.group} from {step.node}", step.total and step.done / step.total)

    async def ask(operator: Operator, addresses: list[str]) -> list[_Report]:
        await cluster.find_machines(operator, addresses)
        reports = [_Report(running.name) for running in cluster.machines]
        for running, report in zip(cluster.machines, reports, strict=True):
            try:
                in_force = await cluster.running_class(operator, running)
                report.spec_in_force = in_force.spec
                report.in_force = f"{in_force.spec} ({in_force.code})" if in_force.code else in_force.spec
            except NotAvailable as error:
                report.findings.append(
                    Finding(Severity.UNCHECKED, f"everything, because no node runs it: {error}")
                )
        return reports

    async def download(operator: Operator, addresses: list[str]) -> None:
        names = {check.running.name for check in checks}  # a backup copies a home with its attached groups
        wanted = [group.id for each in cluster.machines if each.name in names for group in each.groups]
        await cluster.copy_snapshots(operator, wanted, show_download, lambda text: print_note(text, bar))
        for check in checks:
            await check.download(operator)

    reports = invocation.run(ask)
    specs = _specs_by_name(flags, cluster.machines[0].name)
    for running, report in zip(cluster.machines, reports, strict=True):
        spec = "" if running.is_attached else specs.pop(running.name, "")
        is_first = running is cluster.machines[0]
        if report.in_force and (machine := _load(report, running, spec, is_first=is_first)) is not None:
            report.check = ReleaseCheck(cluster, running, machine, accepted)
            report.release = report.check.code.describe(release_name(machine))
    if specs:
        known = ", ".join(dict.fromkeys(each.name for each in cluster.machines))
        raise click.UsageError(f"the cluster has no state machine {min(specs)!r}; it has: {known}")
    if not (checks := [report.check for report in reports if report.check is not None]):
        return reports
    problem = ""
    try:
        invocation.run(download)
    except (CannotBackUp, CannotWrite, OSError) as error:
        problem = str(error)
    for report in reports:
        if report.check is not None:
            report.findings += report.check.run(show, problem)
    if cluster.has_changed:
        text = "the state machines that were added or split meanwhile"
        reports[0].findings.append(Finding(Severity.UNCHECKED, text, "run the check again"))
    return reports


def _specs_by_name(flags: Sequence[MachineFlag], first: str) -> dict[str, str]:
    """Name the `--machine` flags as a node does: the first belongs to the first state machine."""
    specs = {}
    for position, flag in enumerate(flags):
        name = flag.name or (default_name(find_machine(flag.spec).name) if position else first)
        specs[name] = flag.spec
    return specs


def _load(
    report: _Report, running: RunningMachine, spec: str, *, is_first: bool
) -> type[StateMachine] | None:
    """Import the new class. Return None, and add the reason to the report, if there is nothing more to check."""
    if (spec := spec or report.spec_in_force).startswith("__main__:"):
        remedy = "move the class into a module, and name it with --machine"
        report.findings.append(
            Finding(Severity.UNCHECKED, "everything, because its class is in a script", remedy)
        )
        return None
    try:
        machine = find_machine(spec) if is_first else load_further_machine(spec)
        if (name := running.groups[0].class_name) != machine.name:
            raise BadMachine(
                f"its log was written by the class {name!r}, and the release has {machine.name!r} for it (a class "
                f"that was only renamed keeps its old name with `name = {name!r}`)"
            )
    except (BadMachine, click.UsageError) as error:
        remedy = f"correct the release, or name the class with --machine {running.name}=module:Class"
        report.findings.append(Finding(Severity.OBSTACLE, str(error), remedy))
        report.findings.append(Finding(Severity.UNCHECKED, "the state, because the class cannot be loaded"))
        return None
    if spec == report.spec_in_force and spec.partition(".")[0] in BUNDLED:
        report.findings.append(Finding(Severity.NOTE, "it is ready-made, so no release of yours changes it"))
        return None
    return machine
