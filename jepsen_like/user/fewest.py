"""Finds the fewest commands of a run's log that show what its replay found, and writes them as a test."""

from collections.abc import Sequence
from typing import Final

from jepsen_like.sim.verdict import Violation
from jepsen_like.user.probe import BODIES
from jepsen_like.user.user_code import UserCode
from raftlog.core.entry import Entry, EntryKind, decode_commands
from raftlog.core.ids import Micros
from raftlog.machine.checking.command_log import CommandLog
from raftlog.machine.checking.other_process import CannotImport
from raftlog.machine.checking.replicas import Replicas
from raftlog.machine.contract import MACHINE
from raftlog.machine.typed import Machine

_MOST_SHOWN: Final = 60
"""Commands that a message lists."""

_LONGEST: Final = 2.0
"""Seconds of processor time after which a command is ended, since it does not end by itself."""


def fewest_calls(
    code: UserCode, log: Sequence[Entry], found: Violation, *, another_process: bool, slow: Micros | None
) -> str:
    """The end of a message; empty if `check_machine` would not find the same in the commands alone."""
    machine = code.machine
    if not (isinstance(machine, type) and issubclass(machine, Machine)):
        return ""
    seeds = {"determinism": (1, 2), "slow": (1,)}.get(found.oracle, ()) if another_process else ()
    with Replicas(
        machine,
        (),
        seeds,
        faults=code.machine_faults,
        invariant=code.invariant,
        slow=slow if found.oracle == "slow" else None,
        longest=_LONGEST,
    ) as replicas:
        commands = commands_of(log)
        try:
            defect = (replicas.check_rounding if found.oracle == "rounding" else replicas.check)(commands)
        except CannotImport:
            return ""
        if defect is None or defect.kind != found.oracle:
            return ""
        fewest = replicas.shrink(commands, defect)
        return "" if len(fewest.commands) > _MOST_SHOWN else replicas.source(fewest, defect)


def commands_of(log: Sequence[Entry]) -> CommandLog:
    """The commands of the user's machine in the log of a run, without their sessions."""
    found = [
        (each.body, entry.log_time - log[0].log_time)
        for entry in log
        if entry.kind is EntryKind.COMMANDS
        for each in decode_commands(entry.payload)
        if each.machine == MACHINE and each.body not in BODIES
    ]
    return CommandLog([body for body, _ in found], [time for _, time in found])
