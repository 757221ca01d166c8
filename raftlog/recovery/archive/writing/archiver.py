"""`run_archiver`: keeps a cluster's archive up to date, or stands by while another archiver does.

A `Reporter` sends the archive's progress to all members, whose responses say which archiver is chosen. While this
archiver is chosen, `_Archiver` runs an `ActiveArchiver`, which does the copying.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace

from raftlog.admin import Forbidden, Operator, Refused, StatusReply, Unreachable
from raftlog.admin.codec import ArchiveStatus
from raftlog.admin.reports.status import cluster_problem, cluster_statuses, known_archives, member_addresses
from raftlog.admin.values import ArchivedGroup, ArchiveReport, ArchiveResponse, Witness
from raftlog.core.group_list import GroupList
from raftlog.core.ids import META_GROUP, ClusterId, GroupId
from raftlog.core.topology import Topology, machine_name_in
from raftlog.recovery.archive.errors import ArchiveDamaged, ArchiveError, StoreFailed
from raftlog.recovery.archive.files.archive_files import ArchiveFiles
from raftlog.recovery.archive.files.encryption import Keys
from raftlog.recovery.archive.files.format import MARKS, Mark, highest_mark
from raftlog.recovery.archive.files.store import DirectoryStore, Store, is_url
from raftlog.recovery.archive.writing.active_archiver import MARK_SECONDS, ActiveArchiver
from raftlog.recovery.archive.writing.context import ArchiverContext, ArchiverOptions, now
from raftlog.recovery.archive.writing.retention import Removal
from raftlog.util.clock import Clock

_RUNNING_SECONDS, _STANDING_BY_SECONDS = 1.0, 0.25
"""The interval between reports, for the chosen archiver and for a standby."""
ONCE_SECONDS = 30.0
"""How long a step may keep failing before a single run (`--once`) gives up."""
_YIELDS_SECONDS = 10.0
"""How long an archiver gives way to other archivers after its store has failed."""
_POLL_SECONDS = 0.1
_SAVE_SECONDS = 2.0
"""How long a single run waits for the nodes to save the number of its mark."""


async def run_archiver(
    nodes: Operator,
    addresses: Sequence[str],
    store: Store,
    *,
    clock: Clock,
    keys: Keys | None = None,
    options: ArchiverOptions | None = None,
    on_event: Callable[[str], None] = lambda text: None,
    on_removed: Callable[[Removal], None] = lambda removal: None,
    offload: Callable[..., Awaitable[Any]] = asyncio.to_thread,
) -> Mark:
    """Archive the cluster at these addresses until cancelled or, with the option `once`, return the final mark.

    Once started, the archiver survives failures of nodes and of the store, and reports them to `on_event`.

    Raises:
        ArchiveError: there is no cluster, the store cannot be used for this cluster, or the cluster was rolled back.
        Forbidden: the caller is not an administrator of the cluster.
    """
    options = options or ArchiverOptions()
    cluster, members, archives = await _find_cluster(nodes, addresses, options)
    # An emptied place keeps its id, so that the nodes can say what it had.
    known = [archive for archive in archives if archive.place == store.place]
    own_ids = [archive.archive for archive in known if _is_at(archive, store)]
    id = next(iter(own_ids), clock.entropy())
    if known and isinstance(store, DirectoryStore) and not await offload(store.exists):
        if own_ids:
            raise ArchiveError(
                f"the directory of the archive {store.place} is gone: mount its volume, or create the directory "
                "to continue without the lost files"
            )
        on_event(
            f"{store.place} was written from another host, and does not exist here: a new archive begins"
        )
    files = await offload(
        lambda: ArchiveFiles.open_to_write(store, keys or Keys(), cluster, id, is_known=bool(known))
    )
    context = ArchiverContext(
        nodes=nodes,
        files=files,
        options=options,
        members=members,
        given_addresses=tuple(addresses),
        offload=offload,
        on_event=on_event,
        on_removed=on_removed,
    )
    try:
        return await _Archiver(context, clock).run()
    except* (ArchiveError, Forbidden) as failed:
        error: BaseException = failed
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
    raise error


def _is_at(archive: ArchiveStatus, store: Store) -> bool:
    """Return whether an archive was last written to this store. The same path on another host may be another store."""
    return archive.place == store.place and (is_url(store.place) or archive.last_host == socket.gethostname())


async def _find_cluster(
    nodes: Operator, addresses: Sequence[str], options: ArchiverOptions
) -> tuple[ClusterId, tuple[str, ...], list[ArchiveStatus]]:
    statuses = await cluster_statuses(nodes, addresses)
    replies = [reply for reply in statuses.values() if isinstance(reply, StatusReply) and reply.groups]
    if len({reply.cluster_id for reply in replies}) != 1:
        raise ArchiveError(
            f"there is no cluster to archive: {cluster_problem(statuses) or 'its nodes are starting'}"
        )
    names: dict[str, int] = {}
    for machine in (machine for reply in replies for machine in reply.machines):
        names.setdefault(machine_name_in(machine.name), machine.group)
    for name in sorted(options.leave_out):
        if name not in names:
            raise ArchiveError(
                Topology.of_status(replies[0].machines).why_not_whole(name)
                or f"the cluster has no state machine {name!r} to leave out; it has: {', '.join(names)}"
            )
        if names[name] == META_GROUP:
            raise ArchiveError(
                f"{name} cannot be left out: the first state machine's log has the list of all others"
            )
    return ClusterId(replies[0].cluster_id), tuple(member_addresses(statuses)), known_archives(statuses)


class _Archiver:
    """One archiver process, which alternates between standing by and archiving, or makes a single run."""

    def __init__(self, context: ArchiverContext, clock: Clock) -> None:
        self._context = context
        self._clock = clock
        self._id = clock.entropy()
        self._reporter = Reporter(context, self._report)
        context.report = self._reporter.report
        self._active: ActiveArchiver | None = None
        self._yields_until = now()
        self._is_finished = False

    async def run(self) -> Mark:
        await self._reporter.report()
        if (refused := self._context.errors.get("the cluster")) is not None:
            raise ArchiveError(refused)
        async with asyncio.TaskGroup() as tasks:
            reporting = tasks.create_task(self._reporter.run())
            await self._separate_copy()
            while not self._context.options.once:
                if not self._reporter.is_chosen:
                    self._context.on_event("stands by: another archiver runs, or has just ended")
                await self._stand_by()
                self._context.on_event(f"archives to {self._context.files.store.place}")
                working = tasks.create_task(self._activate().run())
                await self._reporter.until(chosen=False)
                working.cancel()
                self._active = None
                self._context.errors.clear()
            # A single run: catch up, review the archive, and write the final mark.
            active = self._activate()
            working = tasks.create_task(active.run())
            await self._until(lambda: active.complete_since is not None and not active.has_due_snapshot)
            active.request_review()
            await self._until(lambda: active.is_reviewed and not active.has_due_snapshot)
            await self._finish(active)
            working.cancel()
            reporting.cancel()
        return active.mark

    async def _stand_by(self) -> None:
        """Wait until this archiver is chosen. Meanwhile, check that the running archiver writes to this place."""
        while not self._reporter.is_chosen:
            try:
                async with asyncio.timeout(MARK_SECONDS):
                    await self._reporter.until(chosen=True)
            except TimeoutError:
                await self._separate_copy()

    async def _separate_copy(self) -> None:
        """Give this place a new archive id if it is a copy of an archive that has been written elsewhere since.

        Names cannot tell: an archive may have been moved, and two hosts may reach one store by different paths. But
        a mark is written before it is reported, so only a copy lacks a mark that the nodes have heard of.
        """
        context, files = self._context, self._context.files
        id = files.identity.id
        reported = max(
            (max(response.heard_mark, response.saved_mark) for response in context.responses), default=0
        )
        if not reported:
            return
        with suppress(StoreFailed, ArchiveDamaged):  # the active archiver reports and repairs these
            names = await context.offload(files.names, MARKS)
            if not 0 < highest_mark(names) < reported:
                return
            known = known_archives(await cluster_statuses(context.nodes, context.members))
            original = next((archive for archive in known if archive.archive == int(id, 16)), None)
            if original is None or _is_at(original, files.store):
                return
            # Another archiver of this place may have changed the id already.
            if await context.offload(files.has_identity) and files.identity.id == id:
                await context.offload(files.change_id, self._clock.entropy())
                context.on_event(
                    f"{files.store.place} is a copy of the archive {original.place}, and is now an archive of its "
                    "own. If the original is no longer written, tell the cluster with `raftlog archive end`"
                )
            context.witnesses = {}
            await self._reporter.report()

    async def _finish(self, active: ActiveArchiver) -> None:
        """Write the final progress mark of a single run, and record which nodes have saved its number."""
        active.finish()
        await self._write_mark(active)
        deadline = now() + _SAVE_SECONDS
        while now() < deadline:
            await self._reporter.report()
            if all(
                response.saved_mark >= active.mark_number
                for response in self._context.responses
                if response.node
            ):
                break
            await asyncio.sleep(_POLL_SECONDS)
        await self._write_mark(active)
        self._is_finished = True
        await self._reporter.report()

    async def _write_mark(self, active: ActiveArchiver) -> None:
        deadline = now() + ONCE_SECONDS
        while not await active.try_write_mark():
            if now() > deadline:
                raise ArchiveError(f"the archive is not complete: {self._first_error}")
            await asyncio.sleep(1.0)

    def _activate(self) -> ActiveArchiver:
        self._active = ActiveArchiver(
            self._context, self._id, lambda: self._reporter.groups, self._clock.wall
        )
        return self._active

    async def _until(self, is_done: Callable[[], bool]) -> None:
        last_healthy_at = now()
        while not is_done():
            await asyncio.sleep(_POLL_SECONDS)
            if not self._context.errors:
                last_healthy_at = now()
            elif now() - last_healthy_at > ONCE_SECONDS:
                raise ArchiveError(f"the archive is not complete: {self._first_error}")

    @property
    def _first_error(self) -> str:
        return next((f"{what}: {error}" for what, error in self._context.errors.items()), "")

    def _report(self) -> ArchiveReport:
        context, active = self._context, self._active
        if context.has_store_error:
            self._yields_until = now() + _YIELDS_SECONDS
        since = None if active is None else active.complete_since
        marks = {} if active is None or not active.mark_number else active.mark.groups
        return ArchiveReport(
            cluster=context.files.identity.cluster_id,
            archive=int(context.files.identity.id, 16),
            place=context.files.store.place,
            archiver=self._id,
            host=socket.gethostname(),
            runs=active is not None and not context.options.once,
            single_run=context.options.once and not self._is_finished,
            cannot_write=now() < self._yields_until or context.options.once,
            trouble=self._first_error
            or ("" if active is None else active.damage or active.suspension or active.warning),
            knows_placement=True,
            knows_splits=True,
            health=None if active is None else active.health,
            lag_seconds=None if since is None else now() - since,
            mark=0 if active is None else active.mark_number,
            witnesses=tuple(Witness(*witness) for witness in sorted(context.witnesses.items())),
            last_group=None if active is None else active.mark.last_group,
            groups=tuple(
                # The first state of a new group can be archived only while the nodes have its whole log.
                ArchivedGroup(id, mark.index if mark.snapshot else 0)
                for id, mark in marks.items()
                if not (mark.ended or mark.left_out)
            ),
        )


class Reporter:
    """Reports the archiver's progress to all members, and learns from their responses whether it is chosen.

    An archiver runs if at least half of the responding nodes have chosen it. Two archivers may briefly run at once.
    """

    def __init__(self, context: ArchiverContext, report: Callable[[], ArchiveReport]) -> None:
        self._context = context
        self._report = report
        self._has_had_response = False
        self._membership_index = self._group_changes = -1
        """The versions of the newest membership and the newest group list seen so far."""
        self.groups: frozenset[GroupId] = frozenset()
        self.is_chosen = False
        self._changed = asyncio.Event()

    async def run(self) -> None:
        """Report periodically until cancelled. Raises Forbidden if every member denies access."""
        while True:
            begun = now()
            await self.report()
            await asyncio.sleep(
                begun + (_RUNNING_SECONDS if self.is_chosen else _STANDING_BY_SECONDS) - now()
            )

    async def until(self, *, chosen: bool) -> None:
        """Wait until `is_chosen` equals `chosen`."""
        while self.is_chosen != chosen:
            self._changed.clear()
            await self._changed.wait()

    async def report(self) -> None:
        """Send one report to all members, and learn the members, the groups and the chosen archiver.

        Raises Forbidden if all members deny access.
        """
        report = self._report()
        members = self._context.members
        replies = await asyncio.gather(*(self._send_report(address, report) for address in members))
        # All known addresses may be outdated, as when the members that answered in the middle of a readdressing
        # have died. The first report gets no second chance, so that wrong addresses end the start with an error.
        if self._has_had_response and all(isinstance(reply, Unreachable) for reply in replies):
            others = [address for address in self._context.given_addresses if address not in members]
            replies += await asyncio.gather(*(self._send_report(address, report) for address in others))
            members = (*members, *others)
        responses = [reply for reply in replies if isinstance(reply, ArchiveResponse)]
        self._context.responses = responses
        if all(isinstance(reply, Forbidden) for reply in replies):
            raise Forbidden(str(replies[0]))
        self._context.record_outcome(
            "the cluster", None if responses else Refused("; ".join(map(str, replies)))
        )
        for answer in responses:
            if answer.membership_index > self._membership_index and answer.members:
                self._membership_index, self._context.members = answer.membership_index, answer.members
            if answer.membership_index == self._membership_index and answer.member_ids:
                self._context.addresses = dict(zip(answer.member_ids, answer.members, strict=False))
        # The locations may be large, and change with each step of a move, so only one node sends them.
        for answer in sorted(responses, key=lambda response: -response.group_changes):
            if not answer.uses_placement:
                self._adopt_groups(answer)
            elif answer.group_changes > self._group_changes:
                address = members[replies.index(answer)]
                located = await self._send_report(address, replace(self._report(), wants_locations=True))
                if isinstance(located, ArchiveResponse):
                    self._adopt_groups(located)
        if responses:
            self._has_had_response = True
            self.is_chosen = 2 * sum(response.chosen == report.archiver for response in responses) >= len(
                responses
            )
            self._context.is_alone = not any(response.running for response in responses)
            self._changed.set()

    def _adopt_groups(self, response: ArchiveResponse) -> None:
        if response.group_changes <= self._group_changes:
            return
        if not response.uses_placement and response.last_group < max(response.groups):
            raise ArchiveError("a node runs an unsupported release: upgrade the nodes")
        context = self._context
        self._group_changes, self.groups = response.group_changes, frozenset(response.groups)
        context.uses_placement = response.uses_placement
        context.locations |= {location.group: location for location in response.locations}
        context.last_group = response.last_group
        if response.splits:
            listed = msgspec.msgpack.decode(response.splits, type=GroupList)
            splits = (
                replace(split, attempt=None, problem="") for split in listed.splits
            )  # marks are not encrypted
            context.uses_splits, context.topology = (
                True,
                Topology.of_archive((*context.topology.splits, *splits)),
            )
            context.unused_groups = frozenset(id for ids in listed.unused_ids for id in range(*ids))

    async def _send_report(self, address: str, report: ArchiveReport) -> ArchiveResponse | Exception:
        try:
            return await self._context.nodes.report_archive(address, report, _RUNNING_SECONDS)
        except (Unreachable, Refused) as error:
            return error
