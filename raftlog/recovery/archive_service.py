"""The pb.Admin calls that archivers use to read the log and the class sources, and to report their progress."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec

from raftlog.admin.port import STILL_EXPORTING
from raftlog.admin.values import (
    ArchiveReport,
    ArchiveResponse,
    GroupLocation,
    LogRequest,
    LogResponse,
    RunningClass,
    SourceFile,
)
from raftlog.core.deployment import Code as ClassCode
from raftlog.core.digests import STANDBY_CODE, UNKNOWN_ORIGIN
from raftlog.core.entry import Entry
from raftlog.core.ids import META_GROUP, ClusterId, GroupId, Index
from raftlog.core.membership import encode_membership
from raftlog.core.placement import Placement
from raftlog.deploy import StoredClass, find_stored_code, read_stored_sources
from raftlog.machine.routing.directory import class_names
from raftlog.machine.routing.naming import spec_of_class
from raftlog.node import Node
from raftlog.node.group_manager import EndedLog
from raftlog.node.replica import Replica
from raftlog.recovery.archive_registry import REGISTRY_CHECK, ArchiveRegistry, TooManyArchives
from raftlog.server.services.unary import CallRefused, Code
from raftlog.storage import CompactedLog, DiskError, LogDamaged
from raftlog.storage.snapshots.manifest import Manifest, encode_manifest
from raftlog.transport.client.consistency import Level
from raftlog.util.event_loop import future_of_callback
from raftlog.util.version import __version__

_EXPORT_POLLS = 8
_EXPORT_POLL_SECONDS = 0.05
"""A call waits for an export for less time than any client waits for the response."""
_CONFIRMATION_SECONDS = 0.4
"""How long entries wait for a quorum to confirm their digest. An archiver waits at least a second."""
_MAX_ENTRIES = 256
"""Max entries per response. Decoding this many blocks the event loop for about a millisecond."""
_MAX_BYTES = 1 << 20


class ArchiveService:
    """Handles archivers' requests. Every method raises `CallRefused` if a request is invalid or fails."""

    def __init__(
        self, node: Callable[[GroupId], Node], archives: ArchiveRegistry, folder: Path | None
    ) -> None:
        """Create the service.

        Args:
            node: returns the running node, or raises `CallRefused` if the node does not serve the given group.
            archives: records the archivers' reports.
            folder: the node's data directory.
        """
        self._node = node
        self._archives = archives
        self._folder = folder

    async def read_log(self, request: LogRequest) -> LogResponse:
        """Return a batch of entries that this node has applied. This works even without a leader."""
        group = request.group
        # The log of a removed state machine is kept until the archives have copied it.
        removed_logs = self._node_in_cluster(request.cluster, META_GROUP).ended_logs.logs
        if (removed_log := removed_logs.get(group)) is not None:
            return _read_removed_log(removed_log, request.first)
        node = self._node(group)
        replica, listed = node.replica(group), node.machines.listed.find(group)
        placed = listed if listed is not None and listed.placement is not None else None
        # The old replica of a move has no leader to ask.
        is_linearizable = request.linearizable and (placed is None or replica.raft.state.is_member)
        # A standby provides its entries, but the archiver needs a node that can also take snapshots.
        is_linearizable = is_linearizable and not node.stands_by(group)
        # A successful linearizable read proves that we have applied all that was acknowledged before `asked_at`.
        asked_at = node.clock.wall()
        is_current = is_linearizable and not await future_of_callback(
            partial(node.read, group, Level.LINEARIZABLE)
        )
        born_with = node.wal.first_snapshot(group) if request.first == 1 else None
        first_snapshot = None if born_with is None else await _poll_for_copy(node, born_with)
        self._check_open(replica)
        # A node that has become a standby meanwhile ends the read without having applied the entries.
        is_current = is_current and replica.state.may.end_reads
        state = replica.raft.state
        birth = state.log.base.membership.membership if state.log.first == 1 else None
        if (
            birth is None and placed is not None
        ):  # the archiver may have the first entries from an old replica
            birth = placed.membership
        deployment = replica.state.keeper.deployment
        response = LogResponse(
            entries=b"",
            first=state.log.first,
            applied=state.applied,
            digest=0,
            origin=state.origin,
            command_version=state.membership_at(state.applied).membership.versions.command_version,
            skipped=msgspec.msgpack.encode(replica.applier.skipped),
            current_at=asked_at if is_current else 0,
            birth=b"" if birth is None else encode_membership(birth),
            leads=replica.raft.leads,
            exports_first_snapshot=bool(born_with and not first_snapshot and not _why_no_export(node, group)),
            first_snapshot=b"" if first_snapshot is None else encode_manifest(first_snapshot),
            switched_at=deployment.since if deployment is not None and deployment.code.id else 0,
        )
        if not response.first <= request.first <= response.applied:
            return response
        entries = await _read_entries(node, group, request.first, response.applied)
        # Send a digest only if our state is not suspected of diverging, and was not replaced while we read the
        # entries. A standby's replay may have run with other code or libraries.
        is_own = state.origin == response.origin and state.origin.code != STANDBY_CODE
        is_trusted = is_own and replica.state.may.attest
        digest = state.digests.at(entries[-1].index) if is_trusted else None
        if digest and not replica.state.may.vouch and not await _is_confirmed_soon(replica):
            digest = None
        return msgspec.structs.replace(response, entries=msgspec.msgpack.encode(entries), digest=digest or 0)

    async def read_class(self, group: GroupId, code: bytes = b"", switched_at: Index = 0) -> RunningClass:
        """Describe a group's state machine class, including its source files if the node has stored them.

        With the encoded `code` of a switch, describe the class at `switched_at` instead.
        """
        node = self._node(group)
        kind, served = node.machines.class_of(group), node.machines.directory.of_group(group)
        if kind is None or served is None:
            raise CallRefused(Code.NOT_FOUND, f"the cluster lists no group {group}")
        named = None
        if code:
            try:
                named = msgspec.msgpack.decode(code, type=ClassCode)
            except ValueError as error:
                raise CallRefused(Code.INVALID_ARGUMENT, f"the code is malformed: {error}") from None
        elif node.stands_by(group):
            raise CallRefused(Code.FAILED_PRECONDITION, f"its code is not in force for group {group}")
        elif (deployment := node.replica(group).state.keeper.deployment) is not None and deployment.code.id:
            named, switched_at = deployment.code, deployment.since
        crossed = [each for each in node.wal.snapshots.all(group) if each.meta.last.index == switched_at - 1]
        id, files = "", dict[str, bytes]()
        if self._folder and named is None:
            id, files = await node.offload.run(partial(read_stored_sources, self._folder, kind, group))
        elif self._folder and named is not None:
            id, files = await node.offload.run(partial(_read_sources, self._folder, group, named))
        return RunningClass(
            name=served.name,
            classes=class_names(kind, kind.name)
            if group == META_GROUP and not node.machines.listed.topology[group].is_public
            else served.classes,
            spec=named.spec if named is not None and code else spec_of_class(kind),
            release=__version__,
            sources_id=id,
            sources=tuple(SourceFile(*file) for file in files.items()),
            shards=served.shards,
            code="" if named is None else named.id,
            switched_at=switched_at,
            snapshot=encode_manifest(await wait_for_copy(node, crossed[-1])) if crossed and code else b"",
        )

    def report_archive(self, report: ArchiveReport) -> ArchiveResponse:
        """Record an archiver's progress, and respond with the chosen archiver and the cluster's layout."""
        node = self._node_in_cluster(report.cluster, META_GROUP)
        listed = node.machines.listed
        has_splits = bool(listed.splits or listed.unused_ids)
        if (listed.cluster or has_splits) and not (report.knows_splits or report.ended):
            # Only this code makes a running archiver exit. It would go on writing marks that lack the placed groups.
            raise CallRefused(
                Code.PERMISSION_DENIED, "this archiver runs an unsupported release: upgrade the archiver"
            )
        own_id, saved_mark = node.status().node, self._archives.saved_marks.get(report.archive, 0)
        # `witnesses` lists the number of the archive's progress record (mark) that each node is known to have
        # saved. If this node has saved less, it is a clone, and must not hide that by adopting the reported number.
        if any(witness.node == own_id and witness.mark > saved_mark for witness in report.witnesses):
            report = msgspec.structs.replace(report, mark=0)
        try:
            chosen = self._archives.record_report(report)
        except TooManyArchives as error:
            raise CallRefused(Code.FAILED_PRECONDITION, str(error)) from None
        node.skipped_checks.clear(REGISTRY_CHECK)
        # Release the logs of removed state machines that no archive needs any more.
        for group in node.ended_logs.logs:
            if node.log_needed_after(group) is None:
                node.ended_logs.release(group, node.clock.wall())
        node.start_background(self._archives.save_when_due())
        return ArchiveResponse(
            chosen=chosen,
            members=node.members(META_GROUP),
            membership_index=node.replica(META_GROUP).raft.state.memberships[-1].index,
            groups=(META_GROUP, *(group.id for group in listed.groups)),
            group_changes=listed.changes,
            node=own_id,
            saved_mark=saved_mark,
            heard_mark=self._archives.reported_marks.get(report.archive, 0),
            since=self._archives.since(report.archive),
            running=self._archives.has_other_writer(report),
            member_ids=node.member_ids(META_GROUP),
            # The logs of all later groups are kept for the archive, which must include the future children.
            last_group=min(
                [
                    listed.next_id,
                    *(split.first_child for split in listed.splits if split.next_parent is not None),
                ]
            )
            - 1,
            splits=msgspec.msgpack.encode(msgspec.structs.replace(listed, groups=()))
            if has_splits and report.wants_locations
            else b"",
            uses_placement=listed.cluster is not None,
            locations=tuple(
                GroupLocation(group.id, group.name, _holders(group.placement))
                for group in (listed.groups if report.wants_locations else ())
                if group.placement is not None
            ),
        )

    def _check_open(self, replica: Replica) -> None:
        """Reject the request if the replica was closed during an await, even if its group has been opened again."""
        if self._node(replica.group).replica(replica.group) is not replica:
            raise CallRefused(Code.UNAVAILABLE, f"the replica of group {replica.group} has moved")

    def _node_in_cluster(self, cluster: ClusterId, group: GroupId) -> Node:
        if (own_cluster := self._node(META_GROUP).cluster_id) != cluster:
            raise CallRefused(
                Code.FAILED_PRECONDITION,
                f"this node belongs to cluster {own_cluster:016x}, not to {cluster:016x}",
            )
        return self._node(group)


def _read_sources(directory: Path, group: GroupId, code: ClassCode) -> tuple[str, dict[str, bytes]]:
    """Return the fingerprint and the stored files of a code; both empty if they are missing or unreadable."""
    # A script also holds the settings of its node, which do not belong into an archive.
    if (
        not code.spec.startswith("__main__:")
        and (found := find_stored_code(directory, group, code)) is not None
    ):
        with suppress(OSError, ValueError):
            index = (found[0] / "class.json").read_bytes()
            names = (f"{module.name}.py" for module in msgspec.json.decode(index, type=StoredClass).modules)
            return found[0].name, {"class.json": index} | {
                name: (found[0] / name).read_bytes() for name in names
            }
    return "", {}


def _holders(placement: Placement | None) -> tuple[int, ...]:
    return () if placement is None else tuple(holder.node for holder in placement.holders)


def _read_removed_log(log: EndedLog, first: Index) -> LogResponse:
    """Return a batch of entries, starting at index `first`, from the retained log of a removed state machine."""
    entries, size = list[Entry](), 0
    for entry in log.entries[first - log.first :][:_MAX_ENTRIES] if first >= log.first else ():
        if (size := size + entry.size) > _MAX_BYTES and entries:
            break
        entries.append(entry)
    return LogResponse(
        entries=msgspec.msgpack.encode(entries) if entries else b"",
        first=log.first,
        applied=log.last,
        digest=0,
        origin=UNKNOWN_ORIGIN,
        command_version=0,
        skipped=msgspec.msgpack.encode(log.skipped),
        current_at=0,
        birth=b"",
        leads=False,
        ended_at=log.ended_at,
        name=log.name,
        holders=_holders(log.placement),
        epoch=0 if log.placement is None else log.placement.epoch,
    )


async def _read_entries(node: Node, group: GroupId, first: Index, applied: Index) -> tuple[Entry, ...]:
    try:
        return await node.wal.read(group, first, min(applied, first + _MAX_ENTRIES - 1), max_bytes=_MAX_BYTES)
    except (CompactedLog, LogDamaged, DiskError) as error:
        raise CallRefused(
            Code.UNAVAILABLE, f"entry {first} of group {group} cannot be read: {error}"
        ) from None


async def wait_for_copy(node: Node, snapshot: Manifest) -> Manifest:
    """Return what backups and archives get of a snapshot. Raises CallRefused if its export needs more time."""
    if (copy := await _poll_for_copy(node, snapshot)) is not None:
        return copy
    trouble = _why_no_export(node, snapshot.group)
    raise CallRefused(Code.UNAVAILABLE, trouble or f"{STILL_EXPORTING} of {snapshot}: try again")


def _why_no_export(node: Node, group: GroupId) -> str:
    """Return why a caller should ask another node instead of waiting for an export, or ""."""
    if node.disk.poll_hung(group):
        return "its disk hangs, so it cannot export the rows of its tables"
    return node.replica(group).snapshot_schedule.row_exports.trouble


async def _is_confirmed_soon(replica: Replica) -> bool:
    with suppress(TimeoutError):
        async with asyncio.timeout(_CONFIRMATION_SECONDS):
            return await replica.state.confirmation()
    return False


async def _poll_for_copy(node: Node, snapshot: Manifest) -> Manifest | None:
    schedule = node.replica(snapshot.group).snapshot_schedule
    for _ in range(_EXPORT_POLLS):
        if (copy := schedule.row_exports.request_copy(snapshot)) is not None or schedule.row_exports.trouble:
            return copy
        await asyncio.sleep(_EXPORT_POLL_SECONDS)
    return None
