"""Proposes the commands that add a machine to the cluster's list, and remove one. Any node may."""

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.membership import REPLACES_LOG, Membership
from raftlog.core.versions import Versions
from raftlog.machine.calls import CallFailed, call_error, decode_result, encode_call
from raftlog.machine.contract import GROUPS, StateMachine
from raftlog.machine.directory import MachineDirectory, NoSuchMachine
from raftlog.machine.groups import FirstMachine, Groups, MachineNotChanged, may_have_had
from raftlog.machine.naming import name_objection
from raftlog.machine.result import Refusal, Result
from raftlog.node.answer import future_of_callback
from raftlog.node.replica import Replica
from raftlog.transport.clients.levels import Level


class NewMachine(NamedTuple):
    """A machine that is to be added."""

    name: str
    spec: str
    """`module:Class`, by which nodes load it."""
    machine: type[StateMachine]

    @classmethod
    def of(cls, name: str, machine: type[StateMachine]) -> "NewMachine":
        """By its class alone."""
        return cls(name, f"{machine.__module__}:{machine.__qualname__}", machine)


async def add_machines(first: Replica, first_name: str, machines: Sequence[NewMachine]) -> Sequence[Result]:
    """Add them in their order, as one batch; returns the results of `Groups.add`.

    `first` is the replica of group 0, whose machine is called `first_name`. Raises as `NodeMachines.add`.
    """
    for each in machines:
        if objection := name_objection(each.name):
            raise MachineNotChanged(objection)
    await catch_up(first)
    state = first.raft.state
    cluster = state.membership
    if objection := cluster.versions.groups_objection():
        raise MachineNotChanged(objection)
    if cluster.joint or state.memberships[-1].index > state.committed:
        raise CallFailed("add", Refusal("the members of the cluster are just being changed: try again"))
    described = FirstMachine(first_name, first.applier.generations.name)
    bodies = []
    for name, spec, machine in machines:
        # A restored cluster does not know which names were added after its backup.
        replaces = cluster.new_history_at > 0 or may_have_had(first.applier.group_list, name)
        membership = _first_membership(cluster, machine.version, replaces=replaces)
        bodies.append(encode_call(Groups.add, name, spec, machine.name, membership, described))
    return await _propose(first, *bodies)


async def remove_machine(first: Replica, directory: MachineDirectory, name: str) -> GroupId:
    """See `NodeMachines.remove`."""
    try:
        group = directory.named(name).group
    except NoSuchMachine as error:
        raise MachineNotChanged(str(error)) from None
    if group == META_GROUP:
        raise MachineNotChanged(
            f"{name} is the cluster's first machine, whose log lists all others: it stays"
        )
    (result,) = await _propose(first, encode_call(Groups.remove, group))
    decode_result(Groups.remove, result)
    return group


async def catch_up(first: Replica) -> None:
    """Wait until group 0 has applied here what any node has. Raises CallFailed: it has no leader."""
    first.context.schedule_turn()
    refused: Result | None = await future_of_callback(partial(first.read, Level.LINEARIZABLE))
    if refused is not None:
        raise call_error("the list of machines", refused)


async def _propose(first: Replica, *bodies: bytes) -> Sequence[Result]:
    commands = tuple(Command(0, 0, 0, GROUPS, Groups.version, body) for body in bodies)
    first.context.schedule_turn()
    return await future_of_callback(partial(first.proposals.submit, commands))


def _first_membership(cluster: Membership, version: int, *, replaces: bool) -> Membership:
    """That of a new group. Learners that wait for their promotion come later: see `steps_towards`."""
    members = tuple(each for each in cluster.members if not each.promote_when_ready)
    return Membership(
        voters=cluster.voters,
        learners=tuple(each.id for each in members if each.id in cluster.learners),
        members=members,
        versions=Versions(cluster.versions.level, version),
        restored_at=REPLACES_LOG if replaces else 0,
    )
