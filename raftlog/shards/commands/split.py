"""`raftlog machine split`: tries, begins, follows and cancels the split of a state machine."""

import sys
from collections.abc import Iterator

import click
from msgspec import to_builtins
from rich.progress import MofNCompleteColumn, TimeElapsedColumn
from rich.table import Table
from rich.text import Text

from raftlog.admin import Operator
from raftlog.admin.members import ChangeNotDone, Members
from raftlog.admin.values import SplitStatus
from raftlog.cli.exit_codes import CommandFailed, Exit
from raftlog.cli.invocation import Invocation
from raftlog.cli.output import show, utc_date
from raftlog.cli.parameters import TIMEOUT, Seconds
from raftlog.cli.terminal import print_note, progress
from raftlog.core.group_list import MAX_SHARDS
from raftlog.core.topology import shard_name
from raftlog.machine.routing.split_risks import CLIENTS_NEED_KEYS, subject_of
from raftlog.shards.admin.split_trials import ClusterUsage
from raftlog.shards.admin.splits import (
    PATIENCE,
    SplitPlan,
    begin_trial,
    cancel_split,
    end_trial,
    plan_split,
    run_split,
)
from raftlog.util.text import printable
from raftlog.util.units import format_duration, format_size


@click.command("split")
@click.argument("name")
@click.option(
    "--shards", type=click.IntRange(2, MAX_SHARDS), help="The new number of shards, a multiple of the old."
)
@click.option(
    "--replicas",
    type=click.IntRange(1, 99),
    help="Store each shard on this many nodes, if the state machine is on all nodes so far.  [default: 3; 5 or 7 "
    "with that many voters]",
)
@click.option(
    "--keep-parents",
    type=Seconds(0, 1e9),
    default="24h",
    show_default=True,
    help="How long subscribers can still read the events from before the split. Until then, the empty parents "
    "count towards the limits on shards and replicas.",
)
@click.option(
    "--patience",
    type=TIMEOUT,
    default=PATIENCE,
    show_default=True,
    help="Seconds to wait while the split has a problem, or the cluster has no leader.",
)
@click.option(
    "--trial", is_flag=True, help="Do not split: check live calls against the new shards until --cancel."
)
@click.option(
    "--dry-run",
    is_flag=True,
    help="Only divide a copy of the state, and show the plan and the trial's findings.",
)
@click.option(
    "--cancel",
    is_flag=True,
    help="End the trial, and cancel the running split unless new shards already serve.",
)
@click.option(
    "--accept-finding",
    "accept_findings",
    metavar="NAME",
    multiple=True,
    help="Split in spite of the findings of this method or attribute, such as Bank.give; may be repeated.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation. Findings still stop the split.")
@click.pass_obj
def command(
    invocation: Invocation,
    /,
    name: str,
    shards: int | None,
    replicas: int | None,
    keep_parents: float,
    patience: float,
    trial: bool,
    dry_run: bool,
    cancel: bool,
    accept_findings: tuple[str, ...],
    yes: bool,
) -> None:
    """Shard a state machine, or multiply its shards, while it serves. Shards cannot be merged again.

    Begin with --trial, which changes no result, and reports the calls that would fail or change their meaning.
    The real split ends the trial.

    The command first divides a copy of each present shard (a parent), and shows the plan. Then the cluster splits one
    parent at a time, whose calls wait meanwhile. The split continues if you stop the command; repeat the command to
    follow the split again. It needs the admin role. See `raftlog docs splitting`.

    Without a trial, the dry run checks each method's last commands in the log, its last calls on each node, and
    generated calls of unused methods. It does not pass if a command raises an undeclared exception on the copies
    and none of its calls succeeds. That stops the split, as does each finding of a call that would fail or go wrong.
    --json lists them as `objections`. If one is intended, or a correct command only fails when it is repeated, name
    its method with --accept-finding.

    The split waits, without pausing calls, while a parent is moving, lacks disk space, has a handler that is behind,
    or runs on a node with the wrong class. Handlers finish a parent's events before the seal, which can lengthen the
    pause by 2 seconds.

    A parent serves again, and is tried again, if no majority has divided it after 20 election timeouts, plus a
    second per megabyte and per 2,000 rows of tables. A node that returns or joins with another `shard_by` does not
    run the new shards, and `raftlog status` says why.

    For the kinds of findings in --json, see `python -m pydoc raftlog.admin.splits.begin_trial`.

    Exit code 1: the split was rejected or cancelled, or --dry-run has not passed; 3: the split has not finished,
    and the cluster keeps trying.
    """
    if cancel:
        if shards or replicas or dry_run or trial:
            raise click.UsageError(
                "--cancel cannot be combined with --shards, --replicas, --trial or --dry-run"
            )
        return _cancel(invocation, name)
    if shards is None:
        raise click.UsageError("give the new number of shards with --shards, or --cancel")
    if trial:
        if dry_run:
            raise click.UsageError(
                "--trial cannot be combined with --dry-run: begin the trial, and read it later"
            )
        return _begin_trial(invocation, name, shards)
    known: list[str] = []
    with progress(MofNCompleteColumn(), TimeElapsedColumn()) as bar:
        task = bar.add_task("dry run: dividing copies of the parents", total=None)

        async def make_plan(operator: Operator, addresses: list[str]) -> SplitPlan:
            members = Members(operator, addresses)
            plan = await plan_split(
                members,
                name,
                shards,
                replicas=replicas or 0,
                keep_parents=keep_parents,
                timeout=invocation.timeout,
                on_progress=lambda done, total: bar.update(task, completed=done, total=total),
            )
            known.extend(members.known)  # the node that the user has named may be down by now
            return plan

        plan = invocation.run(make_plan)
    value = {
        **to_builtins(plan.split),
        "dry_run": to_builtins(plan.parents),
        "pause_seconds": plan.pause_seconds,
        "tolerated_failures": None if plan.tolerance is None else plan.tolerance._asdict(),
        "pinned": list(plan.pinned),
        "objections": plan.objections,
        "warnings": plan.warnings,
        "unchecked": plan.unchecked,
        "failed_commands": plan.failed,
        "notes": [CLIENTS_NEED_KEYS],
        "trial": _trial_as_json(plan.usage),
    }
    reason = plan.why_not(accept_findings)
    if plan.problem or (reason and not dry_run):
        return invocation.report(
            value, *_describe_risks(plan), failed=CommandFailed(f"{reason}; nothing was changed")
        )
    if dry_run and (faults := [text for text in plan.failed if subject_of(text) not in accept_findings]):
        failed = CommandFailed(
            f"the dry run has not passed: {faults[0]}. Check live calls with --trial, or add --accept-finding "
            f"{subject_of(faults[0])} if the command only fails when it is repeated; nothing was changed"
        )
        return invocation.report(value, *_describe_plan(plan), failed=failed)
    if dry_run:
        verdict = [reason] if reason else []
        return invocation.report(value, *_describe_plan(plan), *verdict, "dry run: nothing was changed")
    if not invocation.json and plan.split.state != "finished":
        show(*_describe_plan(plan))
    if plan.split.state == "planned" and not yes:
        if invocation.json or not sys.stdin.isatty():
            raise click.UsageError("shards cannot be merged again: confirm the split with --yes")
        click.confirm(f"Split {plan.split.name}? Shards cannot be merged again.", abort=True, err=True)
    finished = _follow_split(invocation, known, plan, accept_findings, patience)
    return invocation.report(value | to_builtins(finished), f"{finished.name} has {finished.shards} shards")


def _begin_trial(invocation: Invocation, name: str, shards: int) -> None:
    usage = invocation.run(
        lambda operator, addresses: begin_trial(
            Members(operator, addresses), name, shards, timeout=invocation.timeout
        ),
        waiting="the nodes are copying the state",
    )
    gaps = list(usage.gaps())
    invocation.report(
        {"name": name, "state": "trial", "trial": _trial_as_json(usage), "unchecked": gaps},
        *_describe_trial(usage),
        *(f"not checked: {gap}" for gap in gaps),
        f"{name} is not split: repeat the command to see the findings, or end the trial with --cancel",
    )


def _cancel(invocation: Invocation, name: str) -> None:
    async def cancel(operator: Operator, addresses: list[str]) -> tuple[ClusterUsage, bool]:
        members, rejection = Members(operator, addresses), None
        try:  # first, because calls may be waiting for the split
            await cancel_split(members, name, timeout=invocation.timeout)
        except ChangeNotDone as error:
            rejection = error
        usage = await end_trial(members, name)
        if rejection is not None and not usage.trials:
            raise rejection
        return usage, rejection is None

    usage, is_cancelled = invocation.run(cancel)
    value: dict[str, object] = {"name": name, "state": "cancelled"}
    lines = [f"the split of {name} is cancelled"] if is_cancelled else []
    if usage.trials:
        value |= {"trial": _trial_as_json(usage), "unreachable": list(usage.failures)}
        lines += [*_describe_trial(usage), f"the trial of {name} has ended on {', '.join(usage.nodes)}"]
    failed = None
    if usage.trials and usage.failures:
        reasons = "; ".join(f"{node}: {reason}" for node, reason in usage.failures.items())
        failed = CommandFailed(
            f"the trial may continue elsewhere, so repeat the command: {reasons}", Exit.UNKNOWN
        )
    invocation.report(value, *lines, failed=failed)


def _trial_as_json(usage: ClusterUsage) -> dict[str, object] | None:
    if not (trials := usage.trials):
        return None
    return {
        "shards": trials[0].shards,
        "since": utc_date(min(trial.since for trial in trials)),
        "calls": sum(trial.calls for trial in trials),
        "findings": [
            {key: getattr(finding, key) for key in ("subject", "kind", "text", "count", "clients")}
            | {"last_at": utc_date(finding.last_at)}
            for finding in usage.findings
        ],
    }


def _describe_trial(usage: ClusterUsage) -> Iterator[str]:
    if (trial := _trial_as_json(usage)) is not None:
        yield (
            f"trial of {trial['shards']} shards since {trial['since']}; calls: {trial['calls']:,}; "
            f"findings: {len(usage.findings) or 'none'}"
        )
        yield from (
            f"finding: {finding}, last found at {utc_date(finding.last_at)}" for finding in usage.findings
        )


def _describe_risks(plan: SplitPlan) -> Iterator[str]:
    yield from _describe_trial(plan.usage)
    found = tuple(f"{finding.subject} " for finding in plan.usage.findings)
    for warning in plan.warnings:
        if warning in plan.failed or not warning.removeprefix("a recent call of ").startswith(found):
            yield f"warning: {warning}"


def _describe_plan(plan: SplitPlan) -> Iterator[object]:
    status = plan.split
    if status.state != "planned":
        yield status.progress if status.state == "running" else f"{status.name} has {status.shards} shards"
        return
    table = Table(
        "parent", "data", "largest child", "children", box=None, pad_edge=False, header_style="bold"
    )
    for parent in plan.parents:
        names = [shard_name(status.name, shard) for shard in parent.shards]
        children = ", ".join(names if len(names) <= 4 else [*names[:2], "...", names[-1]])
        cells = parent.name, format_size(parent.size), format_size(max(parent.sizes)), children
        table.add_row(*(Text(printable(cell)) for cell in cells))
    yield table
    yield f"{status.name} will have {status.shards} shards; replicas of each: {status.replicas}"
    if plan.tolerance is not None:
        yield f"tolerated node failures: {plan.tolerance.before} now, {plan.tolerance.after} after the split"
    if plan.pinned:
        yield (
            f"the children of {', '.join(plan.pinned)} stay pinned to the same nodes, until "
            f"`raftlog placement unpin {status.name}`"
        )
    yield f"the calls of one parent at a time wait for about {plan.pause_seconds:,.0f} s, and longer on busy nodes"
    if status.first_parent:  # group 0 is never removed
        yield f"events from before the split stay readable for {format_duration(plan.request.keep_parents / 1e6)}"
    yield CLIENTS_NEED_KEYS
    yield from _describe_risks(plan)
    yield from (f"not checked: {gap}" for gap in plan.unchecked)


def _follow_split(
    invocation: Invocation,
    addresses: list[str],
    plan: SplitPlan,
    accept_findings: tuple[str, ...],
    patience: float,
) -> SplitStatus:
    with progress(MofNCompleteColumn(), TimeElapsedColumn()) as bar:
        task, last = bar.add_task("splitting", total=plan.split.parents), ""

        def show_status(status: SplitStatus) -> None:
            nonlocal last
            description = f"dividing {status.paused}" if status.paused else "splitting"
            bar.update(task, completed=status.done, description=description)
            if status.problem not in ("", last):
                last = status.problem
                print_note(f"still waiting: {status.problem}", bar)

        try:
            return invocation.run(
                lambda operator, _: run_split(
                    Members(operator, addresses),
                    plan,
                    accept_findings=accept_findings,
                    timeout=invocation.timeout,
                    patience=patience,
                    on_status=show_status,
                )
            )
        except KeyboardInterrupt:
            print_note(
                "a split that has begun continues: repeat the command to follow it, or use --cancel", bar
            )
            raise
