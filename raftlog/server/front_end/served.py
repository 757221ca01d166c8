"""`ServedFrontEnd`: the front end of one machine with its connections, from the machine's start to its removal."""

import asyncio
from collections.abc import Callable
from pkgutil import resolve_name
from typing import Protocol

from raftlog.machine.contract import StateMachine
from raftlog.machine.typed import Machine
from raftlog.server.access import AccessRole, Permit, Scope
from raftlog.server.front_end.own_node import CALLER, OwnNode


class FrontEnd(Protocol):
    """Speaks a protocol by calls of the machine; made with the `OwnNode` that it calls.

    Invariant: it keeps nothing that the log has not, save what a restart may lose.

    A class with `logs_clients_in = True` also gets the connections of clients without a role. It calls
    `OwnNode.log_in` with their tokens, and answers nothing else while there is an `OwnNode.client_refusal`.
    """

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer one connection until its end; ConnectionRefusedError ends it with a reason for the node's log."""
        ...

    async def run(self) -> None:
        """Do what is due without a request, for as long as the node runs."""
        ...


def has_front_end(machine: type[StateMachine]) -> bool:
    """Whether the class names one."""
    return issubclass(machine, Machine) and bool(machine.tcp_front_end)


class ServedFrontEnd:
    """A front end, and the tasks that use it."""

    def __init__(self, machine: type[StateMachine], node: OwnNode) -> None:
        """Raises whatever loading and making the machine's front end does."""
        assert issubclass(machine, Machine), "it has a front end"
        make: Callable[[OwnNode], FrontEnd] = resolve_name(machine.tcp_front_end)
        self.node = node
        self._has_parts = bool(machine.part_roles)
        self._front = make(node)
        self._tasks: set[asyncio.Task[None]] = set()
        self.has_ended = False

    def start(self, tasks: asyncio.TaskGroup) -> None:
        """Begin with what is due without a request."""
        self._tasks.add(tasks.create_task(self._front.run(), name="front end"))

    def refusal(self, permit: Permit) -> str | None:
        """Why a client may not connect. Only a front end whose machine has parts is known to answer refused calls."""
        if getattr(self._front, "logs_clients_in", False):
            return None
        if self._has_parts:
            return permit.refusal_within(AccessRole.READ, self.node.machine_name)
        return permit.refusal(AccessRole.WRITE, Scope(self.node.machine_name))

    async def serve(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, permit: Permit | None
    ) -> None:
        """Answer a connection; each of its calls needs the consent of `permit`, if there is one."""
        task = asyncio.current_task()
        assert task is not None, "connections are served by tasks"
        CALLER.set(permit)
        self._tasks.add(task)
        try:
            await self._front.serve(reader, writer)
        finally:
            self._tasks.discard(task)

    def end(self) -> list[asyncio.Task[None]]:
        """Cancel all tasks, and return them."""
        self.has_ended = True
        for task in self._tasks:
            task.cancel()
        return list(self._tasks)
