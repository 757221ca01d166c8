"""`SignatureCheck`: rejects a call if the running class would lose arguments that the caller's class has sent."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, Final, TypeVar

import msgspec
from msgspec import Raw

from raftlog.core.deployment import Deployment
from raftlog.core.entry import Command
from raftlog.core.ids import Micros
from raftlog.core.raft import Raft
from raftlog.core.versions import COMPARES_LAYOUTS
from raftlog.machine.applying.applier import Applier
from raftlog.machine.call_errors import is_invalid_argument
from raftlog.machine.method import ADAPTED
from raftlog.machine.releases.call_history import removed_paths, replaced_paths
from raftlog.machine.releases.call_signatures import (
    MAX_VERSION,
    STAMP_SHIFT,
    UNDECLARED,
    Signatures,
    declared,
    name_in,
    not_in_force,
    signatures_of,
    why_outputs_differ,
)
from raftlog.machine.result import Refusal, Result
from raftlog.machine.state_kinds import unwrapped_class
from raftlog.machine.state_machine import MACHINE
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.machine.values.codec import array_head
from raftlog.node.reporting.conditions import NOTICE_SPAN, Condition, Notice
from raftlog.transport.client.frames import Query
from raftlog.transport.peer.port import Forward

_SEARCHED_BYTES: Final = 8 << 10
"""The bytes of calls without a declaration that are searched in a second, which takes a few milliseconds."""
_MAX_SEARCHED_CALL: Final = 64 << 10
_split_array = msgspec.msgpack.Decoder(list[Raw]).decode
C = TypeVar("C", Command, Query)


class SignatureCheck:
    """Compares the signatures that one group's callers declare with those of the class that will run their calls.

    `raftlog.machine.releases.call_signatures` describes the protocol. A call without a declaration comes from a client
    in another language. Its unknown fields may hold mere defaults, so they are ignored, with a notice. But a field
    that a deployment may have renamed fails the call.
    """

    def __init__(
        self, raft: Raft, applier: Applier, is_in_force: Callable[[], bool], is_restoring: Callable[[], bool]
    ) -> None:
        """`is_in_force` returns whether the node's class is the one that will run new commands.

        While `is_restoring`, the applier's deployment may be outdated, so it is unknown which fields were replaced.
        """
        self._raft = raft
        self._applier = applier
        self._is_in_force = is_in_force
        self._is_restoring = is_restoring
        self._is_typed = issubclass(unwrapped_class(applier.class_versions.newest), Machine)
        self._deployment: Deployment | None = None
        self._removed = self._replaced = frozenset[str]()
        self._has_replaced_name: Callable[[bytes], object] | None = None
        """Finds the calls that may have a replaced field. None if no deployment has replaced a field of an argument."""
        self._long_calls: dict[type, dict[bytes, int]] = {}
        self._ignored: tuple[Micros, str] | None = None
        """The log time and the path of the last field that a call without a declaration has lost."""
        self._searched: tuple[int, int] = 0, 0
        """A second of log time, and the bytes of calls that were searched for such fields in it."""

    def conditions(self) -> Iterator[Condition]:
        if self._ignored is not None and self._raft.state.log_time < self._ignored[0] + NOTICE_SPAN:
            yield Condition(
                Notice.FIELD_IGNORED,
                f"in the last hour it has ignored the field {self._ignored[1]!r:.200} of a command, which the class "
                "in force lacks. Deploy the caller's class, and upgrade raftlog in that caller, so that such calls "
                "are rejected until then",
            )

    # -- on arrival

    def stamp(self, commands: Sequence[Command], declarations: bytes) -> Sequence[Command]:
        """Stamp the commands whose declared signature this node cannot confirm."""
        self._read_history()
        if not declarations:
            if self._is_typed and self.own_logic:
                self._note_ignored_fields(commands)
            commands = self._shortened(commands) if self._removed else commands
        if not self._is_typed:
            return commands
        # A migration may come between a command's arrival and its entry, so a predecessor confirms nothing.
        is_settled = (
            self._is_in_force()
            and not self._is_restoring()
            and self._applier.machine.version >= self._applier.class_versions.version
        )
        foreign = dict[str, int]()
        if declarations:
            signatures = signatures_of(self._class, self._replaced)
            foreign |= signatures.foreign(declarations) if is_settled else declared(declarations)
        # An earlier leader does not know this stamp. Until a switch is applied, any field may turn out to be replaced.
        if not is_settled or self._has_replaced_name:
            if self._raft.state.membership.versions.level >= COMPARES_LAYOUTS:
                foreign |= self._undeclared(
                    commands, declarations, self._has_replaced_name if is_settled else bool
                )
        if not foreign:
            return commands
        return [
            msgspec.structs.replace(
                command, machine_version=signature << STAMP_SHIFT | command.machine_version
            )
            if command.machine == MACHINE
            and 0 <= command.machine_version <= MAX_VERSION
            and (signature := foreign.get(name_in(command.body)))
            else command
            for command in commands
        ]

    @staticmethod
    def _undeclared(
        calls: Sequence[C], declarations: bytes, is_suspect: Callable[[bytes], object] | None
    ) -> dict[str, int]:
        """Return the stamps for the methods of the suspect calls that a frame does not declare."""
        names = {name_in(call.body) for call in calls if is_suspect(call.body)} if is_suspect else set()
        return dict.fromkeys(
            names.difference(declared(declarations)) if names and declarations else names, UNDECLARED
        )

    def _note_ignored_fields(self, commands: Sequence[Command]) -> None:
        now = self._raft.state.log_time
        second, spent = self._searched if self._searched[0] == now // 1_000_000 else (now // 1_000_000, 0)
        for command in commands if self._is_in_force() else ():
            if spent >= _SEARCHED_BYTES:
                break
            # A standby forwards declarations as stamps. A declared call is rejected if it would lose a field.
            is_undeclared = command.machine_version >> STAMP_SHIFT in (0, UNDECLARED)
            if command.machine == MACHINE and is_undeclared and len(command.body) <= _MAX_SEARCHED_CALL:
                spent += len(command.body)
                for path in signatures_of(self._class).ignored_fields(command.body):
                    if path not in self._removed and path not in self._replaced:
                        self._ignored = now, path
        self._searched = second, spent

    @property
    def own_declaration(self) -> bytes:
        """The signatures of the node's class, against which the commands without a stamp were checked."""
        return self._own_declarations[self._raft.state.membership.versions.level >= COMPARES_LAYOUTS]

    @cached_property
    def _own_declarations(self) -> tuple[bytes, bytes]:
        """The signatures for a leader of the previous release, and the full signatures."""
        if not issubclass(newest := unwrapped_class(self._applier.class_versions.newest), Machine):
            return b"", b""
        return signatures_of(newest).declaration(is_full=False), signatures_of(newest).declaration()

    @cached_property
    def own_logic(self) -> int:
        """The `Code.logic` of the node's class."""
        return self._applier.gate.code.logic

    def stamp_forwarded(self, commands: Sequence[Command], forward: Forward) -> Sequence[Command]:
        """Stamp the commands that another node has checked against its own class, if a switch has replaced that.

        Nodes with the same logic may differ for good, as in a default from a settings module.
        """
        # A missing deployment would not show that the log names no code: a new leader may still await its state.
        if not forward.signatures or not self._applier.gate.checks_code:
            return self.stamp(commands, b"")
        return commands if forward.logic == self.own_logic else self.stamp(commands, forward.signatures)

    def checked_queries(
        self, queries: Sequence[Query], declarations: bytes
    ) -> tuple[Sequence[Query], dict[int, Result]]:
        """Return the queries to run, and the rejections of some by position."""
        self._read_history()
        if not declarations:
            queries = self._shortened(queries) if self._removed else queries
        if not issubclass(running := unwrapped_class(type(self._applier.machine)), Machine):
            return queries, {}
        signatures = signatures_of(running, self._replaced)
        foreign = signatures.foreign(declarations) if declarations else {}
        if self._has_replaced_name:
            foreign = {**foreign, **self._undeclared(queries, declarations, self._has_replaced_name)}
        if not foreign:
            return queries, {}
        rejections = {
            position: self._rejection(signatures, query.body, signature, is_query=True)
            for position, query in enumerate(queries)
            if query.machine == MACHINE and (signature := foreign.get(name_in(query.body)))
        }
        return queries, {position: result for position, result in rejections.items() if result is not None}

    # -- before the log

    def rejections(self, commands: Sequence[Command]) -> Mapping[int, Result]:
        """Return the rejections of stamped commands, by position."""
        if not self._is_typed:
            return {}
        self._read_history()
        signatures = signatures_of(self._class, self._replaced)
        rejections = {
            position: self._rejection(signatures, command.body, command.machine_version >> STAMP_SHIFT)
            for position, command in enumerate(commands)
            if command.machine == MACHINE and command.machine_version > MAX_VERSION
        }
        return {position: result for position, result in rejections.items() if result is not None}

    def needs_migration(self, command: Command) -> bool:
        """Return whether a stamped command is of the newest class, which would misread a predecessor's result."""
        newest = unwrapped_class(self._applier.class_versions.newest)
        if not issubclass(newest, Machine) or not issubclass(self._class, Machine):
            return False
        old, new = self._class.method_in(command.body), newest.method_in(command.body)
        if old is None or new is None or command.machine_version >> STAMP_SHIFT != new.call.full_signature:
            return False
        return bool(why_outputs_differ(old.call.outputs, new.call, old.name))

    def _rejection(
        self, signatures: Signatures, body: bytes, signature: int, *, is_query: bool = False
    ) -> Result | None:
        rejection = signatures.rejection(body, signature, self._removed)
        is_adapted = signature != UNDECLARED and signature & ADAPTED
        if rejection is not None or not is_adapted or (self._is_migrating and not is_query):
            return rejection
        # A value that only the caller's class has, such as a new enum member, must not use up an idempotency key.
        call = Command(0, 0, 0, MACHINE, 1, body)
        if (malformed := self._applier.checks.explain_rejection(call, is_query=is_query)) is None:
            return None
        reason = msgspec.msgpack.decode(malformed.body, type=Refusal).reason
        return None if is_invalid_argument(reason) else not_in_force(reason)

    @property
    def _is_migrating(self) -> bool:
        return self._applier.versions.command_version < self._raft.state.membership.versions.command_version

    @property
    def _class(self) -> Any:
        """The class that will run new commands, which may be a predecessor."""
        applier = self._applier
        if not self._is_migrating:
            return unwrapped_class(type(applier.machine))
        return unwrapped_class(
            applier.class_versions.class_at(self._raft.state.membership.versions.command_version)
        )

    # -- removed parameters

    @property
    def removed(self) -> frozenset[str]:
        """The paths that deployments have removed; empty unless the node's newest class runs new commands."""
        self._read_history()
        is_newest = self._class is unwrapped_class(self._applier.class_versions.newest)
        return self._removed if is_newest and self._is_in_force() else frozenset()

    @property
    def replaced(self) -> frozenset[str]:
        """The paths that deployments have removed while they added others, and so may have renamed."""
        self._read_history()
        return self._replaced

    def _read_history(self) -> None:
        if (deployment := self._applier.gate.deployment) is not self._deployment:
            self._deployment, self._removed = deployment, removed_paths(deployment)
            self._replaced = replaced_paths(deployment)
            self._has_replaced_name = _search_for(self._replaced)
            self._long_calls.clear()

    def _long_calls_of(self, machine: type[Machine]) -> Mapping[bytes, int]:
        """Return the start of each call with removed last parameters, and the number of parameters that remain."""
        if (starts := self._long_calls.get(machine)) is None:
            starts = self._long_calls[machine] = {}
            for call in (method.call for method in machine_methods(machine).values()):
                for name in call.ids:
                    length = len(call.names) + 1
                    while f"{name}/{length}" in self._removed:
                        length += 1
                        starts[array_head(length) + msgspec.msgpack.encode(name)] = len(call.names)
        return starts

    def _shortened(self, calls: Sequence[C]) -> Sequence[C]:
        """Drop the last parameters that a deployment has removed, for callers that cannot do that themselves."""
        if not self._is_in_force() or not (counts := self._long_calls_of(self._class)):
            return calls
        starts = tuple(counts)
        return [
            msgspec.structs.replace(call, body=_shortened_body(call.body, counts))
            if call.body.startswith(starts) and call.machine == MACHINE
            else call
            for call in calls
        ]


def _search_for(replaced: frozenset[str]) -> Callable[[bytes], object] | None:
    """Return a quick search for the calls that may have a replaced field: by its name, or else by its method's name."""
    names = {
        match["field"] or match["method"]
        for path in replaced
        if (match := re.fullmatch(r"(?P<method>[^/]+)/\d+(.*\.(?P<field>[^./=]+)|[^=]*/\d+)", path))
    }
    encoded = (re.escape(msgspec.msgpack.encode(name)) for name in sorted(names))
    return re.compile(b"|".join(encoded)).search if names else None


def _shortened_body(body: bytes, counts: Mapping[bytes, int]) -> bytes:
    count = next(count for start, count in counts.items() if body.startswith(start))
    try:
        return msgspec.msgpack.encode(_split_array(body)[: count + 1])
    except ValueError, RecursionError:
        return body


def without_stamp(command: Command) -> Command:
    """Return a command with the version that its caller has sent."""
    if command.machine_version <= MAX_VERSION or command.machine != MACHINE:
        return command
    return msgspec.structs.replace(command, machine_version=command.machine_version & MAX_VERSION)
