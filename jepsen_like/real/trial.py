"""The options (`Trial`) and the results (`Report`) of a run on real processes, as stored in the run's JSON files."""

from typing import Literal, TypeAlias

import msgspec

from jepsen_like.faults import AnyFault
from jepsen_like.workloads.workload import CheckerVerdict

Outcome: TypeAlias = Literal["passed", "failed", "invalid"]
"""The outcome of a run. `invalid` means inconclusive, for example because too few calls succeeded."""


class Trial(msgspec.Struct, frozen=True, kw_only=True):
    """The options of a run. Two runs of one trial differ, since real processes are not deterministic."""

    workload: str
    schedule: str
    seed: int
    nodes: int = 3
    seconds: int = 60
    clients: int = 8
    rate: float = 20.0
    """The average operations per second of each client. A client waits for each response before its next call."""
    disk: str = "local"
    broken: str = ""
    """The name of a build with a planted bug that the run should catch."""
    network: Literal["streams", "packets"] = "streams"
    """How the network between nodes is emulated: TCP proxies (`streams`) or a packet switch (`packets`)."""
    direct: bool = False
    """Whether each node has a direct port. Needs the network `packets`."""
    cut_direct_only: bool = False
    """Whether partitions block only the direct ports. Needs `direct`."""
    old_release: str = ""
    """The checkout that the even-numbered nodes run, or an empty string if all nodes run this build."""
    compose: str = ""
    """The Compose file that defines the nodes' containers, or an empty string to run nodes as local processes."""


class Wait(msgspec.Struct, frozen=True):
    """The time from an event until the first success of a call that started after the event."""

    seconds: float
    pressure: float | None = None
    """The fraction of the wait during which a process on the host was waiting for a CPU, or None if unknown."""


class InjectedFault(msgspec.Struct, frozen=True, kw_only=True):
    """A fault and its timing, in seconds since the clients started. `ended` is None if the fault was skipped."""

    fault: AnyFault
    targets: tuple[str, ...]
    began: float
    ended: float | None = None
    leader: str = ""
    """The leader when the fault began, or an empty string if no leader was known."""
    hit: float | None = None
    """The time at which a fault that is not instant took effect. For example, a killed process takes time to exit."""
    after: Wait | None = None
    """The clients' wait after the fault took effect, or None if no later call succeeded."""
    after_end: Wait | None = None
    """The clients' wait after the fault ended, or None if no later call succeeded."""


class Figures(msgspec.Struct, frozen=True, kw_only=True):
    """The measurements of a run."""

    ok: int
    failed: int
    unknown: int
    longest_gap: float
    """The longest time between two successful calls, in seconds."""
    recovered_after: float | None
    """The seconds from the final heal to the next successful call, or None if no call succeeded in time."""
    median_ms: float
    p99_ms: float
    leader_lost: float | None = None
    """The longest wait in seconds after a leader died and a quorum survived, or None if that never happened."""
    healed: float | None = None
    """The longest wait in seconds after a fault ended, ignoring waits that overlap a second fault."""


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The results of a run. `judged` holds the checkers' verdicts, and `struck` holds the faults.

    `problems` explains an invalid run, or a failure that no checker reported.
    """

    trial: Trial
    outcome: Outcome
    judged: tuple[CheckerVerdict, ...]
    figures: Figures
    struck: tuple[InjectedFault, ...]
    problems: tuple[str, ...] = ()
    began: int | None = None
    """The history timestamp at which the clients started, in nanoseconds. Fault times are relative to it."""
    healed: float | None = None
    """The time at which all faults had been undone, in seconds since the clients started."""
    command: str = ""
    """The shell command that repeats this run, or an empty string for a run of `python -m jepsen_like real`."""
    format: int = 1
    commit: str = ""
    """The git commit of the build under test."""
    late: tuple[str, ...] = ()
    """Warnings about slow recoveries from faults. These do not fail the run, because the host may have been busy."""
