"""Proposes the commands that add a machine to the cluster's list, and remove one. Any node may."""

from collections.abc import Sequence
from functools import partial
from typing import TypeVar

from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.membership import Membership
from raftlog.core.versions import MANY_GROUPS, Versions
from raftlog.machine.calls import CallFailed, call_error, decode_result, encode_call
from raftlog.machine.contract import GROUPS, StateMachine
from raftlog.machine.directory import MachineDirectory, NoSuchMachine
from raftlog.machine.groups import FirstMachine, Groups, MachineNotChanged
from raftlog.machine.method import Method
from raftlog.machine.naming import name_objection
from raftlog.machine.result import Refusal, Result
from raftlog.node.answer import future_of_callback
from raftlog.node.replica import Replica
from raftlog.transport.clients.levels import Level

R = TypeVar("R")


async def add_machine(
    first: Replica, first_name: str, name: str, spec: str, machine: type[StateMachine]
) -> GroupId:
    """See `NodeMachines.add`. `first` is the replica of group 0, whose machine is called `first_name`."""
    if objection := name_objection(name):
        raise MachineNotChanged(objection)
    await catch_up(first)
    state = first.raft.state
    cluster = state.membership
    if cluster.versions.level < MANY_GROUPS:
        raise MachineNotChanged(
            f"the cluster is at feature level {cluster.versions.level}, and several machines need {MANY_GROUPS}: "
            "upgrade every node first (docs/upgrading.md)"
        )
    if cluster.joint or state.memberships[-1].index > state.committed:
        raise CallFailed("add", Refusal("the members of the cluster are just being changed: try again"))
    described = FirstMachine(first_name, first.applier.generations.name)
    membership = _first_membership(cluster, machine.version)
    return GroupId(await _propose(first, Groups.add, name, spec, machine.name, membership, described))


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
    await _propose(first, Groups.remove, group)
    return group


async def catch_up(first: Replica) -> None:
    """Wait until group 0 has applied here what any node has. Raises CallFailed: it has no leader."""
    first.context.schedule_turn()
    refused: Result | None = await future_of_callback(partial(first.read, Level.LINEARIZABLE))
    if refused is not None:
        raise call_error("the list of machines", refused)


async def _propose(first: Replica, method: Method[..., ..., R], *args: object) -> R:
    command = Command(0, 0, 0, GROUPS, Groups.version, encode_call(method, *args))
    first.context.schedule_turn()
    results: Sequence[Result] = await future_of_callback(partial(first.proposals.submit, (command,)))
    return decode_result(method, results[0])


def _first_membership(cluster: Membership, version: int) -> Membership:
    """That of a new group. Learners that wait for their promotion come later: see `steps_towards`."""
    members = tuple(each for each in cluster.members if not each.promote_when_ready)
    return Membership(
        voters=cluster.voters,
        learners=tuple(each.id for each in members if each.id in cluster.learners),
        members=members,
        versions=Versions(cluster.versions.level, version),
    )
