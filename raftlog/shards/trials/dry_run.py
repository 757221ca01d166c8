"""Divides a copy of a replica's state as a split would, while the replica keeps serving."""

import asyncio
from collections import Counter
from collections.abc import Sequence
from functools import partial

import msgspec

from raftlog.admin.values import DividedParent
from raftlog.core.entry import Entry, EntryKind, decode_commands
from raftlog.core.split import Split
from raftlog.machine.applying.applier import Applier
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.state_machine import MACHINE, MALFORMED_VERSION
from raftlog.machine.typed_machine import method_name_in
from raftlog.node.background.fork import ForkFailed
from raftlog.node.replica import Replica
from raftlog.server.services.unary import CallRefused, Code
from raftlog.shards.dividing.workspace import Pieces, Workspace
from raftlog.shards.splitting.state_copier import StateCopier
from raftlog.storage import CompactedLog, DiskError, LogDamaged
from raftlog.util.text import describe_error

_MAX_COMMANDS = 50_000
_MAX_BYTES = 32 << 20
"""How far back the log is searched for commands."""
_PER_METHOD = 2_000
_ENTRIES_PER_READ = 16


async def dry_run_parent(parent: Replica, split: Split, samples: Sequence[bytes] = ()) -> DividedParent:
    """Divide a copy of a parent's state, in a fork if the state is large and in memory.

    `samples` are calls that are in use.

    Raises:
        CallRefused: this replica cannot make the copy now. Another replica may be able to.
    """
    # Imported late, because few nodes ever need the checks. A fork must not import.
    from raftlog.shards.checks.division import dry_run_division

    context, applier = parent.context, parent.applier
    name, recent = context.wal.listed.name_of(parent.group) or split.name, await _recent_commands(parent)

    def divide(copy: Applier, workspace: Workspace | None = None) -> DividedParent:
        children = split.children_of(parent.group)
        report = dry_run_division(
            copy,
            children,
            split.shards,
            recent,
            samples=samples,
            workspace=workspace,
            clock=lambda: context.clock.monotonic() / 1e6,
        )
        return DividedParent(
            name=name,
            shards=tuple(children),
            size=report.size,
            sizes=report.sizes,
            seconds=report.seconds,
            problem=report.problem,
            warnings=report.warnings,
            unseen=report.unseen,
            sampled=report.sampled,
            faults=report.faults,
            objections=report.objections,
        )

    def restore(pieces: Pieces, workspace: Workspace) -> Applier:
        copy = workspace.restore(parent.group, pieces)
        workspace.discard(pieces)
        return copy

    copier = StateCopier(parent, lambda: applier.seal is None)
    try:
        if (fork := await copier.start_fork(lambda: msgspec.msgpack.encode(divide(applier)))) is not None:
            return msgspec.msgpack.decode(await fork, type=DividedParent)
    except ForkFailed as error:
        raise CallRefused(Code.FAILED_PRECONDITION, f"{error}: check the node's free memory") from None
    try:
        workspace = copier.open_workspace()
        try:
            if (pieces := await copier.serialize(workspace)) is not None:
                copy = await context.offload.run(partial(restore, pieces, workspace))
                return await context.offload.run(partial(divide, copy, workspace))
        finally:
            copier.close_workspace(workspace)
    except LocalFailure as error:
        raise CallRefused(
            Code.FAILED_PRECONDITION, f"{name} cannot be copied: {error}: check the node's disk"
        ) from None
    except (Exception, SystemExit) as error:  # noqa: BLE001 - the machine's own code
        return DividedParent(name=name, problem=describe_error(error))
    raise CallRefused(Code.UNAVAILABLE, f"the state of {name} cannot be read now: see `raftlog status`")


async def _recent_commands(parent: Replica) -> list[bytes]:
    """Return the last commands of each method near the end of a replica's log, oldest first."""
    wal, log = parent.context.wal, parent.raft.state.log
    last, size = min(parent.applied, wal.recovered(parent.group).last), 0
    bodies, counts = list[bytes](), Counter[str | None]()
    try:
        while last >= log.first and size < _MAX_BYTES and counts.total() < _MAX_COMMANDS:
            first, entries = max(log.first, last - _ENTRIES_PER_READ + 1), list[Entry]()
            while first + len(entries) <= last:
                entries += await wal.read(parent.group, first + len(entries), last, max_bytes=_MAX_BYTES)
            for entry in reversed(entries):
                size += entry.size
                for command in (
                    reversed(decode_commands(entry.payload)) if entry.kind is EntryKind.COMMANDS else ()
                ):
                    is_call = command.machine == MACHINE and command.machine_version != MALFORMED_VERSION
                    counts[name := method_name_in(command.body) if is_call else None] += 1
                    if is_call and counts[name] <= _PER_METHOD:
                        bodies.append(command.body)
            last = first - 1
            await asyncio.sleep(0)
    except CompactedLog:
        pass  # as if the dry run had begun a moment later
    except (LogDamaged, DiskError) as error:
        raise CallRefused(
            Code.UNAVAILABLE, f"the recent commands cannot be read for the dry run: {error}"
        ) from None
    return bodies[::-1]
