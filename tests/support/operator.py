"""`SimOperator`, the admin client for a `SimulatedCluster`."""

from raftlog.admin import Operator, Refused, StatusReply, Unreachable
from raftlog.admin.codec import PLACEMENT_STATUS, versions_message
from raftlog.server.admin_service import answer_operator
from raftlog.server.services import CallRefused
from raftlog.server.status import _group, machine_message
from tests.raftlog.server.services.admin_harness import operator_service
from tests.support.cluster import Host, SimulatedCluster


class SimOperator(Operator):
    """An `Operator` that calls the admin service of simulated nodes directly, without gRPC."""

    def __init__(self, world: SimulatedCluster) -> None:
        super().__init__()
        self._hosts = {f"{host.name}:2": host for host in world.hosts}

    async def call(self, address, method, request, timeout=None):
        host = self._hosts[address]
        if host.node is None:
            raise Unreachable(address, "connection refused")
        if method.name == "Status":
            return _status(host)
        try:
            encoded = method.request.message(request).SerializeToString()
            answer = await answer_operator(operator_service(host.node), method.name, encoded)
            return method.response.read(method.response.kind.FromString(answer))
        except CallRefused as refused:
            raise Refused(str(refused)) from None


def _status(host: Host) -> StatusReply:
    node = host.node
    directory = node.machines.directory
    return StatusReply(
        node_id=host.id,
        cluster_id=node.cluster_id,
        name=host.name,
        client_address=f"{host.name}:2",
        can=versions_message(node.status().versions, b""),
        impairments=node.impairments,
        groups=[_group(node.status(each), directory.of_group(each), "Tally") for each in node.groups()],
        machines=[machine_message(each, node.machines.listed) for each in directory.machines],
        placement=node.placer.status and PLACEMENT_STATUS.message(node.placer.status),
    )
