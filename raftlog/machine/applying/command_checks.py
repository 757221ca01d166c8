"""`CommandChecks`, which validates new commands."""

import sys
from collections.abc import Callable, Sequence
from functools import lru_cache

from raftlog.core.entry import HANDLER, Command
from raftlog.core.ids import Micros
from raftlog.machine.applying.class_versions import ClassVersions
from raftlog.machine.releases.call_signatures import name_in
from raftlog.machine.releases.command_catalog import known_parameters, unknown_part
from raftlog.machine.result import Kind, Result, refusal, unknown_call_refusal
from raftlog.machine.state_kinds import unwrapped_class
from raftlog.machine.state_machine import MACHINE, SESSIONS, StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods, public_methods
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.util.text import describe_error

_UPGRADE_RETRY_AFTER: Micros = 100_000
"""How long a client should wait before it retries a command that needs an upgraded node."""


class CommandChecks:
    """Validates a group's commands before they enter the log.

    Each body is decoded once: on arrival if it could stop a replica (`rejections`), otherwise when it is proposed
    (`find_malformed`). Only `explain_rejection` produces a detailed reason, also for a command that was applied
    with the result BAD_COMMAND.

    The checks run in the node's own tasks. Whatever the user's code raises there rejects only that command.
    """

    def __init__(self, machine: Callable[[int], StateMachine | None], class_versions: ClassVersions) -> None:
        """Create the checks. `machine` returns the group's current state machine with a given number."""
        self.machine_of = machine
        self._class_versions = class_versions

    def rejections(self, commands: Sequence[Command]) -> dict[int, Result]:
        """Return a rejection for each command that must not enter the log, keyed by its position in `commands`.

        A command is rejected if it could stop some replicas: they may be unable to decode its body, or may not know
        its command version yet. An internal command is rejected unless a handler sends it; a timer's call is no
        command of its own. A command that is merely malformed passes, and gets BAD_COMMAND when it is applied.
        """
        machine, version = self.machine_of(MACHINE), self._class_versions.version
        assert machine is not None, "every group has the user's machine"
        size = machine.checked_from
        suspects = [
            position
            for position, command in enumerate(commands)
            if command.machine != MACHINE or command.machine_version > version or len(command.body) >= size
        ]
        rejections = {
            position: rejection
            for position in suspects
            if (rejection := self.explain_rejection(commands[position])) is not None
        }
        # The running class may be a predecessor, which the newest class replaces before these commands are applied.
        names, other_headers = _internal_names(type(machine), self._class_versions.newest)
        for position, command in enumerate(commands) if names else ():
            if command.body[1:2] in other_headers or command.machine != MACHINE or command.caller == HANDLER:
                continue
            if (name := name_in(command.body)) in names:
                rejections[position] = refusal(
                    Kind.BAD_COMMAND,
                    f"{machine.name}.{name} is internal: only timers and handlers may call it. To let clients call "
                    "it, declare it with @command(internal=False)",
                )
        return rejections

    def find_malformed(self, commands: Sequence[Command]) -> list[int]:
        """Return the positions of the commands that match no method of the state machine's class.

        The commands must have passed `rejections`.
        """
        machine, malformed = self.machine_of(MACHINE), list[int]()
        if not isinstance(machine, Machine):
            return malformed  # it has no types to decode by
        decode = machine._commands.decode
        # `rejections` has already decoded the bodies of at least this size.
        decoded_from = machine.checked_from if type(machine).check is Machine.check else sys.maxsize
        for position, command in enumerate(commands):
            if command.machine == MACHINE and len(command.body) < decoded_from:
                try:
                    decode(command.body)
                except USER_ERRORS:
                    if not _decodes_with_defaults(machine, command.body):
                        malformed.append(position)
        return malformed

    def explain_rejection(self, command: Command, *, is_query: bool = False) -> Result | None:
        """Return a result that explains why a command or query would be rejected, or None if it is valid."""
        number, version, body = command.machine, command.machine_version, command.body
        target = self.machine_of(number)
        if target is None:
            return refusal(
                Kind.BAD_COMMAND, f"this group has no machine {number}: 0 is the session table, 1 the machine"
            )
        is_user_machine, class_versions = number == MACHINE, self._class_versions
        try:
            problem = target.check(body, query=is_query)
        except USER_ERRORS as error:
            problem = f"{target.name}: checking the arguments raised {describe_error(error)}"
        known_version = class_versions.version if is_user_machine else target.version
        is_newer = version > known_version
        if is_newer and problem is None and is_user_machine and class_versions.catalog and not is_query:
            # Decoding ignores unknown fields, so `check` does not notice that a newer client sent some.
            problem = unknown_part(class_versions.catalog, body)
        # The leader lowers the version only for the user's state machine. The session table would stop every replica.
        keeps_version = number == SESSIONS or not class_versions.encoded_catalog
        if is_newer and (problem is not None or keeps_version):
            reason = f"the client speaks version {version} of {target.name}, this node runs version {known_version}"
            return unknown_call_refusal(
                Kind.BAD_COMMAND,
                f"{reason}: upgrade the node",
                known_parameters(target, body),
                retry_after=_UPGRADE_RETRY_AFTER,
            )
        return (
            None
            if problem is None
            else unknown_call_refusal(Kind.BAD_COMMAND, problem, known_parameters(target, body))
        )


@lru_cache(maxsize=256)
def _internal_names(*machines: type[StateMachine]) -> tuple[frozenset[str], frozenset[bytes]]:
    """Return the names and aliases of the classes' internal commands, and the headers of names of other lengths.

    A header is a call's second byte, and spares most calls a second decoding. After the header of a long array, the
    same byte would announce over 40,000 arguments, which match no method.
    """
    names = set[str]()
    for machine in map(unwrapped_class, machines):
        if issubclass(machine, Machine):
            public = public_methods(machine)
            internal = (method for name, method in machine_methods(machine).items() if name not in public)
            names.update(name for method in internal for name in (method.name, *method.aliases))
    lengths = set(range(32)) - {len(name.encode()) for name in names}
    return frozenset(names), frozenset(bytes([0xA0 + length]) for length in lengths)


def _decodes_with_defaults(machine: Machine, body: bytes) -> bool:
    try:
        return machine._commands.decode_with_defaults(body) is not None
    except USER_ERRORS:
        return False
