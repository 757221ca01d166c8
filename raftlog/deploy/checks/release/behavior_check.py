"""Compares a class with the code in force on recorded commands, as a node does when it starts with that class."""

import threading
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from raftlog.deploy.checks.release.findings import Finding, Severity
from raftlog.deploy.comparing.process_comparison import (
    ClassUnusable,
    GroupHistory,
    NotCompared,
    ProcessComparison,
)
from raftlog.deploy.comparing.recorded_commands import commands_in, first_misplaced, has_readable_key
from raftlog.deploy.old_code.stored_codes import ACCEPT_RESULTS
from raftlog.machine.code.sources import code_of
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import method_name_in
from raftlog.node.replay import spec_of

_SECONDS: Final = 10.0
"""The time after which each remaining group gets only a short comparison, as on a node."""
_MAX_SECONDS: Final = 300.0
APPROVE_RESULTS: Final = f"if the nodes start with --accept-code {ACCEPT_RESULTS}, pass that here too"


@contextmanager
def comparing(folder: Path, machine: type[StateMachine]) -> Iterator[ProcessComparison]:
    """Provide the processes that compare a class on the snapshots in `folder`. Raises NotImportable."""
    with closing(ProcessComparison(folder, spec_of(machine))) as comparison:
        timers = threading.Timer(_SECONDS, comparison.finish), threading.Timer(_MAX_SECONDS, comparison.stop)
        try:
            for timer in timers:
                timer.start()
            yield comparison
        finally:
            for timer in timers:
                timer.cancel()
            comparison.stop()


def check_results(
    comparison: ProcessComparison, machine: type[StateMachine], before: Path, history: GroupHistory
) -> Iterator[Finding]:
    """Yield the first recorded command of a group that behaves differently than with the sources in `before`."""
    try:
        outcome = comparison.compare(before, history)
    except NotCompared as reason:
        yield Finding(Severity.UNCHECKED, f"whether commands behave as before: {reason}", APPROVE_RESULTS)
        return
    if outcome.approval:  # the takeover names the losses, and has the real state
        text = "a starting node would stop at the losses, before it has compared the results of commands"
        yield Finding(Severity.OBSTACLE, text, APPROVE_RESULTS, approval=code_of(machine).id)
    elif outcome.difference:
        yield Finding(Severity.OBSTACLE, outcome.difference, APPROVE_RESULTS, approval=code_of(machine).id)


def check_keys(
    comparison: ProcessComparison,
    machine: type[StateMachine],
    before: Path | None,
    histories: Sequence[GroupHistory],
    shards: int,
) -> Iterator[Finding]:
    """Yield a call that a class sends away from its data. Without old sources, only recorded commands show that."""
    moved, has_key, why_not_compared = "", False, "no node has the sources of the code in force"
    for history in histories:
        commands = commands_in(history.entries, history.in_force, machine.version)[1:]
        has_key = has_key or has_readable_key(machine, commands)
        if not moved and (command := first_misplaced(machine, commands, history.shard, shards)) is not None:
            moved = f"a recorded call of {method_name_in(command.body)} now belongs to another shard"
    try:
        if before is not None:
            moved, why_not_compared = comparison.find_moved_key(before, histories, shards) or moved, ""
    except NotCompared as reason:
        has_key, why_not_compared = has_key and isinstance(reason, ClassUnusable), str(reason)
    if moved:
        yield Finding(Severity.OBSTACLE, moved, "keep the key of each call as it is")
    elif why_not_compared and not has_key:
        yield Finding(Severity.UNCHECKED, f"whether keys stay in their shards: {why_not_compared}")
