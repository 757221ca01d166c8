"""`SnapshotArchiver`: copies a snapshot of one group into the archive whenever a snapshot is due."""

from collections.abc import Collection, Iterable
from contextlib import aclosing, suppress

import msgspec

from raftlog.admin.port import STILL_EXPORTING, StillExporting
from raftlog.admin.snapshots import NoSnapshot, SnapshotDownload, take_snapshot
from raftlog.admin.values import LogRequest, LogResponse, RunningClass
from raftlog.core.deployment import Code
from raftlog.core.digests import UNKNOWN_ORIGIN
from raftlog.core.ids import Index
from raftlog.core.membership import decode_membership
from raftlog.recovery.archive.errors import ArchiveDamaged, StoreFailed
from raftlog.recovery.archive.files.archive_files import compress
from raftlog.recovery.archive.files.catalog import GroupCatalog
from raftlog.recovery.archive.files.format import FOREVER, SnapshotFile, SnapshotInfo, folder, numbers_in
from raftlog.recovery.archive.writing.context import NODE_ERRORS, ArchiverContext, now
from raftlog.recovery.archive.writing.entries import ArchivedSwitch, EntryArchiver
from raftlog.storage.snapshots import Manifest
from raftlog.storage.snapshots.manifest import encode_manifest

REPLAY_BYTES = 64 << 20
"""A snapshot is due after this many bytes of entries, or after the last snapshot's size if that is greater."""
_REVERIFIED_BYTES = 256 << 20
"""How much of the shared parts that this process has already verified is read again for each snapshot."""
_STALL_SECONDS = 30.0
_FIRST_SNAPSHOT_SECONDS = 20.0
"""How long to wait for a failing node that may have a child's first snapshot. Below `ONCE_SECONDS`."""
_READ_SECONDS = 2.0
_CHANGED = "its class has changed"
_UNKNOWN_KEYS = ""
"""The stored `SnapshotInfo.keys` if the entries after the snapshot may be encrypted for other keys.

No fingerprint equals it, so a full snapshot is due, after which the latest moment needs the current keys only.
"""
_UNKNOWN_SWITCH: Index = 0
"""The stored `SnapshotInfo.switched_at` if other code may have run the entries after the snapshot.

Every switch is later, so a snapshot for the code in force is due.
"""


class _FirstSnapshotPending(NoSnapshot):
    """A node has a group's first snapshot, and is still exporting it."""


class SnapshotArchiver:
    """Decides when one group needs a new snapshot in the archive, and copies the snapshot from a node.

    A snapshot is due at the start, after a gap, when the class or the encryption keys change, after
    `snapshot_every`, and after `REPLAY_BYTES` of entries. For a deployment, the archive gets the sources and, if a
    node still has it, the snapshot with which the state crossed. No later moment then needs the earlier code.

    Invariant: a snapshot's `SnapshotInfo` is written only after all its parts, each of which this process has
    read back or verified.
    """

    def __init__(self, context: ArchiverContext, entries: EntryArchiver) -> None:
        self._context = context
        self._entries = entries
        self._group = entries.group
        self._newest: tuple[SnapshotFile, SnapshotInfo] | None = None
        """The newest archived snapshot, or None if there is none or the entries after it have a hole."""
        self.newest_name = ""
        self._written = 0
        """The value of `EntryArchiver.written` when the newest snapshot was taken."""
        self._failures = 0
        self._has_copied = False
        self._first_snapshot_deadline = 0.0
        self._verified: dict[str, None] = {}
        """The parts that this process has found intact, least recently read first."""

    @property
    def has_base_snapshot(self) -> bool:
        """Whether the entries that are being archived follow a snapshot without a gap."""
        return self._newest is not None and self._newest[0].last >= self._entries.run_start - 1

    def review(self, catalog: GroupCatalog, usable: GroupCatalog) -> None:
        """Update the newest snapshot from a listing of the group's files.

        `catalog` has all files, and `usable` the intact files. `catalog.mark` must be the progress of the entries
        from before the files were listed.
        """
        files, infos, group = self._context.files, self._context.infos, self._group
        previous, self._newest = self._newest, None
        if usable.born_at and self._entries.since != FOREVER:
            self._entries.since = max(
                self._entries.since, usable.born_at
            )  # an estimate may precede the split
        self.newest_name = files.snapshot_name(group, catalog.snapshots[-1]) if catalog.snapshots else ""
        # After a clock has gone back, the replacement of a snapshot can sort before that snapshot.
        newest = [
            (snapshot, infos[files.snapshot_name(group, snapshot)])
            for snapshot in usable.snapshots
            if snapshot.last == catalog.snapshots[-1].last
            and usable.last_contiguous(snapshot.last) >= catalog.mark.index
        ]
        if newest:
            self._newest = max(
                newest, key=lambda candidate: (candidate[1].keys == files.keys.fingerprint, candidate[0])
            )
            if previous is not None and previous[0].last == self._newest[0].last == 0:
                self._newest = previous  # the name of the first state lacks the time when it was written
            elif self._newest[0].last == 0 and catalog.entries:
                file, info = self._newest
                self._newest = file._replace(taken=catalog.entries[0].first_time), info

    def due_reason(self) -> str:
        """Return the reason why a snapshot is due, or an empty string if none is."""
        entries = self._entries
        if entries.removed_since is not None:
            return ""
        if entries.newest is None or (response := entries.newest[1]).origin == UNKNOWN_ORIGIN:
            return ""
        if any(
            time_range.overlaps(entries.name, response.current_at, response.current_at)
            for time_range in self._context.forgotten
        ):
            return ""
        if self._newest is None or not self.has_base_snapshot:
            return "to begin with"
        file, info = self._newest
        if (info.origin, info.command_version) != (response.origin, response.command_version):
            return _CHANGED
        if entries.switches or response.switched_at > info.switched_at:
            return _CHANGED
        if info.keys != self._context.files.keys.fingerprint:
            return "for the current keys"
        if self._has_copied and self._context.options.once:
            return ""  # a busy cluster would always have another snapshot due, and the run would never end
        if (
            response.applied > file.last
            and abs(response.current_at - file.taken) >= self._context.options.snapshot_every
        ):
            return "by the clock"
        return "after many entries" if entries.written - self._written >= max(REPLAY_BYTES, info.size) else ""

    async def copy(self, reason: str) -> None:
        """Archive a current snapshot or, if the archive has the whole log, just the initial state.

        Raises StoreFailed, or one of NODE_ERRORS.
        """
        assert self._entries.newest is not None, "no snapshot is due before a node has responded"
        (address, response), written, context = self._entries.newest, self._entries.written, self._context
        running, switches = await self._copy_class(address), self._entries.switches
        if await self._has_all_entries(address, response):
            file = SnapshotFile(0, 0, 0)
            if switches and switches[0].entry.index == 1:
                running = await self._copy_class(address, switches[0].code, 1)
            # An earlier archiver may have encrypted the first entries, and earlier code may have run them.
            info = self._info(
                running,
                response,
                (),
                0,
                are_keys_known=not self._entries.resumed_at,
                is_code_known=running.switched_at <= 1,
            )
            info = msgspec.structs.replace(info, birth=decode_membership(response.birth))
        elif (first := await self._copy_first_snapshot(running, response)) is not None:
            file, info = first
        elif switches:
            crossed = await self._copy_switch(switches[0], address, response)
            if crossed is None:
                del switches[0]
                return
            file, info = crossed
        else:
            manifest, parts = await self._copy_snapshot(address)
            file = SnapshotFile(manifest.meta.last.index, manifest.meta.log_time, response.current_at)
            info = self._info(running, response, parts, manifest.size)
        info = await self._publish(file, info)
        self._has_copied = True
        self._newest = file if file.last else file._replace(taken=response.current_at), info
        self._written = written
        if switches and switches[0].entry.index == info.switched_at:
            del switches[0]
        context.on_event(f"{running.name}: a snapshot at entry {file.last}, {info.size:,} bytes ({reason})")

    async def _copy_class(
        self, address: str, code: Code | None = None, switched_at: Index = 0
    ) -> RunningClass:
        """Archive the sources of the class that a node runs, or of a switch's code, and return the class."""
        context, encoded = self._context, b"" if code is None else msgspec.msgpack.encode(code)
        running = await context.nodes.read_class(address, self._group, encoded, switched_at)
        if running.sources_id:
            if keys := context.files.keys.fingerprint:
                running = msgspec.structs.replace(running, sources_id=f"{keys}/{running.sources_id}")
            sources = msgspec.msgpack.encode({source.name: source.content for source in running.sources})
            if await self._write(context.files.code_name(running.sources_id), sources) and not keys:
                modules = ", ".join(
                    sorted(each.name for each in running.sources if each.name.endswith(".py"))
                )
                context.on_event(
                    f"{running.name}: the archive holds the source code of {modules} unencrypted, with any "
                    "passwords in it (`raftlog docs archive#encryption`)"
                )
        return running

    async def _copy_switch(
        self, switch: ArchivedSwitch, source: str, response: LogResponse
    ) -> tuple[SnapshotFile, SnapshotInfo] | None:
        """Copy the sources of a switch's code, and the snapshot that precedes the switch if that is useful.

        Return None if no responding node has that snapshot.
        """
        context, entries, entry = self._context, self._entries, switch.entry
        answers: dict[str, RunningClass] = {}
        is_useful = (
            max(numbers_in(self.newest_name)[:1], default=0) < entry.index - 1
            and entries.run_start <= entry.index
            and not entry.begins_history
        )
        for address in (addresses := list(dict.fromkeys((source, *context.sources(self._group))))):
            try:
                answers[address] = await self._copy_class(address, switch.code, entry.index)
            except NODE_ERRORS as error:
                if (is_useful and isinstance(error, StillExporting)) or (
                    not answers and address == addresses[-1]
                ):
                    raise
            if any(each.sources_id and (each.snapshot or not is_useful) for each in answers.values()):
                break
        running = max(answers.values(), key=lambda each: bool(each.sources_id))
        for address, answer in answers.items():
            if not (is_useful and answer.snapshot):
                continue
            with suppress(*NODE_ERRORS):  # a current snapshot is due instead
                manifest = self._download_from(address).verify(answer.snapshot, entry.index - 1)
                file = SnapshotFile(manifest.meta.last.index, manifest.meta.log_time, entry.log_time)
                if any(time_range.covers_snapshot(entries.name, file) for time_range in context.forgotten):
                    return None
                info = self._info(running, response, await self._copy_parts(address, manifest), manifest.size)
                version = manifest.meta.membership.membership.versions.command_version
                return file, msgspec.structs.replace(info, command_version=version)
        return None

    async def _has_all_entries(self, address: str, response: LogResponse) -> bool:
        """Return whether the archive has the group's log from the first entry on, and can tell which code ran it."""
        entries = self._entries
        if self.newest_name or not response.birth or entries.run_start or entries.birth:
            return False
        # A new release changes the lineage of a ready-made class, but not the code that the log names.
        return await self._has_whole_log() and (
            not response.origin.lineage or await entries.begins_with_switch(address)
        )

    async def _has_whole_log(self) -> bool:
        catalog = await self._context.offload(
            GroupCatalog.load, self._context.files, self._group, self._entries.mark
        )
        return bool(catalog.last_contiguous(self._entries.birth) >= catalog.mark.index)

    async def _copy_first_snapshot(
        self, running: RunningClass, response: LogResponse
    ) -> tuple[SnapshotFile, SnapshotInfo] | None:
        """Copy the snapshot with which a split has started the group, if the archive has all later entries.

        Return None if that is not so, or no node has the snapshot any more.
        """
        context, entries, group = self._context, self._entries, self._group
        if not entries.birth or self.newest_name or not await self._has_whole_log():
            return None
        cluster, failure = context.files.identity.cluster_id, None
        request = LogRequest(cluster, group, first=1, linearizable=False)
        for address in context.sources(group):
            try:
                answer = await context.nodes.read_log(address, request, _READ_SECONDS)
                if answer.exports_first_snapshot:
                    raise _FirstSnapshotPending(f"{address} has the first snapshot, but {STILL_EXPORTING}")
                if not (encoded := answer.first_snapshot):
                    continue
                download = self._download_from(address)
                manifest = download.verify(encoded, entries.birth)
                file = SnapshotFile(entries.birth, manifest.meta.log_time, manifest.meta.log_time)
                if any(time_range.covers_snapshot(entries.name, file) for time_range in context.forgotten):
                    return None
                async with aclosing(download.parts(manifest)) as parts:
                    head, _ = await download.read_head(parts)
                if (deployment := head.deployment) is not None and deployment.code.id:
                    running = await self._copy_class(address, deployment.code, deployment.since)
                stored = await self._copy_parts(address, manifest)
            except StillExporting, _FirstSnapshotPending:
                raise  # the export is worth waiting for, without a deadline
            except NODE_ERRORS as error:
                failure = error
                continue
            # Another snapshot is due if the class has changed since, or the keys of the first entries may have.
            info = self._info(
                running,
                response,
                stored,
                manifest.size,
                are_keys_known=entries.resumed_at <= entries.birth,
                is_code_known=deployment is not None,
            )
            version = manifest.meta.membership.membership.versions.command_version
            return file, msgspec.structs.replace(info, origin=head.origin, command_version=version)
        self._first_snapshot_deadline = self._first_snapshot_deadline or now() + _FIRST_SNAPSHOT_SECONDS
        if failure is not None and entries.since and now() < self._first_snapshot_deadline:
            raise failure
        return None

    async def _copy_snapshot(self, address: str) -> tuple[Manifest, tuple[str, ...]]:
        """Copy from the node that gives the entries or, after a failure, from the next node.

        Return the manifest, and the stored names of the manifest and its parts.
        """
        context, group = self._context, self._group
        members = [address, *(member for member in context.sources(group) if member != address)]
        address = members[self._failures % len(members)]
        try:
            taken = await take_snapshot(
                context.nodes, address, group, linearizable=True, stall_timeout=_STALL_SECONDS
            )
            manifest = await self._download_from(address).manifest(taken.index)
            stored = await self._copy_parts(address, manifest)
        except NODE_ERRORS:
            self._failures += 1
            raise
        self._failures = 0
        return manifest, stored

    def _download_from(self, address: str) -> SnapshotDownload:
        context = self._context
        return SnapshotDownload(context.nodes, address, context.files.identity.cluster_id, self._group)

    async def _copy_parts(self, address: str, manifest: Manifest) -> tuple[str, ...]:
        """Write a snapshot's missing parts and its manifest, and return the stored names of the manifest and parts."""
        context, files, group = self._context, self._context.files, self._group
        existing = set(await context.offload(files.names, folder(group, "parts")))
        stored = self._stored_names((manifest.name, *manifest.part_names), existing)
        names = [files.part_name(group, part) for part in stored]
        intact = await context.offload(self._reusable_parts, existing.intersection(names[1:]))
        wanted = [number for number, name in enumerate(names) if number and name not in intact]
        async with aclosing(self._download_from(address).parts(manifest, wanted)) as parts:
            for number in wanted:
                await self._write(names[number], await anext(parts))
                self._verified[names[number]] = None
        await self._write(names[0], encode_manifest(manifest))
        return stored

    def _reusable_parts(self, names: set[str]) -> set[str]:
        """Return those of these archived parts that are proven intact. Blocks.

        Topics may share terabytes between snapshots, so parts that were intact before are read again in rotation.
        That also lets a retry succeed if the node has dropped its snapshot during a long first pass.
        """
        verifier = self._context.verifier
        names = names - verifier.suspects
        self._verified = {name: None for name in self._verified if name in names}
        limit = verifier.bytes_read + _REVERIFIED_BYTES
        for name in [*self._verified, *sorted(names.difference(self._verified))]:
            if name not in self._verified or verifier.bytes_read < limit:
                self._verified.pop(name, None)
                if verifier.verify(name):
                    self._verified[name] = None
        return set(self._verified)

    def _stored_names(self, parts: Iterable[str], existing: Collection[str]) -> tuple[str, ...]:
        """Choose the parts' names in the archive, so that no file is shared that may be encrypted for other keys."""
        files = self._context.files
        if not (keys := files.keys.fingerprint):
            return tuple(parts)
        infos = (info for name, info in self._context.infos.items() if name.startswith(folder(self._group)))
        own_parts = {part for info in infos if info.keys == keys for part in info.parts}

        def is_taken(part: str) -> bool:
            return f"{part}.{keys}" in own_parts or (
                part not in own_parts and files.part_name(self._group, part) in existing
            )

        return tuple(f"{part}.{keys}" if is_taken(part) else part for part in parts)

    async def _write(self, name: str, content: bytes) -> bool:
        """Write a file, and return whether it is new."""
        is_new = await self._context.offload(lambda: self._context.files.write(name, compress(content)))
        self._context.verifier.record_intact(name)
        return bool(is_new)

    def _info(
        self,
        running: RunningClass,
        response: LogResponse,
        parts: tuple[str, ...],
        size: int,
        *,
        are_keys_known: bool = True,
        is_code_known: bool = True,
    ) -> SnapshotInfo:
        return SnapshotInfo(
            name=running.name,
            classes=running.classes,
            spec=running.spec,
            release=running.release,
            sources=running.sources_id,
            origin=response.origin,
            command_version=response.command_version,
            parts=parts,
            size=size,
            keys=self._context.files.keys.fingerprint if are_keys_known else _UNKNOWN_KEYS,
            previous=self.newest_name,
            shards=running.shards,
            code=running.code,
            switched_at=running.switched_at if is_code_known else _UNKNOWN_SWITCH,
        )

    async def _publish(self, file: SnapshotFile, info: SnapshotInfo) -> SnapshotInfo:
        """Publish a snapshot by writing its description, and return the description that the archive has.

        Then check that no other process has removed the snapshot's files as orphans in the meantime.
        """
        files, offload = self._context.files, self._context.offload
        name = files.snapshot_name(self._group, file)
        if not await offload(files.write_json, name, info):
            # Another archiver, or an earlier attempt, copied this entry's snapshot from another node. Its parts have
            # other names, and would be removed as orphans if our description were cached.
            try:
                info = await offload(files.read_json, name, SnapshotInfo)
            except ArchiveDamaged as error:
                raise StoreFailed(str(error)) from error
        existing = set(await offload(files.names, folder(self._group, "parts")))
        if any(files.part_name(self._group, part) not in existing for part in info.parts):
            await offload(files.store.remove, [name])
            raise StoreFailed(f"parts of {name} were removed while it was written")
        self.newest_name, self._context.infos[name] = name, info
        return info
