"""`Service`, the transport-independent entry point for clients' call streams and unary calls."""

from collections.abc import Callable

from raftlog.machine.typed_machine import Machine
from raftlog.node import Node
from raftlog.server.access import Permit
from raftlog.server.services.client_stream import ClientStream
from raftlog.server.services.dispatcher import Dispatcher
from raftlog.server.services.gateway import Gateway
from raftlog.server.services.limits import ServiceLimits
from raftlog.server.services.unary import answer_call
from raftlog.transport.client.link import Link


class Service:
    """Serves commands and queries to any number of clients. All state lives in the node and in the streams."""

    def __init__(
        self,
        node: Node,
        *,
        limits: ServiceLimits | None = None,
        machine: type[Machine] | None = None,
        gateway: Gateway | None = None,
        on_error: Callable[[Exception], None] | None = None,
        accepts_probes: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create the service. `machine` is the class of group 0, if unary calls can name its methods.

        Without a `gateway`, unary calls of placed state machines are rejected. `Dispatcher` explains the rest.
        """
        self.dispatcher = Dispatcher(node, limits, gateway, on_error, accepts_probes)
        self._machine = machine

    async def serve_link(self, link: Link, permit: Permit | None = None, client: str = "") -> None:
        """Serve one client's stream until it ends, then close the link.

        `permit` authorizes each call; without a permit, all calls are allowed. `client` describes the sender.

        If the client disconnects, its submitted commands are still committed and applied, and their results are
        dropped. To stop serving, cancel this coroutine and close the link.

        Raises:
            BadFrame: the client violates the protocol. End the link with INVALID_ARGUMENT and the error's message.
            LinkBroken: the client has stalled, and the node needs the memory of its watches' results.
        """
        await ClientStream(self.dispatcher, link, permit, client).run()

    async def call(self, request: bytes, permit: Permit | None = None, client: str = "") -> bytes:
        """Execute an encoded pb.CallRequest, and return the encoded pb.CallReply.

        `permit`, if given, authorizes the call. A command may still be applied if the caller disconnects.

        Raises:
            CallRefused: the request is invalid or not allowed, and had no effect.
        """
        return await answer_call(self.dispatcher, self._machine, request, permit, client)
