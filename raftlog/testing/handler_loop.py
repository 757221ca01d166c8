"""`SimHandlerLoop`, which runs users' handlers in virtual time, and keeps them from reaching the real world."""

import asyncio
import sys
from contextvars import Context, ContextVar, copy_context
from functools import cache

from raftlog.server.handlers.loop import HandlerLoop
from raftlog.testing.determinism_guard import Unsealed

_IN_HANDLER = ContextVar("in a simulated handler", default=False)
_OUTSIDE_EVENTS = frozenset(
    {
        "socket.connect",
        "socket.getaddrinfo",
        "socket.gethostbyname",
        "socket.sendto",
        "subprocess.Popen",
        "os.system",
    }
)


class SimHandlerLoop(HandlerLoop):
    """Runs handlers on the simulation's own loop. A handler that opens a connection or starts a process fails."""

    def _open(self) -> asyncio.AbstractEventLoop:
        _install_guard()
        return self._node_loop

    def _context(self) -> Context:
        context = copy_context()  # it names the simulated host
        context.run(_IN_HANDLER.set, True)
        return context

    def close(self) -> None:
        """Do nothing: there is no thread."""


@cache
def _install_guard() -> None:
    def guard(event: str, arguments: tuple[object, ...]) -> None:
        if event in _OUTSIDE_EVENTS and _IN_HANDLER.get():
            raise Unsealed(
                f"a handler uses {event} inside a simulation: replace the outside call in the test"
            )

    sys.addaudithook(guard)
