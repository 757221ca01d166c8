"""Calls the operators' service of a node in tests, without a server or a network."""

from types import SimpleNamespace

from google.protobuf.message import Message

from raftlog.admin.methods import METHODS
from raftlog.server.admin_service import OperatorService, answer_operator


class RunningServer:
    """The part of a server that `OperatorService` uses, with a running node."""

    def __init__(self, node, machine="Counter"):
        self.node = node
        self.extensions = getattr(node, "extensions", ())
        self._machine = machine

    def status(self):
        return SimpleNamespace(machine=self._machine)


def operator_service(node):
    """The operators' service of a running node."""
    source = getattr(node, "snapshot_source", None)
    return OperatorService(RunningServer(node), getattr(source, "read_piece", None))


async def call_operator_service(
    service: OperatorService, call: str, request: Message | bytes, reply: type[Message]
):
    """Make one call of pb.Admin, and return the reply."""
    assert call in METHODS
    sent = request if isinstance(request, bytes) else request.SerializeToString()
    return reply.FromString(await answer_operator(service, call, sent))
