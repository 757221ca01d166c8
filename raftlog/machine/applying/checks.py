"""Checks commands before they enter the log, and explains why one is refused.

A node asks it, by way of `Applier`, when calls arrive and when they are proposed.
"""

import sys
from collections.abc import Callable, Sequence

from raftlog.core.entry import Command
from raftlog.core.ids import Micros
from raftlog.core.versions import FILLS_DEFAULTS, LEVEL
from raftlog.machine.applying.generations import Generations
from raftlog.machine.contract import MACHINE, StateMachine
from raftlog.machine.known_calls import known_parameters, unknown_part
from raftlog.machine.result import Kind, Result, refusal, unfamiliar
from raftlog.machine.typed import Machine

_UPGRADING: Micros = 100_000
"""After which a client may ask again what waits for a node's upgrade."""


class CommandChecks:
    """Checks of a group's commands.

    A body is decoded once before it enters the log: when it comes, if it could stop a replica (`refusals`), else when
    it is proposed (`misfits`). `why_refused` alone says what is wrong, also once applying has answered BAD_COMMAND.
    """

    def __init__(self, machine: Callable[[int], StateMachine | None], generations: Generations) -> None:
        """`machine` gives the present machine of a number; `generations` are the classes of the user's."""
        self._machine = machine
        self._generations = generations

    def refusals(self, commands: Sequence[Command]) -> dict[int, Result]:
        """The refusals of those commands that must not enter the log, by position.

        They could stop some replicas: bodies that these may not be able to decode, and command versions that they may
        not know yet. A command that merely does not fit is let through; applying it answers BAD_COMMAND.
        """
        machine, version = self._machine(MACHINE), self._generations.version
        assert machine is not None, "every group has the user's machine"
        size = machine.checked_from
        suspects = [
            at
            for at, command in enumerate(commands)
            if command.machine != MACHINE or command.machine_version > version or len(command.body) >= size
        ]
        return {at: refused for at in suspects if (refused := self.why_refused(commands[at])) is not None}

    def misfits(self, commands: Sequence[Command], level: int = LEVEL) -> list[int]:
        """Which of these commands, that `refusals` let through, fit no method of the machine's class, by position.

        `level` is the feature level at which the commands will be applied.
        """
        machine, found = self._machine(MACHINE), list[int]()
        if not isinstance(machine, Machine):
            return found  # it has no types to decode by
        table, decode = machine._commands, machine._commands.decode
        decoded_from = machine.checked_from if type(machine).check is Machine.check else sys.maxsize
        if level < FILLS_DEFAULTS and table.has_forbidden_defaults:
            decoded_from = sys.maxsize  # `check` accepts calls that this level rejects
        for at, command in enumerate(commands):
            if command.machine == MACHINE and len(command.body) < decoded_from:
                try:
                    decode(command.body)
                except (ValueError, RecursionError):
                    if level < FILLS_DEFAULTS or table.decode_with_defaults(command.body) is None:
                        found.append(at)
        return found

    def why_refused(self, command: Command, *, is_query: bool = False) -> Result | None:
        """Why a command or query would be refused by running it, with the reason in words, or None."""
        number, version, body = command.machine, command.machine_version, command.body
        asked = self._machine(number)
        if asked is None:
            return refusal(
                Kind.BAD_COMMAND, f"this group has no machine {number}: 0 is the session table, 1 the machine"
            )
        own, generations = number == MACHINE, self._generations
        why = asked.check(body, query=is_query)
        known = generations.version if own else asked.version
        newer = version > known
        if newer and why is None and own and generations.known and not is_query:
            why = unknown_part(generations.known, body)  # such as a field, which decoding passes over
        if newer and (why is not None or not generations.calls):
            reason = f"the client speaks version {version} of {asked.name}, this node runs version {known}"
            return unfamiliar(
                Kind.BAD_COMMAND,
                f"{reason}: upgrade the node",
                known_parameters(asked, body),
                retry_after=_UPGRADING,
            )
        return None if why is None else unfamiliar(Kind.BAD_COMMAND, why, known_parameters(asked, body))
