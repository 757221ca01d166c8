"""Divides a copy of a replica's state as a split would, while the replica keeps serving."""

from collections import deque
from functools import partial

import msgspec

from raftlog.admin.values import DividedParent
from raftlog.core.entry import EntryKind, decode_commands
from raftlog.core.split import Split
from raftlog.machine.applying.applier import Applier
from raftlog.machine.state_machine import MACHINE, MALFORMED_VERSION
from raftlog.node.fork import ForkFailed
from raftlog.node.replica import Replica
from raftlog.node.splitting.state_copier import StateCopier
from raftlog.server.services.unary import CallRefused, Code
from raftlog.storage import CompactedLog, DiskError, LogDamaged
from raftlog.util.text import describe_error

_MAX_COMMANDS = 2_000
_MAX_BYTES = 4 << 20
"""The limits on the recent commands whose keys are checked."""


async def dry_run_parent(parent: Replica, split: Split) -> DividedParent:
    """Divide a copy of a parent's state, in a fork if the state is large.

    Raises:
        CallRefused: this replica cannot make the copy now. Another replica may be able to.
    """
    # Imported late, because few nodes ever need the checks. A fork must not import.
    from raftlog.checks.division import dry_run_division

    context, applier = parent.context, parent.applier
    name, recent = context.wal.listed.name_of(parent.group) or split.name, await _recent_commands(parent)

    def divide(copy: Applier) -> DividedParent:
        children = split.children_of(parent.group)
        report = dry_run_division(
            copy, children, split.shards, recent, clock=lambda: context.clock.monotonic() / 1e6
        )
        return DividedParent(
            name=name,
            shards=tuple(children),
            size=report.size,
            sizes=report.sizes,
            seconds=report.seconds,
            problem=report.problem,
            warnings=report.warnings,
        )

    copier = StateCopier(parent, lambda: applier.seal is None)
    try:
        if (fork := await copier.start_fork(lambda: msgspec.msgpack.encode(divide(applier)))) is not None:
            return msgspec.msgpack.decode(await fork, type=DividedParent)
    except ForkFailed as error:
        raise CallRefused(Code.FAILED_PRECONDITION, f"{error}: check the node's free memory") from None
    try:
        if (pieces := await copier.serialize()) is not None:
            copy = Applier(applier.class_versions.make, group=parent.group)
            await context.offload.run(partial(copy.restore, pieces))
            return await context.offload.run(partial(divide, copy))
    except (Exception, SystemExit) as error:  # noqa: BLE001 - the machine's own code
        return DividedParent(name=name, problem=describe_error(error))
    raise CallRefused(Code.UNAVAILABLE, f"the state of {name} cannot be read now: see `raftlog status`")


async def _recent_commands(parent: Replica) -> list[bytes]:
    """Return the bodies of commands near the end of a replica's log."""
    log, bodies = parent.raft.state.log, deque[bytes](maxlen=_MAX_COMMANDS)
    last = min(parent.applied, parent.context.wal.recovered(parent.group).last)
    if (first := max(log.first, last - _MAX_COMMANDS + 1)) <= last:
        try:
            for entry in await parent.context.wal.read(parent.group, first, last, max_bytes=_MAX_BYTES):
                bodies.extend(
                    command.body
                    for command in (
                        decode_commands(entry.payload) if entry.kind is EntryKind.COMMANDS else ()
                    )
                    if command.machine == MACHINE and command.machine_version != MALFORMED_VERSION
                )
        except CompactedLog:
            pass  # as if the dry run had begun a moment later
        except (LogDamaged, DiskError) as error:
            raise CallRefused(
                Code.UNAVAILABLE, f"the recent commands cannot be read for the dry run: {error}"
            ) from None
    return list(bodies)
