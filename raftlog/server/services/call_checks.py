"""Checks the frames and calls of one client's stream: cluster, group, sizes and the client's role."""

from collections.abc import Sequence

from raftlog.core.entry import Command
from raftlog.core.ids import GroupId
from raftlog.machine.result import Kind, Result, refusal
from raftlog.node import Node
from raftlog.server.access import AccessRole, Permit
from raftlog.server.services.finding import name_of
from raftlog.server.services.limits import ServiceLimits
from raftlog.transport.clients.client_frames import MISROUTED, ClientFrame, Query


class Received:
    """A frame that was read. It counts against the stream's limits until all of its calls are answered."""

    __slots__ = ("group", "left", "routing", "size")

    def __init__(self, group: GroupId, routing: int, calls: int, size: int) -> None:
        self.group = group
        self.routing = routing
        self.left = calls
        self.size = size


class CallChecks:
    """Gives the error replies to calls that the node is not to carry out."""

    def __init__(self, node: Node, limits: ServiceLimits, permit: Permit | None) -> None:
        self._node = node
        self._limits = limits
        self._permit = permit
        self.misrouted: set[GroupId] = set()
        """The next frame of these groups takes the directory of machines along."""

    def frame_refusal(self, frame: ClientFrame, calls: int) -> Result | None:
        """The reply to all calls of a frame; None: they are looked at one by one."""
        cluster = self._node.cluster_id
        if not cluster:
            return refusal(
                Kind.FAILED,
                "this node has not been initialised: run `raftlog init`, or ask a node of the cluster",
                retry_after=1_000_000,
            )
        if frame.cluster_id not in (0, cluster):
            return refusal(
                Kind.FAILED,
                f"this node belongs to cluster {cluster:016x}, not to {frame.cluster_id:016x}:"
                " check the client's addresses",
            )
        if frame.routing and (refused := self.routing_refusal(frame.group, frame.routing)) is not None:
            return refused
        if not self._node.serves(frame.group):
            return self._node.no_group(frame.group, expected=bool(frame.routing))
        if calls > self._limits.frame_calls:
            return refusal(
                Kind.FAILED, f"{calls} calls in one frame are over the limit of {self._limits.frame_calls}"
            )
        return None

    def routing_refusal(self, group: GroupId, routing: int) -> Result | None:
        """See `Node.routing_refusal`."""
        if (refused := self._node.routing_refusal(group, routing)) is MISROUTED:
            self.misrouted.add(group)
        return refused

    def command_refusals(self, received: Received, commands: Sequence[Command]) -> dict[int, Result]:
        """The replies to those commands that must not enter the log, by position."""
        forbidden = self.forbidden(received.group, AccessRole.WRITE, commands)
        if len(forbidden) == len(commands):
            return forbidden
        limit = self._limits.command_bytes
        if received.size > limit:  # else none of them can be over it
            refused = {i: self.over_limit(c.body) for i, c in enumerate(commands) if len(c.body) > limit}
        else:
            refused = {}
        for position, found in self._node.refusals(received.group, commands).items():
            # FAILED: this attempt was not proposed, but an earlier one may have happened.
            refused.setdefault(position, Result(Kind.FAILED, found.body))
        return refused | forbidden

    def forbidden(
        self, group: GroupId, role: AccessRole, calls: Sequence[Command | Query]
    ) -> dict[int, Result]:
        """The error replies to those calls for which the client lacks the role now, by position."""
        permit = self._permit
        if permit is None or permit.refusal(role) is None:
            return {}
        name, kind = name_of(self._node, group), self._node.machines.class_of(group)
        reasons = (permit.call_refusal(role, name, kind, call.body, call.machine) for call in calls)
        return {at: refusal(Kind.FAILED, why) for at, why in enumerate(reasons) if why is not None}

    def over_limit(self, body: bytes) -> Result:
        """The reply to a call that is too large."""
        return refusal(
            Kind.FAILED, f"{len(body)} bytes are over the limit of {self._limits.command_bytes} for one call"
        )
