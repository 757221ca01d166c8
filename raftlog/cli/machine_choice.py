"""Selects the state machine that a command calls, from the cluster's list."""

from typing import TYPE_CHECKING

from raftlog.cli.exit_codes import CommandFailed
from raftlog.core.ids import META_GROUP
from raftlog.machine.call_errors import CallError
from raftlog.machine.routing.directory import MachineDirectory, NoSuchMachine
from raftlog.machine.state_machine import GROUPS
from raftlog.transport.client.consistency import Level

if TYPE_CHECKING:  # a node imports this module too, and needs no client
    from raftlog.client.blocking import BlockingCalls

_QUICK_READ_SECONDS = 0.25


def read_directory(client: "BlockingCalls", level: Level = Level.LINEARIZABLE) -> MachineDirectory:
    """Return the cluster's list of state machines.

    Raises:
        CallError: the list cannot be read.
    """
    try:
        return MachineDirectory.decode(client.options(machine=GROUPS, level=level).read(b"").body)
    except CallError as error:
        raise type(error)("the list of state machines", error.refusal) from None


def runs_only(client: "BlockingCalls", kind: str) -> bool:
    """Return whether a quick local read shows that the cluster's only state machine ever is of class `kind`."""
    try:
        directory = read_directory(
            client.options(deadline=min(client.deadline, _QUICK_READ_SECONDS)), Level.LOCAL
        )
    except CallError:
        return False
    return not directory.changes and directory.machines[0].classes[0] == kind


def choose_machine(client: "BlockingCalls", name: str, kind: str) -> str | None:
    """Return the name of the state machine that matches `name` and the class `kind`, either of which may be empty.

    Return None if no name was given and the cluster has only ever had one state machine.

    Raises:
        CommandFailed: no state machine matches, or several do.
    """
    reason = ""
    for level in (Level.LOCAL, Level.LINEARIZABLE):  # a local read may miss a new state machine
        directory = read_directory(client, level)
        if not name and not directory.changes:
            return None
        try:
            return _choose(directory, name, kind)
        except NoSuchMachine as error:
            reason = str(error)
    raise CommandFailed(f"{reason}; nothing was done")


def _choose(directory: MachineDirectory, name: str, kind: str) -> str:
    if name:
        served = directory.groups_named(name)[0]
        if kind and kind not in served.classes:
            if served.group == META_GROUP and (problem := directory.topology.why_not_whole(name)):
                raise NoSuchMachine(problem)  # after its split, group 0 lists no class
            raise NoSuchMachine(f"the state machine {served.name} runs {served.classes[0]}, not {kind}")
        return name.strip().lower()
    return directory.groups_of_class(kind)[0].machine_name
