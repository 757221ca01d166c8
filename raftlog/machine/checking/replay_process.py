"""The process that replays logs for `OtherProcess`: each in a fork of itself, in other surroundings."""

import gc
import os
import signal
import sys
from collections.abc import Callable
from functools import partial

import msgspec

from raftlog.core.entry import Entry
from raftlog.machine.applying.code import thread_locals
from raftlog.machine.checking.altered import alter
from raftlog.machine.checking.imported import ImportedValue, ImportWatch, import_libraries
from raftlog.machine.checking.steps import StepTrace, apply_in_steps
from raftlog.machine.checking.surroundings import run_in
from raftlog.machine.contract import StateMachine
from raftlog.text import describe_error
from raftlog.worker import Importable, ParentProcess, load_machine_factory


class ReplayRequest(msgspec.Struct, frozen=True):
    """The arguments of `apply_in_steps`."""

    log: list[Entry]
    wanted: int
    begins_with: bytes
    probes: list[bytes]
    surroundings: list[str]
    zone: str
    altered: tuple[ImportedValue, int] | None
    """Give this value another variant (`alter`)."""


class ReplayReply(msgspec.Struct, frozen=True):
    """The effect of every command, or why the machine cannot be imported or the log cannot be replayed."""

    trail: StepTrace | None = None
    problem: str = ""
    imported: list[ImportedValue] = []
    """In answer to the machine: the values that its modules read from outside."""
    alteration: str = ""
    """`0 instead of 100`; empty: no value was altered."""


def main() -> None:
    """The other process: serves until the caller wants no more."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the caller, which ends this process
    caller = ParentProcess()
    machine = caller.receive(Importable)
    if machine is None:
        return
    import_libraries(machine.file)
    try:
        with ImportWatch() as watch:
            make = load_machine_factory(machine)
    except Exception as error:  # noqa: BLE001 - whatever an import raises is for the caller to show
        caller.send(ReplayReply(problem=describe_error(error)))
        return
    if isinstance(make, type):
        thread_locals(make)  # fills a cache of parsed modules, which every fork would otherwise fill again
    gc.disable()  # every fork would collect at the same command, and call that command slow
    caller.send(ReplayReply(imported=watch.values()))
    while (request := caller.receive(ReplayRequest)) is not None:
        child = os.fork()
        if not child:
            _answer(caller, make, request)
        _, status = os.waitpid(child, 0)
        if status:  # it was killed: no answer has been sent
            sys.exit(f"running the log ended with {os.waitstatus_to_exitcode(status)}")


def _answer(caller: ParentProcess, make: Callable[[], StateMachine], asked: ReplayRequest) -> None:
    """In the fork: answers, and ends it."""
    status = 1
    try:
        try:
            alteration = alter(*asked.altered) if asked.altered else ""
            run = partial(
                apply_in_steps,
                make,
                asked.log,
                wanted=asked.wanted,
                begins_with=asked.begins_with,
                probes=asked.probes,
            )
            reply = ReplayReply(
                run_in(asked.surroundings, asked.zone, type(make()), run), alteration=alteration
            )
        except Exception as error:  # noqa: BLE001 - whatever a machine raises is for the caller to show
            reply = ReplayReply(problem=f"the log cannot be run: {describe_error(error)}")
        caller.send(reply)
        status = 0
    finally:
        os._exit(status)
