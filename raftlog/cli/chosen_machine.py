"""Finds the machine that a command of the command line is for, among those of a cluster."""

import msgspec

from raftlog.cli.exits import CommandFailed
from raftlog.client.blocking import BlockingCalls
from raftlog.machine.calls import CallError, call_error
from raftlog.machine.contract import GROUPS
from raftlog.machine.directory import MachineDirectory, NoSuchMachine
from raftlog.machine.result import Kind
from raftlog.transport.clients.levels import Level

_PROMPT_SECONDS = 0.25


def read_directory(client: BlockingCalls, level: Level = Level.LINEARIZABLE) -> MachineDirectory | None:
    """The machines of the cluster; None: the node is of a release that has one only. Raises CallError."""
    result = client.options(machine=GROUPS, level=level).read(b"")
    if result.kind is Kind.OK:
        return msgspec.msgpack.decode(result.body, type=MachineDirectory)
    if result.kind is Kind.BAD_COMMAND:
        return None
    raise call_error("the list of machines", result)


def runs_only(client: BlockingCalls, kind: str) -> bool:
    """Whether a node says at once that the cluster has only ever had one machine, of this class."""
    try:
        directory = read_directory(
            client.options(deadline=min(client.deadline, _PROMPT_SECONDS)), Level.LOCAL
        )
    except CallError:
        return False
    return directory is not None and not directory.changes and directory.machines[0].classes[0] == kind


def choose_machine(client: BlockingCalls, name: str, kind: str) -> str | None:
    """The name of the machine that is called `name` and has the class `kind`; one of them may be empty.

    None: no name was given, and the cluster has only ever had one machine.

    Raises:
        CommandFailed: there is no such machine, or several.
    """
    why = ""
    for level in (Level.LOCAL, Level.LINEARIZABLE):  # a machine that the node does not know may be new
        directory = read_directory(client, level)
        if not name and (directory is None or not directory.changes):
            return None
        try:
            return _choose(directory, name, kind)
        except NoSuchMachine as error:
            why = str(error)
    raise CommandFailed(f"{why}; nothing was done")


def _choose(directory: MachineDirectory | None, name: str, kind: str) -> str:
    if directory is None:
        raise NoSuchMachine("the cluster is of a release that has one machine only: leave --machine out")
    if name:
        found = directory.named(name)
        if kind and kind not in found.classes:
            raise NoSuchMachine(f"the machine {found.name} runs {found.classes[0]}, not {kind}")
        return found.name
    return directory.of_class(kind).name
