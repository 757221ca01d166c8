"""Takes over the copy of one group's state as a standby does, and then migrates it as the last node's start does."""

from collections.abc import Callable, Generator, Iterator
from pathlib import Path

import msgspec

from raftlog.core.deployment import Code, StoredNames, Switch, encode_record
from raftlog.core.entry import EntryKind, create_entry
from raftlog.core.ids import EntryId
from raftlog.core.membership import encode_membership
from raftlog.core.versions import LEVEL, Versions
from raftlog.deploy.checks.release.cluster_copy import GroupCopy
from raftlog.deploy.checks.release.findings import Finding, Severity
from raftlog.deploy.taking_over.losses import MAKE_CONSTANT, WAYS_OUT, AttributeRefused, VaryingDefault
from raftlog.deploy.taking_over.takeover import Takeover
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.code.stored_names import stored_names
from raftlog.machine.handler import handlers_of
from raftlog.machine.releases.call_history import call_history
from raftlog.machine.releases.pending_messages import approved_timers
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.state_kinds import discard_machine
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.stored_values.approvals import Approved
from raftlog.machine.stored_values.changes import Change, Kind

type OnProgress = Callable[[str, float | None], None]
"""Gets the running step, and the share of that step that is done if that is known."""


def names_in_switch(
    machine: type[StateMachine], code: Code, copy: GroupCopy, approved: Approved
) -> StoredNames:
    """Return what the switch of a group to a class would record of that class."""
    catalog, timers = copy.manifest.meta.membership.membership.calls, approved_timers(machine, approved)
    history = call_history(machine, code, copy.head.deployment, catalog, approved_timers=timers)
    return (*stored_names(machine), *history)


def check_state(
    machine: type[StateMachine],
    code: Code,
    copy: GroupCopy,
    approved: Approved,
    scratch: Path,
    on_progress: OnProgress,
) -> Iterator[Finding]:
    """Yield what a class rejects, changes or drops of a group's state. Raises LocalFailure, ApplyStopped or OSError."""
    in_force = copy.manifest.meta.membership.membership.versions
    if reason := Versions(LEVEL, machine.version).why_unsupported(in_force):
        yield Finding(Severity.OBSTACLE, reason)
        yield Finding(Severity.UNCHECKED, "the state, because no node starts with that version")
        return
    applier = Applier(machine, group=copy.manifest.group, folder=scratch, code=code)
    try:
        takeover = Takeover(applier, accepts_loss=True)
        takeover.on_progress = lambda table, share: on_progress(f"converting the table {table}", share)
        state = yield from _take_over(takeover, copy, on_progress)
        takeover.forget()
        yield from (_finding_of(change, approved) for change in takeover.changes)
        is_migration = machine.version > in_force.command_version or copy.head.failed_migration is not None
        if state is not None:
            discard_machine(applier.machine)
            applier.install(state)
            yield from _check_handlers(machine, applier)
        if is_migration and (state is None or takeover.skipped):
            yield Finding(Severity.UNCHECKED, "the migration, because the class cannot restore the state")
        elif is_migration:
            on_progress("migrating", None)
            # A timer that was reported above must not hide the outcome of the migration.
            reported = frozenset(change.digest for change in takeover.changes)
            yield from _migrate(applier, copy, names_in_switch(machine, code, copy, approved | reported))
    finally:
        discard_machine(applier.machine)


def _take_over(
    takeover: Takeover, copy: GroupCopy, on_progress: OnProgress
) -> Generator[Finding, None, RestoredState | None]:
    """Restore the state, again without each attribute that is refused. Return None if that fails."""

    def pieces() -> Iterator[bytes | SharedFile]:
        done = 0
        for piece in copy.pieces():
            on_progress("taking over", (done := done + len(piece)) / copy.manifest.size)
            yield piece

    while True:
        try:
            return takeover.restore(pieces()).state
        except VaryingDefault:  # `Takeover.changes` has each of those
            return None
        except SnapshotRefused as error:
            if isinstance(error, AttributeRefused) and error.attribute not in takeover.skipped:
                takeover.skipped.add(error.attribute)
                yield Finding(Severity.OBSTACLE, str(error))
                continue
            yield Finding(Severity.OBSTACLE, str(error))
            yield Finding(Severity.UNCHECKED, "the rest of the state, because the class cannot restore it")
            return None


def _finding_of(change: Change, approved: Approved) -> Finding:
    text = f"{change.place} {change.detail}".rstrip()
    if change.kind is Kind.REMOVED:
        return Finding(Severity.DROPPED, text)
    if change.kind is Kind.VARIES:
        return Finding(Severity.OBSTACLE, text, MAKE_CONSTANT)
    loss = frozenset([change.digest])
    if loss <= approved:
        return Finding(Severity.DROPPED, f"{text} (approved)", loss=loss)
    remedy = WAYS_OUT.get(change.kind, "keep what the stored values need in the class")
    if change.annotation:
        remedy = f"to declare a rename, write `{change.annotation}`; {remedy}"
    return Finding(Severity.OBSTACLE, text, f"{remedy}; or approve the loss", loss=loss)


def _check_handlers(machine: type[StateMachine], applier: Applier) -> Iterator[Finding]:
    handlers = handlers_of(machine)
    for name, queue in applier.outbox.queues.items():
        if name not in handlers:
            yield Finding(
                Severity.NOTE,
                f"the handler {name} is gone, so its events pile up until commands are rejected",
                f"import its module where the class is defined, or run `raftlog handlers remove {name}` afterwards",
            )
        elif kinds := sorted({event.kind for event in queue.events} - handlers[name].kinds.keys()):
            yield Finding(
                Severity.NOTE,
                f"the handler {name} has unhandled events that it no longer takes: {', '.join(kinds)}",
                "wait until `raftlog handlers list` shows no backlog",
            )


def _migrate(applier: Applier, copy: GroupCopy, names: StoredNames) -> Iterator[Finding]:
    """Apply the switch, and the entry that raises the version once all members have the class."""
    if applier.seal is not None and not applier.seal.is_released:  # a sealed state postpones its migration
        applier.rewind_as_child(applier.group)
    version, membership = applier.class_versions.version, copy.manifest.meta.membership.membership
    raised = msgspec.structs.replace(membership, versions=Versions(applier.versions.level, version))
    for kind, payload in (
        (EntryKind.NO_OP, encode_record(Switch(None, (), applier.gate.code, names))),
        (EntryKind.MEMBERSHIP, encode_membership(raised)),
    ):
        at = EntryId(applier.applied.term, applier.applied.index + 1)
        applier.apply(
            create_entry(group=applier.group, at=at, kind=kind, log_time=applier.log_time, payload=payload)
        )
    if (failed := applier.migrations.failed) is not None:
        yield Finding(
            Severity.OBSTACLE,
            f"the migration to version {version} would fail: {failed.error}",
            "correct it before you deploy, because a higher version cannot be undone",
        )
    else:
        yield Finding(Severity.NOTE, f"the migration to version {version} succeeds, and cannot be undone")
