"""`ClusterCopy`: what the check of a release, or an export, needs from a running cluster, in a private folder."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from raftlog.admin import Forbidden, Operator, Refused, StatusReply, Unreachable
from raftlog.admin.reports.status import cluster_statuses
from raftlog.admin.values import LogRequest, RunningClass
from raftlog.core.deployment import Code
from raftlog.core.entry import Entry
from raftlog.core.group_list import NO_GROUPS
from raftlog.core.ids import META_GROUP, ClusterId, GroupId
from raftlog.core.topology import Group, GroupRole, Topology
from raftlog.deploy.comparing.recorded_commands import MAX_BYTES, first_compared
from raftlog.deploy.old_code.source_store import CodeUnusable, choose_stored_class
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.stream_format import SnapshotHead, StreamReader
from raftlog.node.replay.file_readers import read_snapshot, read_stream
from raftlog.recovery import BackupOptions, BackupProgress, BackupReader, back_up
from raftlog.storage.snapshots import Manifest
from raftlog.util.clock import SystemClock
from raftlog.util.files.private_files import FOLDER_MODE, private_opener

_READ_SECONDS: Final = 15.0


class NotAvailable(Exception):
    """No node has provided something. The message gives the reason for each node."""


class RunningMachine(NamedTuple):
    """The groups of a state machine that run one class."""

    name: str
    groups: tuple[Group, ...]

    @property
    def is_attached(self) -> bool:
        return self.groups[0].role is GroupRole.ATTACHED


class GroupCopy(NamedTuple):
    """The snapshot of one group, whose parts are in `folder` as in a data directory."""

    folder: Path
    manifest: Manifest
    head: SnapshotHead

    @property
    def code(self) -> Code | None:
        """The code in force, or None if the log names no code."""
        return None if self.head.deployment is None else self.head.deployment.code

    def pieces(self) -> Iterator[bytes | SharedFile]:
        return read_snapshot(self.folder, self.manifest)


class ClusterCopy:
    """Reads a cluster with the role admin. The only effect on the nodes is a snapshot of each copied group.

    The methods raise Forbidden without that role.
    """

    def __init__(self, folder: Path) -> None:
        """`folder` is empty and private. The caller deletes it."""
        self.folder = folder
        self._members: dict[str, StatusReply] = {}
        self.machines: list[RunningMachine] = []
        """The first state machine comes first."""
        self.groups: dict[GroupId, GroupCopy] = {}
        self.listed = NO_GROUPS
        """The list in the copy of group 0."""

    @property
    def _known(self) -> set[GroupId]:
        return {group.id for machine in self.machines for group in machine.groups}

    @property
    def has_changed(self) -> bool:
        """Whether the copy has groups that were created after `find_machines`."""
        return not self._known.issuperset(self.groups)

    async def find_machines(self, operator: Operator, addresses: Sequence[str]) -> None:
        """Find the members and the state machines. Raises Unreachable or Refused if no member responds."""
        answers = await cluster_statuses(operator, addresses)
        self._members = {
            address: answer
            for address, answer in answers.items()
            if isinstance(answer, StatusReply) and answer.cluster_id and answer.groups
        }
        if not self._members:
            errors = [answer for answer in answers.values() if isinstance(answer, Exception)]
            errors.sort(key=lambda error: not isinstance(error, Forbidden))
            raise errors[0] if errors else Refused("the nodes wait for `raftlog init`")
        newest = max(self._members.values(), key=lambda status: status.groups[0].applied)
        by_class: dict[tuple[str, bool], list[Group]] = {}
        for group in Topology.of_status(newest.machines).groups:
            by_class.setdefault((group.machine_name, group.role is GroupRole.ATTACHED), []).append(group)
        self.machines = [RunningMachine(name, tuple(groups)) for (name, _), groups in by_class.items()]

    async def running_class(self, operator: Operator, machine: RunningMachine) -> RunningClass:
        """Return the class that the nodes run. Raises NotAvailable."""
        group = next((each for each in machine.groups if each.serves), machine.groups[0]).id
        return await self._ask(group, partial(operator.read_class, group=group))

    async def copy_snapshots(
        self,
        operator: Operator,
        wanted: Collection[GroupId],
        on_progress: Callable[[BackupProgress], None],
        on_note: Callable[[str], None],
    ) -> None:
        """Download fresh snapshots of some groups, of group 0, and of new groups. Raises what `back_up` raises."""
        await back_up(
            operator,
            list(self._members),
            file := self.folder / "backup",
            clock=SystemClock(),
            options=BackupOptions(omitted=frozenset(self._known - {META_GROUP, *wanted})),
            on_progress=on_progress,
            on_note=on_note,
        )
        with file.open("rb") as source:
            for manifest, parts in BackupReader(source, str(file)).groups():
                for name, part in zip(manifest.part_names, parts, strict=True):
                    _write(self.folder / name, part)
                    await asyncio.sleep(0)  # Ctrl-C cancels this task
                head = StreamReader(read_stream(self.folder, manifest)).head()
                self.groups[manifest.group] = GroupCopy(self.folder, manifest, head)
        file.unlink()
        self.listed = self.groups[META_GROUP].head.groups or NO_GROUPS

    async def sources(self, operator: Operator, group: GroupId, code: Code) -> Path:
        """Return a folder with the sources of a user's code, as a node stores them. Raises NotAvailable."""

        async def download(address: str) -> RunningClass:
            running = await operator.read_class(address, group, msgspec.msgpack.encode(code))
            names = [running.sources_id, *(file.name for file in running.sources)]
            if not all(name.strip(".") and Path(name).name == name for name in names):
                raise Refused("it has no sources of the code in force")
            return running

        running = await self._ask(group, download)
        (folder := self.folder / f"code-{group}" / running.sources_id).mkdir(FOLDER_MODE, parents=True)
        for file in running.sources:
            _write(folder / file.name, file.content)
        try:
            choose_stored_class(folder, code.spec)
        except CodeUnusable as error:
            raise NotAvailable(str(error)) from error
        return folder

    async def recent_entries(self, operator: Operator, group: GroupId, max_entries: int) -> tuple[Entry, ...]:
        """Return the last entries that the copy of a group includes, if a node has kept them. Raises NotAvailable."""
        manifest = self.groups[group].manifest
        last = manifest.meta.last.index

        async def download(address: str) -> tuple[Entry, ...]:
            entries, size, index = deque[Entry](), 0, first_compared(0, last, max_entries)
            while index <= last:
                request = LogRequest(ClusterId(manifest.cluster), group, index, linearizable=False)
                response = await operator.read_log(address, request, _READ_SECONDS)
                if response.first <= index and not response.entries:
                    raise Refused(f"it has yet to apply the entry {index}")
                batch = msgspec.msgpack.decode(response.entries, type=list[Entry]) if response.entries else []
                index = batch[-1].index + 1 if batch else response.first
                for entry in (each for each in batch if each.index <= last):
                    entries.append(entry)
                    size += len(entry.payload)
                while len(entries) > 1 and size - len(entries[0].payload) > MAX_BYTES:
                    size -= len(entries.popleft().payload)
            return tuple(entries)

        return await self._ask(group, download)

    async def _ask[T](self, group: GroupId, request: Callable[[str], Awaitable[T]]) -> T:
        """Try the members that store a group, the most advanced first."""
        applied = {
            address: replica.applied
            for address, status in self._members.items()
            for replica in status.groups
            if replica.group == group
        }
        reasons = []
        for address in sorted(applied, key=applied.__getitem__, reverse=True):
            try:
                return await request(address)
            except Forbidden:
                raise
            except (Unreachable, Refused) as error:
                reasons.append(f"{self._members[address].name}: {error}")
        raise NotAvailable("; ".join(reasons) or "no member that responds has it")


def _write(file: Path, content: bytes) -> None:
    with (
        suppress(FileExistsError),
        open(file, "xb", opener=private_opener) as target,
    ):  # groups may share a file
        target.write(content)
