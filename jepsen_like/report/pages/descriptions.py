"""Plain-language descriptions of a run's options and results, for the HTML pages."""

import shlex
from collections.abc import Mapping

from jepsen_like.check import Verdict
from jepsen_like.real.trial import Report, Trial
from jepsen_like.workloads.workload import CheckerVerdict

GUARANTEES: Mapping[str, str] = {
    "kv": "every key is linearizable",
    "set-full": "no added element is lost, and no read is stale",
    "list-append": "transactions are strictly serializable",
    "bank": "every read shows the same total, and no balance is negative",
    "fenced-lock": "fencing tokens only grow, and old ones are rejected",
    "watch": "subscribers receive every change once and in order",
    "stream": "the stream of changes has every acknowledged write",
    "total-queue": "every enqueued value is dequeued once",
    "counter-bounds": "every addition counts once",
    "unique-sums": "no two increments return the same sum",
    "http-retries": "commands were retried after unknown outcomes, and no response had an unexpected status",
    "log": "the logs on the nodes' disks agree, and hold each acknowledged command once and no failed one",
}
"""The guarantee that each checker verifies, by checker name."""

OUTCOMES: Mapping[str, str] = {
    "passed": "All guarantees were kept.",
    "failed": "A guarantee was broken.",
    "invalid": "The run is inconclusive: too few operations or faults took place, or the history could not be checked.",
}

VERDICTS: Mapping[Verdict, str] = {
    Verdict.VALID: "valid",
    Verdict.INVALID: "invalid",
    Verdict.UNKNOWN: "unknown",
}


def guarantee(verdict: CheckerVerdict) -> str:
    """Return the guarantee that a verdict is about, or the checker's name if the checker has no description."""
    return GUARANTEES.get(verdict.checker, verdict.checker)


def title(trial: Trial) -> str:
    """Return the title of a run, such as `register under kill`."""
    return (
        f"{trial.workload} under {trial.schedule}"
        if trial.schedule != "none"
        else f"{trial.workload}, no faults"
    )


def options_line(trial: Trial) -> str:
    """Describe the options of a run in one line."""
    broken = f", the build {trial.broken}, with a planted bug" if trial.broken else ""
    kind = ", in containers" if trial.compose else ""
    lost = ", loss of single packets between nodes" if trial.network == "packets" else ""
    return (
        f"seed {trial.seed}, {trial.nodes} nodes{kind}, {trial.clients} clients with {trial.rate:g} operations a second"
        f" each, {trial.seconds} seconds under load{lost}{broken}"
    )


def outcome(report: Report) -> str:
    """Describe the outcome of a run in one sentence."""
    if report.trial.broken and report.outcome == "failed":
        return "The run found the bug planted in this build."
    if report.outcome == "failed" and not any(result.verdict is Verdict.INVALID for result in report.judged):
        return "No guarantee was broken, but the cluster did not recover as it must."
    return OUTCOMES[report.outcome]


def repeat_command(trial: Trial) -> str:
    """Return the shell command that repeats a trial with the same operations and faults."""
    words = ["--workload", trial.workload, "--schedule", trial.schedule, "--first-seed", str(trial.seed)]
    words += ["--nodes", str(trial.nodes), "--seconds", str(trial.seconds)]
    words += ["--clients", str(trial.clients), "--rate", f"{trial.rate:g}"]
    if trial.broken:
        words += ["--broken", trial.broken]
    if trial.network != "streams":
        words += ["--network", trial.network]
    if trial.direct:
        words.append("--direct")
    if trial.cut_direct_only:
        words.append("--cut-direct-only")
    if trial.old_release:
        words += ["--old-release", trial.old_release]
    if trial.compose:
        words += ["--compose", trial.compose]
    return shlex.join(["python", "-m", "jepsen_like", "real", *words, "--dir", "runs-again"])
