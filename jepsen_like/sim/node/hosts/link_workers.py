"""Runs the real link workers on a simulated node, as the front end of the topics does on a real node."""

from collections.abc import Callable, Coroutine, Mapping
from types import SimpleNamespace
from typing import Any, cast

from jepsen_like.sim.node.context import NodeTierContext
from raftlog.core.ids import META_GROUP, GroupId, NodeId
from raftlog.node import Node
from raftlog.server.address import Address
from raftlog.server.context import ServerContext
from raftlog.server.front_end.own_node import OwnNode
from statemachines.topics.links.runner import LinkRunner


async def run_links(context: NodeTierContext, node: Node, id: NodeId, log: Callable[[str], None]) -> None:
    """Run the links of the topics in group 0 until cancelled."""
    server = SimpleNamespace(
        directory=SimpleNamespace(node=id),
        front_end_remarks={},
        front_end_gauges={},
        log=lambda text, **fields: log(f"{text}: {fields}"),
    )

    class CountingNode(OwnNode):
        """Counts the calls of links, which must cease when nothing changes."""

        def __init__(self, group: GroupId) -> None:
            super().__init__(cast(ServerContext, server), lambda: node, Address("links", 0), group)

        def machines(self) -> dict[str, OwnNode]:
            found: Mapping[str, OwnNode] = super().machines()
            return {name: CountingNode(each.machine_id) for name, each in found.items()}

        def call(self, *args: Any, **kwargs: Any) -> Coroutine[object, object, Any]:
            if self.leader(0) is not None:  # a node that is cut off may retry as often as it likes
                context.trace.count("event/link-call")
            return super().call(*args, **kwargs)

    await LinkRunner(CountingNode(META_GROUP)).run()
