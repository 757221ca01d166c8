"""Runs one simulation of a user's state machine, then replays the committed log to check for determinism.

A run can fail twice: a check may fail during the simulation, and the replay may find a defect in the log
afterwards. `run_and_check` decides which failure to report, and appends a shrunk reproduction to the message where
possible.

Each check has a name, such as "invariant" or "determinism". A `Run` or a `Violation` holds the name of the failed
check in its field `oracle`, and the message in its field `problem`.
"""

from collections.abc import Sequence

import msgspec

from jepsen_like.sim.invariants.catalog import INVARIANTS, with_meaning
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.verdict import Run, Violation
from jepsen_like.user.probe import PROBE_BODIES
from jepsen_like.user.shrinker import commands_of, shrink_actions, shrink_commands
from jepsen_like.user.simulation import UserSimulation
from jepsen_like.user.user_code import UserCode
from jepsen_like.user.user_workload import UserWorkload, with_shard
from raftlog.checks.audit import Audit
from raftlog.checks.debugging import observed_run
from raftlog.checks.detectors.global_mutation import OutsideData
from raftlog.checks.diagnosis.failure_trace import last_calls
from raftlog.checks.float_rounding import find_rounding
from raftlog.checks.formatting import GENERAL_ADVICE
from raftlog.checks.generate.logs import Coverage
from raftlog.checks.replay import applier_for
from raftlog.checks.subprocess_replay import ReplayProcess
from raftlog.core.entry import Entry
from raftlog.core.ids import Micros
from raftlog.shards.checks.division import dry_run_division
from raftlog.shards.dividing.lineage import join_lineage
from raftlog.testing.determinism_guard import sealed

_REPRODUCIBLE_CHECKS = ("workload", "afterwards", "invariant", "linearizable", "check")
"""The checks whose failures may be reproducible with a few calls on a single state machine."""
_IMMEDIATE_CHECKS = ("workload", "afterwards", "invariant", "fault")
"""The checks that fail immediately after the calls that caused the failure."""
_DIVERGENCE_CHECKS = ("I5", "I13", "state")
"""The checks that fail whenever replicas diverge, whatever the cause. "I5" and "I13" are keys of `INVARIANTS`."""
_RAFTLOG_CHECKS = ("state", "client", "liveness", "recovery", "assertion", "deadlock", "leak")
"""The checks, in addition to `INVARIANTS`, that test raftlog itself rather than the user's code."""


class CheckedRun:
    """The result of one simulated run and of the checks that follow the run."""

    def __init__(
        self,
        run: Run,
        workload: UserWorkload,
        cause: BaseException | None = None,
        *,
        is_plain_exception: bool = False,
    ) -> None:
        self.run = run
        self.is_conclusive = workload.is_conclusive
        """Whether the check of the history was conclusive."""
        self.cause = cause
        """The exception behind the failure, if any."""
        self.is_plain_exception = is_plain_exception
        """Whether the failure is a plain exception from the test or from a node, which no check explained."""
        self.output = workload.output
        """What the state machine printed, unless that was shown at once."""
        self.unseen = [exception.text for exception in workload.unseen.pop_new()]
        """The exceptions that reached no caller, and did not fail the run."""
        self.timeline = ""
        """The path of the run's HTML timeline, or an empty string if none was written."""
        self.reached = Coverage(stopped_early=list(workload.stopped_early))
        """The outcomes of the generated calls, and the time limits that the run reached."""


def run_and_check(
    simulation: UserSimulation,
    workload: UserWorkload,
    other_process: ReplayProcess | None,
    slow: Micros | None,
    *,
    prints_at_once: bool = False,
) -> CheckedRun:
    """Run a simulation, then replay its log in this process and in `other_process`.

    A violation found by the replay takes precedence, because it is usually the root cause of the run's own failure.
    `slow` is the CPU time above which a command counts as too slow.
    """
    # Record the module-level and class-level data before the run, to detect commands that change it.
    initial_globals = OutsideData(type(workload.code.machine()))
    with observed_run(is_live=prints_at_once) as observed:
        run = simulation.run()
    workload.output = observed.output
    run_error = simulation.world.problem
    run = msgspec.structs.replace(run, acknowledged=workload.acknowledged)

    # A generated call that runs too long is no failure, because real clients may never send such arguments.
    timed_out = run.oracle == "slow"
    if timed_out and workload.code.generates_calls:
        workload.stopped_early.append(f"seed {run.seed} ended at a generated call: {run.problem}")
        return CheckedRun(msgspec.structs.replace(run, outcome="passed", oracle="", problem=""), workload)

    # Look for a defect in the log. A command that timed out is such a defect, and would hang the replay too.
    groups = workload.groups(simulation.world)
    if timed_out and isinstance(run_error, Violation):
        return _explain_log_defect(
            run, workload, _suspect_log(workload, groups), run_error, other_process, slow
        )
    # A wrong division is the likeliest cause of whatever has failed after it.
    for parent in simulation.world.groups.values():
        if problem := _division_problem(parent, workload):
            return CheckedRun(
                msgspec.structs.replace(run, outcome="failed", oracle="split", problem=problem), workload
            )
    audits: list[Audit] = []
    for group in groups:
        audit, defect = _replay(group, workload, other_process, slow, initial_globals, run)
        if defect is not None:
            return _explain_log_defect(run, workload, _lineage(group), defect, other_process, slow)
        audits.append(audit)
    if (defect := _find_nondeterminism(simulation, audits, run)) is not None:
        return _explain_log_defect(run, workload, _suspect_log(workload, groups), defect, other_process, slow)

    # The log is clean, so the outcome depends on the simulation alone.
    if run.outcome == "passed" and not workload.acknowledged:
        idle_run = msgspec.structs.replace(run, outcome="invalid", problem="no call was acknowledged")
        return CheckedRun(idle_run, workload)
    if isinstance(run_error, Violation):
        log = _suspect_log(workload, groups)
        return _explain_failed_check(run, workload, log, run_error, simulation.plan.workload.clients)
    return CheckedRun(run, workload, run_error, is_plain_exception=run_error is not None)


def _suspect_log(workload: UserWorkload, groups: Sequence[SimGroup]) -> Sequence[Entry]:
    """Return the log in which to trace a failure. The log is empty if the failure points to no single shard."""
    shard = workload.code.shard_of_all(workload.calls_before_failure, workload.shards)
    return _lineage(groups[shard]) if len(groups) == (workload.shards or 1) and shard is not None else ()


def _lineage(group: SimGroup) -> Sequence[Entry]:
    """Return a group's committed entries, after those that it has inherited in splits."""
    if (parent := group.parent) is None:
        return group.committed_log()
    assert parent.split is not None, f"no split has created group {group.id}"
    return join_lineage(_lineage(parent)[: group.checker.log.inherited], parent.split, group.committed_log())


def _with_ancestors(group: SimGroup | None) -> list[SimGroup]:
    return [] if group is None else [group, *_with_ancestors(group.parent)]


def _before_upgrade(group: SimGroup, workload: UserWorkload) -> Sequence[Entry]:
    """Return the part of a group's lineage that the user's first class has applied."""
    limits = workload.entries_of_first_class
    if limits and group.id not in limits and group.parent is not None:
        return _before_upgrade(group.parent, workload)
    return _lineage(group)[: limits.get(group.id)]


def _division_problem(parent: SimGroup, workload: UserWorkload) -> str:
    """Verify the division of a group's state at its seal, if the group was split, and return the problem or ""."""
    if (split := parent.split) is None or (seal := split.seal_of(parent.id)) is None or workload.has_faulted:
        return ""
    if len(log := _before_upgrade(parent, workload)[: seal.index]) < seal.index:
        return ""
    applier = applier_for(log, workload.code.machine)
    for entry in log:
        applier.apply(entry)
    children, commands = split.children_of(parent.id), commands_of(log).commands
    return dry_run_division(applier, children, split.shards, commands, clock=lambda: 0.0).problem


def _explain_log_defect(
    run: Run,
    workload: UserWorkload,
    log: Sequence[Entry],
    defect: Violation,
    other_process: ReplayProcess | None,
    slow: Micros | None,
) -> CheckedRun:
    """Mark a run as failed by a defect in its log, and append the shortest list of commands that shows the defect."""
    message = defect.problem
    # Mention the simulation's own failure too, unless a check of raftlog merely tripped over the same defect.
    if run.outcome == "failed" and run.oracle != defect.oracle and not _is_raftlog_check(run.oracle):
        message += f" (the run itself: {with_meaning(run.oracle, run.problem)})"
    reproduction = shrink_commands(
        workload.code, log, defect, another_process=other_process is not None, slow=slow
    )
    message += reproduction or _last_calls(workload, log, defect)
    failed_run = msgspec.structs.replace(run, outcome="failed", oracle=defect.oracle, problem=message)
    return CheckedRun(failed_run, workload, defect.__cause__)


def _explain_failed_check(
    run: Run, workload: UserWorkload, log: Sequence[Entry], violation: Violation, clients: int
) -> CheckedRun:
    """Append to a failed run's message the shortest list of workload actions that fails the same check."""
    reproduction = ""
    if violation.oracle in _REPRODUCIBLE_CHECKS and workload.code.workload is not None:
        reproduction = shrink_actions(workload.code, violation, clients)
    message = run.problem + (reproduction or _last_calls(workload, log, violation))
    return CheckedRun(msgspec.structs.replace(run, problem=message), workload, violation.__cause__)


def _last_calls(workload: UserWorkload, log: Sequence[Entry], violation: Violation) -> str:
    """Describe the effects of the calls just before a failure that could not be shrunk, or return an empty string."""
    has_suspect_calls = bool(workload.calls_before_failure) or violation.oracle == "invariant"
    if violation.oracle not in _IMMEDIATE_CHECKS or not has_suspect_calls or not log:
        return ""
    return last_calls(workload.code.machine, log, workload.calls_before_failure, PROBE_BODIES)


def _replay(
    group: SimGroup,
    workload: UserWorkload,
    other_process: ReplayProcess | None,
    slow: Micros | None,
    initial_globals: OutsideData,
    run: Run,
) -> tuple[Audit, Violation | None]:
    """Replay the committed log of a group, and return the audit and the first violation found, or None."""
    code, log = workload.code, _before_upgrade(group, workload)
    # A parent's digests and its child's differ at the seal, which is an entry of the parent.
    digests = {each.id: each.checker.digests for each in _with_ancestors(group)}
    audit = Audit(
        code.machine,
        invariant=None if workload.has_faulted else code.broken_invariant,
        allow_faults=code.machine_faults,
        live={
            entry.index: digests[entry.group][entry.index]
            for entry in log
            if entry.index in digests[entry.group]
        },
        probes=PROBE_BODIES,
        outside=initial_globals,
    )
    with sealed():
        defect = audit.run(log)
    if defect is None and other_process is not None:
        defect = other_process.compare(log, audit, slow=slow if run.outcome == "passed" else None)
    if defect is None and not code.generates_calls and isinstance(code.machine, type):
        defect = find_rounding(code.machine, commands_of(log), workload.stopped_early.append)
    if defect is not None:
        workload.calls_before_failure = [defect.after] if defect.after else []
        return audit, Violation(defect.kind, with_shard(group, defect.problem))
    return audit, None


def _find_nondeterminism(simulation: UserSimulation, audits: Sequence[Audit], run: Run) -> Violation | None:
    """If the run failed a check of raftlog itself, look for the likelier cause: nondeterminism that no replay shows."""
    if run.outcome != "failed" or not _is_raftlog_check(run.oracle):
        return None
    for audit in audits if run.oracle in _DIVERGENCE_CHECKS else ():
        if reason := audit.causes.find_anywhere():
            return Violation("determinism", f"nodes that applied the same log differ: {reason}")
    # Only a plain simulation can be repeated from its plan. A `TestRun` also needs the body of the test.
    if type(simulation) is UserSimulation and _rerun_differs(
        simulation.given_plan, simulation.user_workload.code, run
    ):
        first_failure = f"the first run failed with {with_meaning(run.oracle, run.problem)}"
        problem = f"repeating the same seed gave a different run: {GENERAL_ADVICE} ({first_failure})"
        return Violation("determinism", problem)
    return None


def _is_raftlog_check(check_name: str) -> bool:
    """Return whether a check tests raftlog itself rather than the user's code."""
    return check_name in INVARIANTS or check_name in _RAFTLOG_CHECKS


def _rerun_differs(plan: Plan, code: UserCode, first_run: Run) -> bool:
    """Return whether repeating a plan gives a different run, which only nondeterministic user code can cause."""
    rerun = UserSimulation(plan, UserWorkload(code)).run()
    return (rerun.trace, rerun.problem) != (first_run.trace, first_run.problem)
