"""`CommandVersions`: rejects commands that some members could not apply, for example during a rolling upgrade."""

from collections.abc import Collection, Mapping, Sequence
from operator import attrgetter

import msgspec

from raftlog.core.entry import Command
from raftlog.core.ids import Micros
from raftlog.core.membership import Membership
from raftlog.core.raft import Raft
from raftlog.machine.applying.applier import Applier
from raftlog.machine.releases.call_signatures import MAX_VERSION
from raftlog.machine.releases.command_catalog import Shape, decode_catalog, unknown_part
from raftlog.machine.result import Result
from raftlog.machine.state_machine import MACHINE, MALFORMED_VERSION
from raftlog.machine.typed_machine import method_name_in
from raftlog.node.calls.batches import CommandQueue
from raftlog.node.calls.error_replies import ErrorReplies
from raftlog.node.calls.signature_check import SignatureCheck, without_stamp

_version = attrgetter("machine_version")
_MIGRATION_RETRY: Micros = 50_000


class CommandVersions:
    """Admits only the commands that every member can apply, according to the current membership.

    The membership precedes any command that depends on it in the log. So a node that has such a command also has
    the membership, and both are overwritten together. Invariant: this node never proposes any other command.
    """

    def __init__(
        self, raft: Raft, applier: Applier, errors: ErrorReplies, signatures: SignatureCheck
    ) -> None:
        self.signatures = signatures
        self._raft = raft
        self._applier = applier
        self._errors = errors
        self._membership: Membership | None = None
        self._calls: Mapping[str, list[Shape]] | None = None
        """The commands that every member knows; None if they equal those of this node's class, or are not recorded."""
        self._version = 1
        """The state machine version that the group currently uses."""
        self._has_deferred = False
        """Whether stamped commands were left to the leader, which this node may have become since."""
        self._checked_class: type | None = None
        """The class that was running when the queued commands were last checked."""
        self._checked_replaced = signatures.replaced
        self._read_membership()

    def _read_membership(self) -> bool:
        """Refresh the cached membership, and return whether it has changed."""
        if self._raft.state.membership is self._membership:
            return False
        self._membership = membership = self._raft.state.membership
        self._version = membership.versions.command_version
        catalog_differs = (
            membership.calls and membership.calls != self._applier.class_versions.encoded_catalog
        )
        self._calls = decode_catalog(membership.calls) if catalog_differs else None
        return True

    def rejections(self, commands: Sequence[Command]) -> Mapping[int, Result]:
        """Return error replies for the commands that must not enter the log now, keyed by position."""
        self._read_membership()
        if max(map(_version, commands), default=0) <= MAX_VERSION:
            return self._rejections(commands)
        plain = [*map(without_stamp, commands)]
        error_replies = self._rejections(plain)
        if not self._raft.leads:  # only the leader knows which class will run a command
            self._has_deferred = True
            return {at: reply for at, reply in error_replies.items() if plain[at] is commands[at]}
        # A command of a later version already waits for that version.
        waiting = {
            at: reply for at, reply in error_replies.items() if plain[at].machine_version > self._version
        }
        mismatched = self.signatures.rejections(commands)
        for at in mismatched:
            version = plain[at].machine_version
            if version > self._version and self.signatures.needs_migration(commands[at]):
                waiting.setdefault(at, self._errors.upgrade_pending(version, self._version, "the result"))
        return {**error_replies, **mismatched, **waiting}

    def _rejections(self, commands: Sequence[Command]) -> Mapping[int, Result]:
        error_replies = self._applier.checks.rejections(commands)
        if self._applier.versions.command_version < self._version:
            error_replies |= self._awaiting_migration(commands, error_replies)
        # The code in force is the only one that runs new commands, so it alone says which commands exist.
        knows_all = self._calls is None or self._applier.gate.deployment is not None
        if knows_all and self._version >= self._applier.class_versions.version:
            return error_replies
        for position, command in enumerate(commands):
            if command.machine == MACHINE and (unknown := self._unknown_part(command)):
                error_replies[position] = self._errors.upgrade_pending(
                    command.machine_version, self._version, unknown, self._known_calls(command)
                )
        return error_replies

    def _awaiting_migration(
        self, commands: Sequence[Command], rejected: Collection[int]
    ) -> dict[int, Result]:
        """Return temporary rejections for the commands that the outgoing class does not accept.

        The version rises when its entry is appended, but commands are checked by the class that runs. That is the
        predecessor until the entry is applied, and it would mark the new class's commands as malformed.
        """
        applier = self._applier
        if type(applier.machine) is applier.class_versions.newest:
            return {}
        reason = f"the state machine is being migrated to version {self._version}"
        return {
            position: self._errors.rejected(reason, _MIGRATION_RETRY)
            for position in (*rejected, *applier.checks.find_malformed(commands))
            if commands[position].machine == MACHINE
        }

    def _unknown_part(self, command: Command) -> str | None:
        """Describe the part of a command that some members do not know, or return None if all know the command."""
        if self._calls is not None:
            return unknown_part(self._calls, command.body)
        if self._raft.state.membership.calls:  # every member knows the calls that this node's class knows
            return None
        return "the command" if command.machine_version > self._version else None

    def _known_calls(self, command: Command) -> Mapping[str, list[Shape]] | None:
        """Return the signatures of the command's method that every member knows, or None if not recorded."""
        name, calls = method_name_in(command.body), self._calls
        if calls is None:
            return None
        return {name: calls[name]} if name in calls else {}

    def in_group_version(self, commands: Sequence[Command]) -> Sequence[Command]:
        """Return the commands stamped with the group's command version, which older classes can apply.

        All members know these commands, and they mean the same in that version. A command that fits no method is
        marked as `MALFORMED_VERSION`, because a later class might otherwise run the command when it replays the log.
        """
        if malformed := self._applier.checks.find_malformed(commands):
            marked = list(commands)
            for position in malformed:
                marked[position] = msgspec.structs.replace(
                    commands[position], machine_version=MALFORMED_VERSION
                )
            commands = marked
        version = self._version
        if (
            version >= self._applier.class_versions.version
            and max(map(_version, commands), default=0) <= version
        ):
            return commands
        return [
            msgspec.structs.replace(command, machine_version=version)
            if command.machine == MACHINE and command.machine_version > version
            else command
            for command in map(without_stamp, commands)
        ]

    def recheck(self, queue: CommandQueue, *, is_due: bool = False) -> None:
        """Reject inadmissible queued commands, if `is_due` or the membership, class or replaced fields changed."""
        if self._has_deferred and self._raft.leads:
            self._has_deferred, is_due = False, True
        if (running := type(self._applier.machine)) is not self._checked_class:
            self._checked_class, is_due = running, is_due or self._checked_class is not None
        if (replaced := self.signatures.replaced) != self._checked_replaced:
            self._checked_replaced, is_due = replaced, True
        if (self._read_membership() or is_due) and queue:
            rejection = self._errors.upgrade_pending(self._version + 1, self._version, "the command")
            queue.reject(lambda batch: bool(self.rejections(batch.commands)), rejection)
