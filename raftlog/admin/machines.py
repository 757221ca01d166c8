"""Lists, adds and removes the state machines of a running cluster (`raftlog machine`)."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise

from raftlog.admin import Forbidden, Refused, StatusReply, Unreachable
from raftlog.admin.bootstrap import awaits_restart, wait_for_restarts
from raftlog.admin.codec import ListedMachine
from raftlog.admin.members import ChangeNotDone, ChangeUnknown, Members, Unled
from raftlog.admin.reports.archives import describe_archive
from raftlog.admin.reports.status import known_archives
from raftlog.admin.values import AddedMachine
from raftlog.core.group_list import why_invalid_attached_count
from raftlog.core.ids import GroupId
from raftlog.core.membership import Member, Membership
from raftlog.core.topology import Topology, machine_name_in, shard_name
from raftlog.machine.routing.naming import MachineFlag, default_name

_CHECK = "raftlog machine list"
_POLL_SECONDS = 0.05
_ARCHIVE_POLL_SECONDS = 0.25


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineRow:
    """One state machine in the output of `raftlog machine list`."""

    name: str
    group: GroupId
    machine: str
    """The name of the state machine's class."""
    spec: str
    """The `module:Class` from which nodes load the state machine. Empty for group 0."""
    leader: str
    """The leader's name. Empty if no responding node leads."""
    runs_on: tuple[str, ...]
    """The names of the responding nodes that run the state machine."""
    shards: int = 0
    """The number of shards, or 0. A sharded state machine has no single leader, and `group` is its first shard."""
    replicas: int = 0
    """The number of nodes for each group, or 0 if the state machine is on all nodes."""
    splitting_into: int = 0
    """The number of shards after the running split, or 0."""
    attached: tuple[GroupId, ...] = ()
    """The ids of the state machine's attached groups."""


async def list_machines(members: Members) -> list[MachineRow]:
    """Return the state machines of a cluster. Raises like `Members.view`."""
    view = await members.wait_for_leader()
    replies = await _replies(members)
    leading = next((reply for reply in replies if reply.node_id == view.leader), None)
    if leading is None:
        raise Unled("the leader has stopped responding: try again")
    listed = leading.machines or [ListedMachine(name=default_name(view.machine), machine=view.machine)]
    topology = Topology.of_status(listed)
    firsts = {group.id for group in topology.machines}
    splitting = {split.name: split.shards for split in leading.splits if split.state == "running"}
    return [
        MachineRow(
            name=topology[entry.group].machine_name,
            group=GroupId(entry.group),
            machine=entry.machine,
            spec=entry.spec,
            leader="" if entry.shards else _leader_name(replies, entry.group),
            runs_on=tuple(
                sorted(reply.name for reply in replies if _runs_machine(reply, entry.group, entry.shards))
            ),
            shards=entry.shards,
            replicas=entry.replicas,
            splitting_into=splitting.get(topology[entry.group].machine_name, 0),
            attached=tuple(topology.attached_to(GroupId(entry.group)).values()),
        )
        for entry in sorted(listed, key=lambda entry: not entry.is_first)
        if entry.group in firsts
    ]


async def add_machine(
    members: Members,
    flag: MachineFlag,
    *,
    timeout: float,
    on_warning: Callable[[str], None] = lambda text: None,
    shards: int = 0,
    replicas: int = 0,
) -> AddedMachine:
    """Add a state machine, and wait until the responding members that should run it know its leader.

    With `shards` or `replicas`, each group is placed on `replicas` nodes, by default 3.

    Every responding member must be able to run the class. `on_warning` is called for each member that could not be
    checked. The call is idempotent.

    Raises:
        ChangeNotDone: a node cannot run the class, or the cluster rejected the state machine.
        ChangeUnknown: the timeout expired. Repeat the call to finish.
        Unreachable, Unled, Forbidden: `Members.view` found no leader, or the caller lacks a role.
    """
    view = await members.wait_for_leader()
    await _check_on_all(members, view.membership.members, flag, shards, on_warning)
    added = await members.request_from_leader(
        lambda address: members.operator.add_machine(
            address, flag.name, flag.spec, shards=shards, replicas=replicas
        ),
        timeout,
        check=_CHECK,
    )
    groups = range(added.group, added.group + (shards or 1))
    if late := await _wait_for_leaders(members, lambda entry: entry.group in groups, len(groups), timeout):
        raise ChangeUnknown(f"{added.name} is added, and does not run on {late} yet: see `raftlog status`")
    # The first class of a user restarts the nodes, which would interrupt the caller's next steps.
    if any(map(awaits_restart, (await members.operator.statuses(members.known)).values())):
        await wait_for_restarts(members.operator, view.membership.members, timeout)
    return added


async def attach_groups(
    members: Members,
    name: str,
    spec: str,
    count: int,
    *,
    replicas: int = 0,
    timeout: float,
    on_warning: Callable[[str], None] = lambda text: None,
) -> None:
    """Attach placed groups of the class `spec` to a state machine until it has `count`, and wait for their leaders.

    The state machine must be on all nodes. `replicas` defaults to that of its existing attached groups, or 3. The call
    is idempotent, and warns and raises like `add_machine`.
    """
    if problem := why_invalid_attached_count(count):  # with 0, the request would add a state machine
        raise ChangeNotDone(problem)
    name, view = name.strip().lower(), await members.wait_for_leader()
    await _check_on_all(members, view.membership.members, MachineFlag(name=name, spec=spec), 0, on_warning)
    await members.request_from_leader(
        lambda address: members.operator.add_machine(address, name, spec, replicas=replicas, attached=count),
        timeout,
        check=_CHECK,
    )
    names = {shard_name(name, number) for number in range(1, count + 1)}
    if late := await _wait_for_leaders(members, lambda entry: entry.name in names, count, timeout):
        raise ChangeUnknown(
            f"the groups of {name} are added, and do not run on {late} yet: see `raftlog status`"
        )


async def remove_machine(members: Members, name: str, *, timeout: float) -> GroupId:
    """Remove a state machine with all its data, and wait until the responding members have closed it.

    Returns the state machine's former group. Raises like `add_machine`.
    """
    rows = await list_machines(members)
    row = next((candidate for candidate in rows if candidate.name == name.strip().lower()), None)
    whole = machine_name_in(name.strip().lower())
    if row is None and any(each.name == whole for each in rows):
        raise ChangeNotDone(f"{name} names a part of a state machine: only {whole} as a whole can be removed")
    if row is None:
        raise ChangeNotDone(
            f"the cluster has no state machine {name!r}; it has: "
            f"{', '.join(candidate.name for candidate in rows)}"
        )
    try:
        await members.request_from_leader(
            lambda address: members.operator.remove_machine(address, row.name), timeout, check=_CHECK
        )
    except ChangeNotDone:
        if any(candidate.group == row.group for candidate in await list_machines(members)):
            raise  # if the group is gone, an earlier attempt succeeded and its response was lost
    groups = {*range(row.group, row.group + (row.shards or 1)), *row.attached}
    if late := await _wait_for_all(
        members, lambda reply: groups.isdisjoint(status.group for status in reply.groups), timeout
    ):
        raise ChangeUnknown(f"{row.name} is removed, and still runs on {late}: see `raftlog status`")
    return row.group


async def wait_for_archives(members: Members, name: str, *, timeout: float) -> list[str]:
    """Before a state machine is removed, wait until every archive has all that was acknowledged before this call.

    Archives without a running archiver are not waited for. Return a warning for each archive that is still behind,
    and a warning if a node that stores the state machine is down. Raises like `Members.view`.
    """
    loop = asyncio.get_running_loop()
    begun = loop.time()
    view = await members.wait_for_leader()  # silence must not look like a cluster without archives
    while True:
        asked_at = loop.time()
        archives = known_archives(await members.operator.statuses(members.known))
        behind = [archive for archive in archives if archive.lag_seconds > asked_at - begun]
        if not any(archive.host for archive in behind) or loop.time() >= begun + timeout:
            break
        await asyncio.sleep(_ARCHIVE_POLL_SECONDS)
    warnings = [
        f"{describe_archive(archive)}. It will lack the writes to {name} of the last "
        f"{archive.lag_seconds:,.0f} s, unless an "
        "archiver copies them before a node restarts"
        for archive in behind
    ]
    # Any replica may have acknowledged the last command, so an archiver needs the end of every replica's log.
    if archives and (silent := await _silent_replicas(members, view.membership, name)):
        warnings.append(
            f"{name} has replicas on nodes that do not respond ({', '.join(silent)}), so archives will report a gap "
            "just before the removal. To avoid the gap, start or remove those nodes first"
        )
    return warnings


async def _silent_replicas(members: Members, membership: Membership, name: str) -> list[str]:
    """Return the names of the members that store a state machine and do not respond."""
    replies = await _replies(members)
    holders = {
        node
        for reply in replies
        for entry in reply.machines
        if machine_name_in(entry.name) == name.strip().lower()
        for node in (entry.nodes if entry.replicas else membership.ids)
    }
    silent = holders - {reply.node_id for reply in replies}
    return sorted(member.name for member in membership.members if member.id in silent)


async def _check_on_all(
    members: Members,
    nodes: Sequence[Member],
    flag: MachineFlag,
    shards: int,
    on_warning: Callable[[str], None],
) -> None:
    """Raise ChangeNotDone unless all responding nodes have the same class and the same releases of its dependencies."""
    checks = (
        members.operator.add_machine(
            node.client_address, flag.name, flag.spec, only_check=True, shards=shards
        )
        for node in nodes
    )
    checked: dict[str, AddedMachine] = {}
    for node, answer in zip(nodes, await asyncio.gather(*checks, return_exceptions=True), strict=True):
        match answer:
            case AddedMachine():
                checked[node.name] = answer
            case Unreachable():
                on_warning(
                    f"{node.name} does not respond, so its class was not checked: it needs the same {flag.spec}. "
                    "If the node runs, repeat the command with a --node that reaches it"
                )
            case Refused() if not isinstance(answer, Forbidden):
                raise ChangeNotDone(
                    f"{node.name} cannot run the state machine, so nothing was changed: {answer}"
                )
            case _:
                raise answer
    for (first_name, first), (second_name, second) in pairwise(sorted(checked.items())):
        if (first.machine, first.code) != (second.machine, second.code):
            raise ChangeNotDone(
                f"{first_name} and {second_name} have different code for {flag.spec}: give all nodes the "
                "same code, and restart any node that had imported the module before it changed"
            )
        if first.releases != second.releases:
            raise ChangeNotDone(
                f"{flag.spec} needs the same releases on all nodes: {first_name} has {first.releases}, "
                f"{second_name} {second.releases}"
            )


async def _wait_for_leaders(
    members: Members, is_wanted: Callable[[ListedMachine], bool], count: int, timeout: float
) -> str:
    """Like `_wait_for_all`, until each member lists `count` wanted groups, and knows the leaders of its replicas."""

    def is_led(reply: StatusReply) -> bool:
        entries = list(filter(is_wanted, reply.machines))
        own = {entry.group for entry in entries if not entry.replicas or reply.node_id in entry.nodes}
        return len(entries) == count and own <= {
            status.group for status in reply.groups if status.leader or status.outsider
        }

    return await _wait_for_all(members, is_led, timeout)


async def _wait_for_all(members: Members, is_done: Callable[[StatusReply], bool], timeout: float) -> str:
    """Wait until `is_done` is true for every running member. Return the names of those that time out, or ""."""
    deadline = asyncio.get_running_loop().time() + timeout
    while True:
        running = [reply for reply in await _replies(members) if reply.groups and reply.groups[0].leader]
        late = ", ".join(sorted(reply.name for reply in running if not is_done(reply)))
        if running and not late:
            return ""
        if asyncio.get_running_loop().time() >= deadline:
            if not running:
                raise ChangeUnknown("the change is committed, but no node confirms it: see `raftlog status`")
            return late
        await asyncio.sleep(_POLL_SECONDS)


async def _replies(members: Members) -> list[StatusReply]:
    answers = (await members.operator.statuses(members.known)).values()
    return list({answer.node_id: answer for answer in answers if isinstance(answer, StatusReply)}.values())


def _runs_machine(reply: StatusReply, first: int, shards: int) -> bool:
    return any(0 <= status.group - first < (shards or 1) for status in reply.groups)


def _leader_name(replies: Sequence[StatusReply], group: int) -> str:
    groups = ((status, reply.name) for reply in replies for status in reply.groups if status.group == group)
    return max(((status.term, name) for status, name in groups if status.role == "leader"), default=(0, ""))[
        1
    ]
