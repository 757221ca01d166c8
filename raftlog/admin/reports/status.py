"""Collects the status of a whole cluster, and derives problems, warnings and table rows from it.

`cluster_statuses` gathers every member's status. `cluster_problem` says what is wrong with the cluster as a whole,
`cluster_warnings` lists lesser problems, and `node_values` and `machine_values` produce the rows for tables and
JSON. `raftlog status`, the console, backups and archivers use this module.
"""

import asyncio
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from datetime import timedelta
from typing import Any

import msgspec

from raftlog.admin import Forbidden, GroupStatus, Operator, Refused, StatusReply, Unreachable
from raftlog.admin.codec import ArchiveStatus, read_placement, read_start
from raftlog.admin.placement_status import PlacementStatus
from raftlog.admin.reports.archives import ARCHIVES
from raftlog.admin.reports.deployments import deployment_warnings, has_only_standbys, is_standby, known_codes
from raftlog.admin.reports.figures import Figures
from raftlog.admin.reports.group_view import GroupView, group_views, machines_suffix, merge_messages
from raftlog.admin.reports.handlers import HANDLERS
from raftlog.admin.reports.record_groups import RECORD_GROUPS
from raftlog.admin.reports.split_progress import SPLITS
from raftlog.admin.reports.table_sizes import TABLE_SIZES
from raftlog.core.ids import META_GROUP
from raftlog.core.versions import why_too_old
from raftlog.node.reporting.conditions import DEPLOYMENT_NOTICES
from raftlog.util.text import natural_key

FIGURES: Sequence[Figures[Any]] = (SPLITS, TABLE_SIZES, RECORD_GROUPS, ARCHIVES, HANDLERS)
"""The kinds of rows that nodes report, in the order in which they are shown."""
MAX_CLOCK_OFFSET = 2.0
"""Seconds by which log time may differ from a node's clock without a warning."""

NodeStatuses = Mapping[str, StatusReply | Unreachable | Refused]
"""Each node's status, or the error from requesting it, by address."""


async def cluster_statuses(
    operator: Operator, addresses: Collection[str], former_members: Collection[str] = ()
) -> NodeStatuses:
    """Request the status of these nodes, and then of all other members that their responses list.

    A caller that polls passes the members of its last poll too, because the given nodes may be replaced over time.
    """
    answers = await operator.statuses(addresses)
    known = {member.client_address for group in _meta_group_statuses(answers) for member in group.members}
    # A node may be asked at another address than it advertises; its answer has the advertised one.
    answered = {answer.client_address for answer in answers.values() if isinstance(answer, StatusReply)}
    return {
        **answers,
        **await operator.statuses(sorted({*known, *former_members} - answered - set(addresses))),
    }


def member_addresses(answers: NodeStatuses) -> list[str]:
    """Return the members' client addresses, according to the newest membership in the responses."""
    newest = max(_meta_group_statuses(answers), key=lambda group: group.membership_index, default=None)
    return [] if newest is None else [member.client_address for member in newest.members]


def cluster_problem(answers: NodeStatuses) -> str | None:
    """Describe what is wrong with the cluster as a whole, or return None if all its state machines serve."""
    replies = [answer for answer in answers.values() if isinstance(answer, StatusReply)]
    if not replies:
        if denied := next((answer for answer in answers.values() if isinstance(answer, Forbidden)), None):
            return str(denied)
        return f"none of the nodes responds: {', '.join(answers)}"
    if all(not reply.cluster_id for reply in replies):
        return (
            why_no_cluster(replies)
            or "the nodes wait to be initialised: run `raftlog init` with all their addresses"
        )
    if len({reply.cluster_id for reply in replies if reply.cluster_id}) > 1:
        return "the nodes belong to different clusters"
    if (copied := _copied_node(answers)) is not None:
        return copied
    views = group_views(replies)
    for view in views:
        if (divergence := _divergence(view)) is not None:
            return f"{divergence}{machines_suffix([view.name], len(views))}"
    leaderless = [view.name for view in views if not (view.has_quorum or view.place.is_empty_parent)]
    if leaderless or not views:
        suffix = machines_suffix(leaderless, len(views) or 1)
        return f"no leader is followed by a majority of the nodes that respond{suffix}"
    if unserved := [view.name for view in views if has_only_standbys(view) and not view.is_stopped_parent]:
        return f"no node that responds runs the code in force{machines_suffix(unserved, len(views))}"
    return None


def why_no_cluster(waiting: Sequence[StatusReply]) -> str:
    """Say what nodes without a cluster wait for, or return "" if they need `raftlog init`."""
    if wiped := next((reply for reply in waiting if reply.sought_by), None):
        return (
            f"{wiped.name} has lost the data of a member of cluster {wiped.sought_by:016x}: ask another node, "
            "and see `raftlog member replace`"
        )
    trying = next((reply for reply in waiting if reply.waits_for), None)
    return "" if trying is None else f"{trying.name} belongs to no cluster yet: {trying.waits_for}"


def _copied_node(answers: NodeStatuses) -> str | None:
    """Return an error message if two processes run copies of the same node, or else None."""
    members = {member.client_address for group in _meta_group_statuses(answers) for member in group.members}
    running: dict[int, StatusReply] = {}
    for answer in answers.values():
        if not isinstance(answer, StatusReply):
            continue
        other = running.setdefault(answer.node_id, answer)
        if other.boot != answer.boot and other.client_address != answer.client_address:
            copy = other if answer.client_address in members else answer
            return (
                f"{answer.name} runs twice, at {other.client_address} and {answer.client_address}: stop the one at "
                f"{copy.client_address} and delete its directory, which is a copy"
            )
    return None


def _divergence(view: GroupView) -> str | None:
    """Return an error message if replicas run different classes, or have different digests at the same index."""
    machines = sorted({status.machine for _, status in view.replicas})
    if len(machines) > 1:
        return (
            f"the nodes run different state machines, {' and '.join(machines)}: start all of them with the "
            "same --machine"
        )
    digests: dict[tuple[int, int, int], set[int]] = {}
    for _, group in view.replicas:
        if not is_standby(group):
            digests.setdefault((group.applied, group.code, group.lineage), set()).add(group.digest)
    for (applied, *_), distinct in sorted(digests.items()):
        if len(distinct) > 1:
            return (
                f"replicas that have applied the log up to {applied} differ: the state machine is not "
                "deterministic, or uses a package of which nodes have different versions"
            )
    return None


def cluster_warnings(answers: NodeStatuses, *, if_unreachable: str = "") -> Iterator[str]:
    """Yield warnings about single nodes, archives, and upgrades or changes in progress.

    `if_unreachable` is appended to each warning about an unreachable node.
    """
    yield from _different_releases(answers)
    yield from _different_runtimes(answers)
    if (placement := known_placement(answers)) is not None:
        yield from placement.problems()
    for figures, rows in cluster_figures(answers):
        yield from figures.warn(rows)
    views = group_views(answers.values())
    if views:
        yield from _wiped_members(answers, views[0])
    yield from deployment_warnings(known_codes(views), len(views))
    yield from merge_messages({view.name: _group_warnings(view, views[0]) for view in views}, len(views))
    for answer in answers.values():
        if isinstance(answer, StatusReply):
            notices = (each.sentence for each in answer.conditions if each.name in DEPLOYMENT_NOTICES)
            yield from (f"{answer.name}: {text}" for text in (*answer.impairments, *dict.fromkeys(notices)))
        else:
            yield f"{answer}{if_unreachable if isinstance(answer, Unreachable) else ''}"


async def settled_status(operator: Operator, addresses: Sequence[str], seconds: float = 5.0) -> NodeStatuses:
    """Return the status of a cluster that has just started, once it has no warnings or `seconds` have passed.

    A new state machine takes a moment to start on every node and to commit its first membership.
    """
    deadline = asyncio.get_running_loop().time() + seconds
    while True:
        answers = await cluster_statuses(operator, addresses)
        if not any(cluster_warnings(answers)) or asyncio.get_running_loop().time() >= deadline:
            return answers
        await asyncio.sleep(0.05)


def cluster_figures(answers: NodeStatuses) -> list[tuple[Figures[Any], Sequence[Any]]]:
    """Return each kind of figures with the cluster's rows."""
    return [(figures, figures.collect(answers.values())) for figures in FIGURES]


def known_archives(answers: NodeStatuses) -> list[ArchiveStatus]:
    """Return the status of each archive."""
    return list(ARCHIVES.collect(answers.values()))


def known_placement(answers: NodeStatuses) -> PlacementStatus | None:
    """Return the newest placement status, or None if the cluster uses no placement or has no leader."""
    statuses = (read_placement(answer) for answer in answers.values() if isinstance(answer, StatusReply))
    return max(filter(None, statuses), key=lambda status: status.list_changes, default=None)


def why_not_ready(node: StatusReply) -> str:
    """Return why a node does not carry its share, or "" if it is ready."""
    return node.why_not_ready if node.HasField("why_not_ready") else "the node runs an unsupported release"


def release_of(node: StatusReply) -> str:
    """Return the release that a node runs, such as `raftlog 0.7.0, build 3f2a9c1e`."""
    return f"raftlog {node.version}, build {node.build or 'unknown'}"


def _wiped_members(answers: NodeStatuses, first: GroupView) -> Iterator[str]:
    """Yield advice for each member at whose address an empty node responds."""
    ids = {member.id for member in first.newest.members}
    dialed = {answer.client_address: at for at, answer in answers.items() if isinstance(answer, StatusReply)}
    for member in first.newest.members:
        node = answers.get(address := dialed.get(member.client_address, member.client_address))
        if isinstance(node, StatusReply) and not node.cluster_id and node.node_id not in ids:
            advice = (
                f"unless it has --cluster, run `raftlog member replace {member.name} {address}`"
                if first.has_quorum
                else "replacing it needs a leader; if a majority has lost its data, see `raftlog docs lost-quorum`"
            )
            yield f"{member.name} has lost its data directory: {advice}"


def _different_releases(answers: NodeStatuses) -> Iterator[str]:
    """Yield a warning that lists each node's release, if the nodes run different releases of raftlog."""
    releases: dict[str, list[str]] = {}
    for answer in answers.values():
        if isinstance(answer, StatusReply):
            releases.setdefault(release_of(answer), []).append(answer.name)
    if len(releases) > 1:
        listed = "; ".join(f"{', '.join(names)}: {release}" for release, names in sorted(releases.items()))
        yield f"the nodes run different releases: {listed} (`raftlog docs upgrading`)"


def _different_runtimes(answers: NodeStatuses) -> Iterator[str]:
    """Yield a warning for each dependency of state machines, such as Python, whose release differs between nodes."""
    nodes = [answer for answer in answers.values() if isinstance(answer, StatusReply)]
    for dependency in sorted({name for node in nodes for name in node.runtime}):
        releases = {node.name: node.runtime[dependency] for node in nodes if dependency in node.runtime}
        if len(set(releases.values())) > 1:
            listed = ", ".join(f"{name} {release}" for name, release in releases.items())
            yield (
                f"warning: different releases of {dependency} ({listed}): replicas diverge if the state "
                "machine depends on the difference; install the same release on all nodes"
            )


def _group_warnings(view: GroupView, first: GroupView) -> Iterator[str]:
    """Yield the warnings about one group. `first` is the view of group 0."""
    if view.is_stopped_parent and view.listed.replicas:  # the placer warns
        return
    yield from waiting_versions(view)
    yield from _different_code(view)
    yield from _silent_voters(view)
    yield from _clock_warnings(view)
    for node in view.absent:
        # An impairment that names the group already explains why the group is absent.
        if not any(f"(group {view.group})" in impairment for impairment in node.impairments):
            yield f"{node.name} has not started all of the cluster's state machines yet"
    if view is not first and view.replicas and (pending := view.pending_change(first.newest)):
        yield f"a change of members is under way, so keep leaving nodes running: {pending}"


def waiting_versions(view: GroupView) -> Iterator[str]:
    """Yield a warning for each version that an upgrade has not raised yet, naming the members that hold it back."""
    if not view.replicas:
        return
    group = max((status for _, status in view.replicas), key=lambda group: group.membership_index)
    capabilities = {
        node.name: node.can if view.group == META_GROUP else status.can for node, status in view.replicas
    }
    for name, capability in capabilities.items():
        if capability.level and (reason := why_too_old(name, capability.level, group_level=group.does.level)):
            yield reason
    for label, in_force, supported in (
        (
            "feature level",
            group.does.level,
            {name: capability.level for name, capability in capabilities.items()},
        ),
        (
            f"version of {group.machine}",
            group.does.vocabulary,
            {name: capability.vocabulary for name, capability in capabilities.items()},
        ),
    ):
        if any(version > in_force for version in supported.values()):
            late = ", ".join(name for name, version in supported.items() if version <= in_force)
            waits = (
                f"it rises when {late} can run a higher one"
                if late
                else "it rises when every member has reported support for a higher one"
            )
            page = "`raftlog docs upgrading`" if label == "feature level" else "`raftlog docs class-upgrades`"
            yield f"{label} {in_force} is in force: {waits} ({page})"


def _different_code(view: GroupView) -> Iterator[str]:
    """Yield warnings about nodes that run other code than the leader, because of an upgrade or a changed class."""
    if (leader := view.leader) is None or is_standby(leader.status):
        return
    code = leader.status.code
    differing = [
        node
        for node, status in view.replicas
        if code and status.code not in (0, code) and not is_standby(status)
    ]
    # The ready-made state machines are part of the release, so their code changes with it.
    if upgrading := [node.name for node in differing if release_of(node) != release_of(leader.node)]:
        yield (
            f"{', '.join(upgrading)} and the leader {leader.node.name} run different releases of raftlog: their states "
            "are compared once all run the same release (`raftlog docs upgrading`)"
        )
    if leader.status.deployment.in_force:  # `deployment_warnings` names the nodes with other code
        return
    if others := [node.name for node in differing if node.name not in upgrading]:
        yield (
            f"{', '.join(others)} and the leader {leader.node.name} run different code of "
            f"{leader.status.machine}: their states are compared once all run the same code (`raftlog docs "
            "class-upgrades`)"
        )


def _silent_voters(view: GroupView) -> Iterator[str]:
    """Yield a warning for each voter that responds to us but not to its leader.

    Nothing else reveals such a partition.
    """
    for leader, group in (replica for replica in view.replicas if replica.status.role == "leader"):
        silent = {peer.id for peer in group.peers if peer.silent and peer.id in group.voters}
        for node, _ in view.replicas:
            if node.node_id in silent:
                yield (
                    f"the leader {leader.name} gets no messages from {node.name}, which responds to this "
                    "command: the cluster has one voter fewer meanwhile; that is normal for a few seconds "
                    "after a restart; if it lasts, check addresses and certificates, and the logs of both nodes"
                )


def _clock_offsets(view: GroupView) -> dict[int, float]:
    """Return log time minus each member's wall clock in seconds, by node id, as the group's leader measures it."""
    offsets = () if view.leader is None else view.leader.status.clock_offsets
    return {offset.node: round(offset.log_ahead / 1e6, 3) for offset in offsets}


def _clock_warnings(view: GroupView) -> Iterator[str]:
    """Warn of clocks that differ from log time. If a majority differs in one direction, log time is what is wrong."""
    offsets = _clock_offsets(view)
    for sign, direction in (1, "ahead of"), (-1, "behind"):
        differing = {
            node: sign * offset for node, offset in offsets.items() if sign * offset > MAX_CLOCK_OFFSET
        }
        if not differing:
            continue
        voters = [node for node in view.newest.voters if node in offsets]
        if 2 * sum(node in differing for node in voters) <= len(voters):
            advice = "synchronize the clocks of the hosts"
        elif sign > 0:
            advice = "dates and archived moments are off by as much; log time runs a tenth slower until it is right"
        else:
            advice = "dates and archived moments are off by as much until log time steps forward"
        clocks = ", ".join(
            f"{view.name_of(node)} by {timedelta(seconds=round(offset))}"
            for node, offset in differing.items()
        )
        yield (
            f"warning: log time is {direction} the clock of {clocks}: {advice} "
            "(`raftlog docs troubleshooting#clocks`)"
        )


def node_values(answers: NodeStatuses) -> Iterator[dict[str, object]]:
    """Yield the status of every node as a dict, for JSON output and tables.

    The role, term and indexes are those of group 0. If the cluster has several state machines, `groups` has these
    values for each.
    """
    views = group_views(answers.values())
    members = {
        member.client_address: member for group in _meta_group_statuses(answers) for member in group.members
    }
    names = {member.id: member.name for member in members.values()}
    for address, answer in answers.items():
        if not isinstance(answer, StatusReply):
            member = members.get(address)
            name, node = (member.name, f"{member.id:016x}") if member is not None else (None, None)
            yield {"node": name, "id": node, "role": "unreachable", "address": address, "error": str(answer)}
            continue
        row: dict[str, object] = {
            "node": answer.name,
            "id": f"{answer.node_id:016x}",
            "cluster": f"{answer.cluster_id:016x}" if answer.cluster_id else None,
            "role": "starting" if answer.cluster_id else "waiting",
            "pid": answer.pid,
            "address": address,
            "http": answer.http_url or None,
            "direct": _direct_links(answer, names) if answer.HasField("direct") else None,
            "serving": answer.serving,
            "ready": not why_not_ready(answer),
            "why_not_ready": why_not_ready(answer) or None,
            "start": None if (start := read_start(answer)) is None else msgspec.structs.asdict(start),
            "version": answer.version,
            "build": answer.build or None,
            "level": answer.can.level or 1,
            "vocabulary": answer.can.vocabulary or 1,
            "runtime": dict(sorted(answer.runtime.items())),
            "impairments": list(answer.impairments),
            "conditions": _condition_values(answer),
            "retention": _retention(answer),
            "restored_from": f"{answer.restored.cluster_id:016x}" if answer.HasField("restored") else None,
            "log_bytes": answer.load.log_bytes if answer.HasField("load") else None,
            "free_bytes": answer.load.free_bytes if answer.load.HasField("free_bytes") else None,
            "error": None,
        }
        groups = _replica_values(answer, views)
        row |= groups.get(META_GROUP, {})
        if len(views) > 1:
            row["groups"] = [
                {"group": view.group, "name": view.name, **groups[view.group]}
                for view in views
                if view.group in groups
            ]
        yield row


def _condition_values(node: StatusReply) -> list[dict[str, object]]:
    """Return a node's conditions."""
    return [
        {
            "name": each.name,
            "sentence": each.sentence,
            "group": each.group if each.HasField("group") else None,
        }
        for each in node.conditions
    ]


def _direct_links(node: StatusReply, names: Mapping[int, str]) -> dict[str, object]:
    """Return a node's direct port, its number of direct clients, and the transport on which it sends to each member."""
    links = node.direct
    peers = {
        name: "direct" if peer in links.peers else "gRPC"
        for peer, name in names.items()
        if peer != node.node_id
    }
    return {"port": links.port or None, "peers": dict(sorted(peers.items())), "clients": links.clients}


def _replica_values(node: StatusReply, views: Sequence[GroupView]) -> dict[int, dict[str, object]]:
    """Return the status of each listed group that a node runs, by group id."""
    listed: dict[int, GroupView] = {view.group: view for view in views}
    return {
        group.group: {
            "role": "no member" if group.outsider else group.role,
            "voter": node.node_id in group.voters,
            "term": group.term,
            "leader": view.name_of(group.leader),
            "first": group.first,
            "last": group.last,
            "committed": group.committed,
            "applied": group.applied,
            "durable": group.durable,
            "snapshot": group.snapshot,
            "lag": view.lag(group),
            "log_time_offset_seconds": _clock_offsets(view).get(node.node_id),
            "digest": f"{group.digest:016x}",
            "machine": group.machine,
            "level_in_force": group.does.level or 1,
            "vocabulary_in_force": group.does.vocabulary or 1,
        }
        for group in node.groups
        if (view := listed.get(group.group)) is not None
    }


def machine_values(answers: NodeStatuses) -> list[dict[str, object]]:
    """Return the status of every state machine as a dict, for JSON and tables. Empty if the cluster has only one."""
    views = group_views(answers.values())
    return [_machine_value(view, views[0]) for view in views] if len(views) > 1 else []


def group_locations(answers: NodeStatuses) -> dict[str, tuple[str | None, list[str]]]:
    """Return the names of each group's leader (None without a quorum) and of its nodes, by the group's name."""
    views = group_views(answers.values())
    return {
        view.name: (
            view.name_of(view.newest.leader) if view.has_quorum else None,
            sorted(
                filter(None, map(views[0].name_of, view.listed.nodes or view.newest.voters)), key=natural_key
            ),
        )
        for view in views
    }


def _machine_value(view: GroupView, first: GroupView) -> dict[str, object]:
    newest = view.newest
    return {
        "name": view.name,
        "group": view.group,
        "machine": view.machine,
        "healthy": view.has_quorum and _divergence(view) is None,
        "leader": view.name_of(newest.leader),
        "preferred": view.name_of(newest.preferred),
        "term": newest.term,
        "committed": view.committed,
        "lag": {node.name: view.lag(status) for node, status in view.replicas},
        "absent": [node.name for node in view.absent],
        "pending_change": (view.replicas and view.pending_change(first.newest)) or None,
        **(_placement_value(view, first) if view.listed.replicas else {}),
        **({"retired": True} if view.listed.retired else {}),
    }


def _placement_value(view: GroupView, first: GroupView) -> dict[str, object]:
    listed = view.listed

    def names(nodes: Iterable[int]) -> list[str]:
        return sorted(filter(None, map(first.name_of, nodes)), key=natural_key)

    return {
        "shard": listed.shard if listed.shards else None,
        "replicas": listed.replicas,
        "nodes": names(listed.nodes),
        "moving_to": names(listed.wanted) if listed.wanted != listed.nodes else None,
    }


def _retention(answer: StatusReply) -> dict[str, int]:
    return {
        field.name: int(getattr(answer.retention, field.name)) for field in answer.retention.DESCRIPTOR.fields
    }


def _meta_group_statuses(answers: NodeStatuses) -> list[GroupStatus]:
    """Return the status of group 0 from every node that runs it."""
    return [
        group
        for answer in answers.values()
        if isinstance(answer, StatusReply)
        for group in answer.groups
        if group.group == 0
    ]
