"""The TCP port for a state machine's front end, served in the node's event loop.

`FrontEnd` is the interface that a state machine's `tcp_front_end` implements. `FrontEndPort` accepts connections
and selects the state machine. `ServedFrontEnd` owns that front end's tasks until the state machine is removed.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pkgutil import resolve_name
from typing import Protocol

from raftlog.core.ids import META_GROUP, GroupId
from raftlog.machine.call_errors import CallError
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine
from raftlog.machine.typed_machine import has_front_end as has_front_end
from raftlog.node import Node
from raftlog.server.access import AccessRole, Permit, Scope, identify_caller, names_in
from raftlog.server.address import Address, why_not_bound
from raftlog.server.context import ServerContext
from raftlog.server.errors import CannotServe
from raftlog.server.front_end.own_node import CURRENT_PERMIT, OwnNode
from raftlog.server.runtime.internal_errors import HANDLER_ERRORS, is_disconnect, raise_own_cancellation
from raftlog.server.services.routing import RunningMachine, is_placed, running_machines
from raftlog.transport.tls_grpc import HANDSHAKE_SECONDS
from raftlog.util.text import describe_error

_CHECK_SECONDS = 0.1
_MAX_CHECKS = 50
"""Max polls, counted from the node's start, for which an early client waits until all state machines run."""
_POLL_SECONDS = 0.5
"""The interval for polling the list of state machines. A new connection also triggers a poll."""
_REPEAT_SECONDS = 60.0
_NO_MACHINE = "no state machine on this node has a front end: `raftlog machine add topics` adds one"


class FrontEnd(Protocol):
    """Implements a wire protocol by calling a state machine. The constructor receives an `OwnNode`.

    Invariant: any state that a front end keeps outside the log may be lost on restart.

    A class with `logs_clients_in = True` also receives connections from clients without a role. Such a front end
    passes their tokens to `OwnNode.log_in`, and serves nothing else while `OwnNode.client_refusal` returns a
    reason.
    """

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection until it ends. Raise ConnectionRefusedError to close it and log a reason."""
        ...

    async def run(self) -> None:
        """Do the front end's background work for as long as the node runs. After an exception, it is started again."""
        ...


class FrontEndPort:
    """Accepts connections, and hands them to the front end of the earliest state machine that has one.

    Removing that state machine closes its connections. A state machine that is addressed by name only is never
    selected. A port from `ServeOptions.machine_front_ends` serves only the state machine of its name, which the
    general port then skips.
    """

    def __init__(
        self, listen: Address, context: ServerContext, node: Callable[[], Node | None], machine: str = ""
    ) -> None:
        """Create the port. `node` returns the running node; `machine` reserves the port for one state machine."""
        self._listen = listen
        self._machine = machine
        self._context = context
        self._node = node
        self._connections: set[asyncio.Task[None]] = set()
        context.connections.add_port(lambda: len(self._connections))
        self._closing = self._ready = False
        self._server: asyncio.Server
        self._advertised: Address
        self._served: ServedFrontEnd | None = None
        self._group: GroupId | None = None
        """The group of the state machine that was selected last, even if its front end failed to load."""
        self._poll_task: asyncio.Task[None] | None = None
        self._logged: dict[str, float] = {}
        """When each recent reason for rejecting a connection was logged."""

    async def open(self) -> None:
        """Bind the port and start accepting connections.

        Raises:
            CannotServe: the address cannot be bound.
        """
        tls = self._context.tls
        try:
            self._server = await asyncio.start_server(
                self._serve_connection,
                self._listen.host,
                self._listen.port,
                ssl=None if tls is None else tls.http_context,
                ssl_handshake_timeout=None if tls is None else HANDSHAKE_SECONDS,
            )
        except OSError, UnicodeError:  # UnicodeError: a malformed host name
            reason = why_not_bound(self._listen)
            raise CannotServe(
                f"the front end cannot listen at {self._listen}: {reason}; choose another port"
            ) from None
        address = Address(self._listen.host, self._server.sockets[0].getsockname()[1])
        options = self._context.options
        advertised = (
            options.advertise_machine_front_ends.get(self._machine)
            if self._machine
            else options.advertise_front_end
        )
        self._advertised = advertised or address
        if has_front_end(options.machine) and not options.machine_front_ends:  # group 0 is never removed
            self._group = META_GROUP
            self._served = ServedFrontEnd(
                options.machine, OwnNode(self._context, self._node, self._advertised)
            )
        elif not any(map(has_front_end, (options.machine, *options.further_machines.values()))):
            self._context.log("the front end waits for a state machine that has a front end, such as topics")
        self._count_connections(0)
        self._context.log("listens for clients of the state machine's front end", address=str(address))

    def start(self) -> None:
        """Start the background work. The server's task group must have been entered."""
        if self._served is not None:
            self._served.start(self._context)
        else:
            self._poll_task = self._context.tasks.create_task(
                self._context.internal_errors.keep_running("front_end", self._poll_machines),
                name="front end's machine",
            )

    async def close(self) -> None:
        """Stop listening and close all connections. Idempotent."""
        self._closing = True
        self._server.close()
        tasks = {*self._connections, *([self._poll_task] if self._poll_task is not None else ())}
        for task in tasks:
            task.cancel()
        if tasks := tasks.union(() if self._served is None else self._served.cancel()):
            await asyncio.wait(tasks)

    async def _poll_machines(self) -> None:
        while True:
            self._choose_machine()
            if self._connections:
                await self._update_view()
            await asyncio.sleep(_POLL_SECONDS)

    async def _update_view(self) -> None:
        """Fetch the leader and the members of a placed state machine that has no usable replica here."""
        if self._served is not None and not self._served.node.is_local:
            with suppress(CallError):
                await self._served.node.catch_up(0)

    def _choose_machine(self) -> None:
        """Stop the front end of a removed state machine, and start that of the next eligible one."""
        node = self._node()
        if node is None or self._poll_task is None or self._closing:
            return
        if self._group is not None and (node.serves(self._group) or is_placed(node, self._group)):
            return
        if self._served is not None:
            self._served.cancel()
            if not self._machine:
                self._context.front_end_warnings.clear()
                self._context.front_end_gauges.clear()
            self._context.log("the state machine of the front end was removed: its connections end")
        self._group = self._served = None
        machine = next(filter(self._may_serve, running_machines(node)), None)
        if machine is None:
            return
        self._group = machine.group
        try:
            own_node = OwnNode(
                self._context, self._node, self._advertised, machine.group, has_own_port=bool(self._machine)
            )
            self._served = ServedFrontEnd(machine.kind, own_node)
        except Exception as error:  # noqa: BLE001 - user code must not crash every node
            self._context.log("cannot start a front end", machine=machine.name, error=describe_error(error))
            return
        self._served.start(self._context)
        self._context.log("the front end serves a state machine", machine=machine.name)

    def _may_serve(self, machine: RunningMachine) -> bool:
        if machine.shards or not has_front_end(machine.kind):
            return False
        if self._machine:
            return machine.name == self._machine
        return not machine.by_name_only and machine.name not in self._context.options.machine_front_ends

    def _count_connections(self, change: int) -> None:
        self._context.front_end_connections = (self._context.front_end_connections or 0) + change

    async def _serve_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None, "connections are served by tasks"
        self._connections.add(task)
        self._count_connections(1)
        access, served = self._context.access, None
        permit = Permit(access, identify_caller(names_in(writer.get_extra_info("peercert") or {}), ""))
        try:
            if self._context.connections.why_full(more=0) is not None:
                return  # we cannot explain this in a foreign protocol, but it is logged
            # With an access list, a client that has no role by its certificate may still show a token.
            if (refusal := None if access.restricted else permit.why_denied_within(AccessRole.READ)) is None:
                await self._wait_until_ready()
                self._choose_machine()
                await self._update_view()
                refusal = None if (served := self._served) is None else served.why_denied(permit)
            if served is None or refusal is not None:
                missing = f"this node runs no state machine {self._machine!r} with a front end"
                self._log_refusal(refusal or (missing if self._machine else _NO_MACHINE))
            else:
                await served.serve(reader, writer, permit if access.restricted else None)
        except ConnectionRefusedError as error:
            self._log_refusal(str(error))
        except ConnectionError, TimeoutError:
            pass
        except CallError as error:  # usually there is no leader, and the client tries another node
            self._log_refusal(str(error))
        except HANDLER_ERRORS as error:
            has_ended = self._closing or (served is not None and served.has_ended)
            if has_ended and isinstance(error, asyncio.CancelledError):
                return
            raise_own_cancellation(error)
            if not is_disconnect(error, writer.transport):
                self._context.internal_errors.report("front_end", error)
        finally:
            self._connections.discard(task)
            self._count_connections(-1)
            writer.close()

    def _log_refusal(self, reason: str) -> None:
        """Log each reason for a rejection at most once a minute; clients reconnect 20 times a second."""
        now = asyncio.get_running_loop().time()
        self._logged = {
            logged_reason: logged_at
            for logged_reason, logged_at in self._logged.items()
            if now - logged_at < _REPEAT_SECONDS
        }
        if reason not in self._logged:
            self._logged[reason] = now
            self._context.log("rejected a connection to the front end", reason=reason)

    async def _wait_until_ready(self) -> None:
        """Wait until the node runs, and then up to five seconds until all its state machines do."""
        checks = 0
        while (node := self._node()) is None or not (self._ready or _runs_all(node) or checks >= _MAX_CHECKS):
            checks += node is not None
            await asyncio.sleep(_CHECK_SECONDS)
        self._ready = True


class ServedFrontEnd:
    """A running front end with its background task and its connections' tasks."""

    def __init__(self, machine: type[StateMachine], node: OwnNode) -> None:
        """Import and construct the state machine's front end. Errors from its code propagate."""
        assert issubclass(machine, Machine), "only a `Machine` subclass can have a front end"
        front_end_class: Callable[[OwnNode], FrontEnd] = resolve_name(machine.tcp_front_end)
        self.node = node
        self._has_parts = bool(machine.part_roles)
        self._front = front_end_class(node)
        self._tasks: set[asyncio.Task[None]] = set()
        self.has_ended = False

    def start(self, context: ServerContext) -> None:
        """Start the front end's background task."""
        work = context.internal_errors.keep_running("front_end", self._front.run)
        self._tasks.add(context.tasks.create_task(work, name="front end"))

    def why_denied(self, permit: Permit) -> str | None:
        """Return why a client may not connect, or None if it may.

        Only the front end of a state machine with `part_roles` is known to handle denied calls, so any other front
        end requires the role `write` up front.
        """
        if getattr(self._front, "logs_clients_in", False):
            return None
        if self._has_parts:
            return permit.why_denied_within(AccessRole.READ, self.node.machine_name)
        return permit.why_denied(AccessRole.WRITE, Scope(self.node.machine_name))

    async def serve(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, permit: Permit | None
    ) -> None:
        """Serve one connection, authorizing each of its calls with `permit` if there is one."""
        task = asyncio.current_task()
        assert task is not None, "connections are served by tasks"
        CURRENT_PERMIT.set(permit)
        self._tasks.add(task)
        try:
            await self._front.serve(reader, writer)
        finally:
            self._tasks.discard(task)

    def cancel(self) -> list[asyncio.Task[None]]:
        """Cancel all tasks, and return them."""
        self.has_ended = True
        for task in self._tasks:
            task.cancel()
        return list(self._tasks)


def _runs_all(node: Node) -> bool:
    return node.knows_all_machines and not node.machines.awaited
