"""Bootstraps a new cluster from waiting nodes, for `raftlog init` and `raftlog serve --initial-cluster`.

Every node writes the same bootstrap record (cluster id and voters) or none. The nodes cannot write the record
atomically, so a run may stop between two nodes. Repeating the command resumes it: the nodes that have the record
name the cluster and all its voters, and the remaining voters get the same record. If a waiting node is not in the
record, it was wiped or named by mistake, and nothing is changed.

With `--initial-cluster`, every waiting node runs `form_cluster`, which finds the others by their addresses or by
one DNS name. (`--cluster` uses `raftlog.admin.members.discovery` instead.) The nodes need not agree on who begins: the
cluster id is a hash of the node ids, so all of them distribute the same record, and writing that record is idempotent.
"""

import asyncio
import struct
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass

import xxhash

from raftlog.admin import Forbidden, Operator, Refused, StatusReply, Unreachable
from raftlog.admin.codec import read_member, read_versions
from raftlog.core.ids import ClusterId, NodeId
from raftlog.core.membership import Member, Membership
from raftlog.core.versions import Versions, why_too_old
from raftlog.node.reporting.conditions import Notice
from raftlog.storage.directory.restored import Share, why_shares_incomplete
from raftlog.transport.address import host_of, resolve_name
from raftlog.util.clock import SystemClock

_READING_SECONDS = 10.0
"""The minimum time to wait for a node that is still reading its log."""
_RETRY_SECONDS = 0.5
_POLL_SECONDS = 0.1

Resolve = Callable[[str, int], Awaitable[list[str]]]
"""Returns the `ip:port` addresses of a DNS name and a port. Raises OSError."""


class CannotInitialise(Exception):
    """The cluster cannot be initialised, and nothing was changed. The message says why and what to do."""


class NotReady(CannotInitialise):
    """A node is unreachable or not running yet. A retry may succeed."""


class NotRunning(NotReady):
    """An initialised node is still reading its log. That is quick in a new cluster, so `initialise` always waits."""


class HalfInitialised(Exception):
    """Only some nodes have the bootstrap record. The message lists them; repeating the command finishes the job."""


@dataclass(frozen=True, slots=True)
class BootstrapPlan:
    """A bootstrap record, and the nodes that still need it.

    Invariants: every address in `waiting` belongs to a voter, and the voters have distinct names.
    """

    cluster: ClusterId
    membership: Membership
    """The voters, and the versions that all of them support, which are in force from the first entry on."""
    waiting: tuple[str, ...]
    done: tuple[str, ...]
    """The addresses of the nodes that already have the record."""


def plan_bootstrap(nodes: Mapping[str, StatusReply], cluster: ClusterId) -> BootstrapPlan:
    """Return the bootstrap record for these nodes, and the nodes that still need it.

    `cluster` becomes the cluster id, unless one of the nodes is already initialised with another id.

    Raises:
        CannotInitialise: the nodes cannot form one cluster.
    """
    _refuse_duplicates(nodes)
    _refuse_different_states(nodes)
    _refuse_different_releases(nodes)
    done = {address: node for address, node in nodes.items() if node.cluster_id}
    waiting = tuple(address for address, node in nodes.items() if not node.cluster_id)
    if not done:
        shares = max((node.restored.shares for node in nodes.values()), default=0)
        if problem := why_shares_incomplete([node.node_id for node in nodes.values()], shares):
            raise CannotInitialise(f"{problem}; nothing was changed")
        return BootstrapPlan(cluster, _new_membership(list(nodes.values())), waiting, ())
    # An earlier run was interrupted or has finished. Reuse its record, because a second record would split the
    # cluster.
    membership = _existing_membership(done, waiting)
    _refuse_non_members(nodes, membership, done)
    cluster = ClusterId(next(iter(done.values())).cluster_id)
    return BootstrapPlan(cluster, membership, waiting, tuple(done))


async def initialise(
    operator: Operator,
    addresses: Sequence[str],
    cluster: ClusterId | None = None,
    *,
    wait: float = 0.0,
    on_wait: Callable[[str], None] = lambda why: None,
) -> BootstrapPlan:
    """Initialise the nodes as one cluster, with the id `cluster` or a random id.

    Retries for `wait` seconds while nodes are not ready or reject the record, which is as safe as repeating the
    command. `on_wait` is called whenever the reason for waiting changes.

    Raises:
        CannotInitialise: the nodes cannot form one cluster, or are still not ready after `wait` seconds.
        HalfInitialised: a node still lacks the record after `wait` seconds.
    """
    reject_repeated_addresses(addresses)
    cluster = cluster or ClusterId(SystemClock().entropy())
    now = asyncio.get_running_loop().time
    begun, last_reason = now(), ""
    while True:
        try:
            plan = plan_bootstrap(await require_statuses(operator, addresses), cluster)
            await write_record(plan, operator)
            return plan
        except (NotReady, HalfInitialised) as error:
            if now() - begun >= max(wait, _READING_SECONDS if isinstance(error, NotRunning) else 0.0):
                raise
            if str(error) != last_reason:
                on_wait(last_reason := str(error))
        await asyncio.sleep(_RETRY_SECONDS)


async def until_serving(operator: Operator, addresses: Sequence[str], timeout: float) -> tuple[str, ...]:
    """Wait until the nodes have a leader and serve.

    Return the addresses of the nodes that still do not serve after `timeout` seconds. The nodes must serve in two polls
    in a row, because a node serves for a moment before it learns that it must restart with the cluster's hash seed.
    """
    now = asyncio.get_running_loop().time
    deadline, have_served = now() + timeout, False
    while True:
        answers = await operator.statuses(addresses)
        late = tuple(
            address
            for address, answer in answers.items()
            if not (isinstance(answer, StatusReply) and answer.serving)
        )
        if (have_served and not late) or now() >= deadline:
            return late
        have_served = not late
        await asyncio.sleep(_POLL_SECONDS)


def awaits_restart(answer: object) -> bool:
    """Return whether a node's status says that the node will restart with the cluster's hash seed."""
    conditions = answer.conditions if isinstance(answer, StatusReply) else ()
    return any(condition.name == Notice.AWAITS_RESTART for condition in conditions)


async def wait_for_restarts(operator: Operator, members: Sequence[Member], timeout: float) -> None:
    """Wait while the nodes take turns to restart with the cluster's hash seed. A silent member may have its turn."""
    now = asyncio.get_running_loop().time
    addresses, deadline = [member.client_address for member in members], now() + timeout
    while now() < deadline:
        answers = (await operator.statuses(addresses)).values()
        if all(
            isinstance(each, StatusReply) and each.serving and not awaits_restart(each) for each in answers
        ):
            return
        await asyncio.sleep(_POLL_SECONDS)


async def write_record(plan: BootstrapPlan, operator: Operator, *, concurrently: bool = False) -> None:
    """Send the bootstrap record to every node that is waiting for it.

    The nodes are initialised in sequence, so that of two competing operators one fails at the first node.
    `concurrently` initialises them concurrently, which is safe only if nobody else knows these nodes.

    Raises:
        HalfInitialised: a node rejected the record or did not respond.
    """
    initialised = list(plan.done)

    async def send_record(address: str) -> Unreachable | Refused | None:
        try:
            await operator.initialise(address, plan.cluster, plan.membership)
        except (Unreachable, Refused) as error:
            return error
        initialised.append(address)
        return None

    for addresses in [plan.waiting] if concurrently else [(address,) for address in plan.waiting]:
        for error in filter(None, await asyncio.gather(*map(send_record, addresses))):
            if isinstance(error, Refused) and not initialised:
                raise HalfInitialised(str(error))  # there is nothing to resume, and the node gives advice
            missing = ", ".join(address for address in plan.waiting if address not in initialised)
            raise HalfInitialised(
                f"{error}. The record of cluster {plan.cluster:016x} is on "
                f"{', '.join(initialised) or 'no node'}, and not (or "
                f"not surely) on {missing}: fix that and repeat the same command, which resumes where it stopped"
            )


async def require_statuses(operator: Operator, addresses: Sequence[str]) -> dict[str, StatusReply]:
    """Return the status of every node, by address.

    Raises:
        NotReady: a node did not return its status.
        CannotInitialise: the caller lacks the required role.
    """
    answers = await operator.statuses(addresses)
    if denied := [str(answer) for answer in answers.values() if isinstance(answer, Forbidden)]:
        raise CannotInitialise(f"{'; '.join(denied)}; nothing was changed")
    silent = [str(answer) for answer in answers.values() if isinstance(answer, Unreachable | Refused)]
    if silent:
        raise NotReady(
            f"{'; '.join(silent)}. Every node of the new cluster must respond; nothing was changed"
        )
    return {address: answer for address, answer in answers.items() if isinstance(answer, StatusReply)}


def reject_repeated_addresses(addresses: Sequence[str]) -> None:
    """Reject duplicate addresses: a duplicate is a typo for another node, which the cluster would then lack.

    Raises:
        CannotInitialise: an address occurs twice.
    """
    if repeated := [address for at, address in enumerate(addresses) if address in addresses[:at]]:
        raise CannotInitialise(
            f"{repeated[0]} is named twice: name each node of the new cluster once; nothing was changed"
        )


@dataclass(frozen=True, slots=True)
class InitialCluster:
    """The addresses of a cluster and its initial size, as given by `--initial-cluster` or `--cluster`.

    Invariant: `addresses` has one address per node, or a single address whose DNS name resolves to all nodes.
    """

    addresses: tuple[str, ...]
    """The `host:port` of each node, or a single address with a DNS name that resolves to all nodes."""
    size: int
    """The number of nodes to wait for. Without it, nodes that are not up yet would be left out.

    With `--cluster`, 0 means that the node only joins, and more nodes than this may form the cluster.
    """

    def __post_init__(self) -> None:
        """Raise ValueError if the number of addresses does not match the size."""
        if len(self.addresses) not in (1, self.size):
            raise ValueError(
                f"{len(self.addresses)} addresses cannot be those of {self.size} nodes: name each node once, or one "
                "DNS name that stands for all"
            )

    @property
    def shared_name(self) -> str | None:
        """The DNS name that resolves to all nodes, or None if the nodes are listed individually."""
        return host_of(self.addresses[0]) if len(self.addresses) != self.size else None

    @property
    def hosts(self) -> frozenset[str]:
        """The host names that the nodes' certificates are issued for."""
        return frozenset(map(host_of, self.addresses))

    async def resolve(self, resolve: Resolve = resolve_name) -> list[str]:
        """Return the address of each node, resolving the shared DNS name if there is one.

        Raises:
            NotReady: the shared name cannot be resolved.
            CannotInitialise: an address is listed twice.
        """
        if self.shared_name is None:
            reject_repeated_addresses(self.addresses)
            return list(self.addresses)
        host, _, port = self.addresses[0].rpartition(":")
        try:
            return await resolve(host.strip("[]"), int(port))
        except OSError as error:
            raise NotReady(f"{host} has no address yet ({error.strerror})") from None


async def form_cluster(
    initial: InitialCluster,
    operator: Operator,
    *,
    resolve: Resolve = resolve_name,
    waiting: Callable[[], bool],
    on_wait: Callable[[str], None],
) -> None:
    """Initialise the cluster as soon as all its nodes respond. Return when `waiting()` becomes false.

    Every failure is retried, because time or an operator may fix it. `on_wait` is called whenever the reason for
    waiting changes.
    """
    last_reason = ""
    while waiting():
        try:
            statuses = await require_statuses(operator, await initial.resolve(resolve))
            await write_record(plan_initial_cluster(statuses, initial.size), operator)
        except (CannotInitialise, HalfInitialised) as error:
            if str(error) != last_reason:
                on_wait(last_reason := str(error))
        await asyncio.sleep(_RETRY_SECONDS)


def plan_initial_cluster(answers: Mapping[str, StatusReply], size: int) -> BootstrapPlan:
    """Return the bootstrap plan for the nodes that responded. Every node computes the same record.

    Raises:
        NotReady: fewer than `size` nodes responded.
        CannotInitialise: more than `size` nodes responded, or the nodes cannot form one cluster.
    """
    # A host may have two addresses.
    nodes = {node.node_id: (address, node) for address, node in answers.items()}
    if len(nodes) < size:
        raise NotReady(f"{len(nodes)} of {size} nodes are up")
    if len(nodes) > size:
        raise CannotInitialise(f"{len(nodes)} nodes respond, but the initial cluster must have {size}")
    ids = sorted(nodes)
    cluster = ClusterId(xxhash.xxh3_64_intdigest(struct.pack(f"<{len(ids)}Q", *ids)))
    return plan_bootstrap(dict(nodes[id] for id in ids), cluster)


def _new_membership(nodes: Sequence[StatusReply]) -> Membership:
    """Return a membership in which all nodes vote, with the highest versions that every node supports."""
    versions = [read_versions(node.can) for node in nodes]
    for node in nodes:
        if node.can.level and (reason := why_too_old(node.name, node.can.level)):
            raise CannotInitialise(reason)
    calls = {node.can.calls for node in nodes}
    return _voter_membership(
        [Member(NodeId(node.node_id), node.name, node.peer_address, node.client_address) for node in nodes],
        Versions(
            min(supported.level for supported in versions),
            min(supported.command_version for supported in versions),
        ),
        calls.pop() if len(calls) == 1 else b"",
    )


def _voter_membership(members: Sequence[Member], versions: Versions, calls: bytes) -> Membership:
    voters = tuple(sorted(members, key=lambda member: member.id))
    return Membership(
        voters=tuple(member.id for member in voters), members=voters, versions=versions, calls=calls
    )


def _refuse_duplicates(nodes: Mapping[str, StatusReply]) -> None:
    seen: dict[int, str] = {}
    names: dict[str, str] = {}
    for address, node in nodes.items():
        if (other := seen.setdefault(node.node_id, address)) != address:
            if nodes[other].boot != node.boot:
                raise CannotInitialise(
                    f"{other} and {address} run copies of one data directory: start one of them with an empty "
                    "directory, or one that `raftlog restore` made for it"
                )
            raise CannotInitialise(f"{other} and {address} are the same node: name each node once")
        if (other := names.setdefault(node.name, address)) != address:
            raise CannotInitialise(
                f"{other} and {address} are both called {node.name!r}: give each its own --name"
            )


def _refuse_different_releases(nodes: Mapping[str, StatusReply]) -> None:
    for name in sorted({name for node in nodes.values() for name in node.same_releases}):
        releases = {address: node.runtime.get(name, "none") for address, node in nodes.items()}
        if len(set(releases.values())) > 1:
            listed = ", ".join(f"{release} at {address}" for address, release in releases.items())
            raise CannotInitialise(
                f"the nodes have different releases of {name}, and their state machine needs the same "
                f"release on all nodes: {listed}; nothing was changed"
            )


def _refuse_different_states(nodes: Mapping[str, StatusReply]) -> None:
    """Require that all waiting nodes were restored from the same backup, or that none was.

    Otherwise data would be lost.
    """
    first = ""
    for address, node in nodes.items():
        if node.cluster_id:
            continue
        first = first or address
        if node.restored.shares != nodes[first].restored.shares:
            raise CannotInitialise(
                f"{first} has {_describe_share(nodes[first])}, and {address} has {_describe_share(node)}: restore "
                "every node with --share K/N and the same N, or every node without --share; nothing was changed"
            )
        if node.restored != nodes[first].restored or node.HasField("restored") != nodes[first].HasField(
            "restored"
        ):
            raise CannotInitialise(
                f"{first} {_describe_origin(nodes[first])}, and {address} "
                f"{_describe_origin(node)}: run `raftlog restore` with the same "
                "backup for every node of the new cluster, or for none; nothing was changed"
            )


def _describe_share(node: StatusReply) -> str:
    return f"share {Share.of(node.node_id, node.restored.shares)}" if node.restored.shares else "no share"


def _describe_origin(node: StatusReply) -> str:
    if not node.HasField("restored"):
        return "is empty"
    state = node.restored
    groups = ", ".join(
        f"group {group.group} at {group.snapshot.index}@{group.snapshot.term} ({group.snapshot.id:016x})"
        for group in state.groups
    )
    return f"was restored from a backup of cluster {state.cluster_id:016x} with {groups}"


def _existing_membership(done: Mapping[str, StatusReply], waiting: Sequence[str]) -> Membership:
    """Return the voters of the initialised nodes: the bootstrap record's, or the current voters if no node waits."""
    clusters = {node.cluster_id: address for address, node in done.items()}
    if len(clusters) > 1:
        listed = ", ".join(f"{address} to {cluster:016x}" for cluster, address in clusters.items())
        raise CannotInitialise(
            f"these nodes belong to different clusters already: {listed}; nothing was changed"
        )
    address, node = next(iter(done.items()))
    group = next((group for group in node.groups if group.group == 0), None)
    if group is None:
        raise NotRunning(f"{address} is initialised and not running yet: try again in a moment")
    # A restored group that is placed on the initialised nodes does not wait for the other nodes.
    placed = {machine.group for machine in node.machines if machine.replicas}
    unplaced = (group for node in done.values() for group in node.groups if group.group not in placed)
    if waiting and any(group.membership_index for group in unplaced):
        raise CannotInitialise(
            f"cluster {node.cluster_id:016x} has changed its members since it began: add a new node with "
            "`raftlog member add`, and a wiped node with `raftlog member replace`; nothing was changed"
        )
    voters = [read_member(member) for member in group.members if member.id in group.voters]
    return _voter_membership(voters, read_versions(group.does), group.does.calls)


def _refuse_non_members(
    nodes: Mapping[str, StatusReply], membership: Membership, done: Mapping[str, StatusReply]
) -> None:
    cluster = next(iter(done.values())).cluster_id
    outside = [
        f"{address} (node {node.node_id:016x})"
        for address, node in nodes.items()
        if node.node_id not in membership.voters
    ]
    if outside:
        raise CannotInitialise(
            f"{', '.join(done)} belongs to cluster {cluster:016x} already, which does not name "
            f"{', '.join(outside)}: a wiped or new node is not a member of that cluster. Add a new node with "
            "`raftlog member add`, and a wiped node with `raftlog member replace`; nothing was changed"
        )
