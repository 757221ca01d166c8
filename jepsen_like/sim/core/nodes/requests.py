"""The handling of client requests on a simulated node: commands are proposed, and reads ask for a read index."""

from jepsen_like.sim.core.clients.requests import Busy, Rejected, Request
from jepsen_like.sim.core.context import CoreContext
from jepsen_like.sim.core.nodes.host import PerformReady, Process
from raftlog.core.ids import Boot, RequestId
from raftlog.core.ready import Busy as CoreBusy
from raftlog.core.ready import NoSpace, NotLeader, Proposed


class RequestHandler:
    """The component that passes client requests to the cores, and sends the response if a core rejects a command.

    `Applier` responds to an accepted request once its entry or read index is applied.
    """

    def __init__(self, context: CoreContext, perform_ready: PerformReady) -> None:
        self._context = context
        self._perform_ready = perform_ready

    def receive(self, request: Request) -> None:
        """Handle a request that arrives at a node. A paused or hung node queues the request."""
        process = self._context.hosts[request.host].process
        if process is None:
            self._context.respond(request, Rejected(None))
        elif process.paused or process.hung:
            process.unread.append((self._serve, (request,)))
        else:
            self._serve(request)

    def _serve(self, request: Request) -> None:
        host, trace = self._context.hosts[request.host], self._context.trace
        process = host.running
        trace.events += 1  # for the arrival
        trace.event("serve", host.id, request.client, request.number)
        if request.payload is None:
            self._read(process, request)
        else:
            self._propose(process, request, request.payload)
        self._perform_ready(process)

    def _propose(self, process: Process, request: Request, payload: bytes) -> None:
        context, host = self._context, process.host
        match process.core.propose(payload, host.clock.monotonic(context.timeline.now)):
            case Proposed(id):
                process.proposals.setdefault(id.index, []).append((id, request))
            case NotLeader(leader):
                context.respond(request, Rejected(leader))
            case NoSpace(_, retry_after):
                context.counts["effect/no-space"] += 1
                context.respond(request, Busy(retry_after))
            case CoreBusy(retry_after):
                context.counts["event/busy"] += 1
                context.respond(request, Busy(retry_after))

    def _read(self, process: Process, request: Request) -> None:
        context, host = self._context, process.host
        if request.witnesses is not None:
            index = request.witnessed_index = process.core.role.witnessed_index(request.witnesses)
            if index is not None:
                context.counts["event/witnessed-at-stale-leader"] += index < len(context.checks.safety.log)
                process.released.append((index, request))
                process.respond_to_released_reads(context.respond)
                return
            context.counts["event/witnesses-rejected"] += 1
        process.read_count += 1
        id = RequestId(Boot(host.id * 1_000_000 + process.boot), process.read_count)
        process.reads[id] = request
        context.counts["event/read"] += 1
        context.checks.safety.read_begun(id, promised=context.plan.leases_hold or not request.lease)
        if not request.lease:
            context.checks.read_rounds.read_begun(host.id, id)
        process.core.read_index(id, host.clock.monotonic(context.timeline.now), lease=request.lease)
        if request.lease and process.view.leased:
            context.counts["event/lease-read"] += 1
