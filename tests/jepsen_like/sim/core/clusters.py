"""Builds a running cluster of bare cores, for tests of the parts of the simulator's core tier."""

from msgspec.structs import replace

from jepsen_like.sim.core.clients.clients import Clients
from jepsen_like.sim.core.clients.oracle import ClientOracle
from jepsen_like.sim.core.context import CoreContext, create_context
from jepsen_like.sim.core.nodes.cluster import Cluster
from jepsen_like.sim.core.recovery import Recovery
from jepsen_like.sim.plan import Plan


def started(plan: Plan) -> tuple[CoreContext, Cluster, Recovery]:
    """Start the nodes and clients of a plan. Its faults are not injected, and time passes only on request."""
    context = create_context(replace(plan, tier="core"), None)
    oracle = ClientOracle(context.checks.safety)
    cluster = Cluster(context, oracle)
    clients = Clients(context, cluster.request_handler, oracle)
    cluster.start_all()
    clients.start()
    return context, cluster, Recovery(context, cluster, clients, oracle)
