"""What operators and their tools do to a running cluster."""

import asyncio
import signal
import ssl
import time
from contextlib import suppress
from functools import partial
from random import Random

import msgspec

from jepsen_like.real.rehearsal.deployment import PORTS, Deployment, Node, until
from jepsen_like.real.rehearsal.disturbances.wire import Target, connect
from jepsen_like.real.rehearsal.monitor import check_metrics
from jepsen_like.real.rehearsal.report import Violation
from raftlog.admin import Operator, Refused, Unreachable
from raftlog.admin.values import ArchiveGap, ArchiveHealth, ArchiveReport
from raftlog.core.ids import META_GROUP, ClusterId

_STATUS_CACHE_SECONDS = 1.0
"""How long the console reuses the nodes' statuses."""


async def renew_certificates(deployment: Deployment, random: Random) -> int:
    """Renew all certificates, and wait until every port of one node presents the new certificate."""
    await asyncio.to_thread(deployment.issue_certificates)
    node = deployment.pick_node(random)

    async def is_renewed(node: Node, target: Target) -> bool:
        file = deployment.certificate("proxy" if target == "proxy" else node.name)
        with suppress(OSError):
            async with connect(deployment, node, target) as wire:
                await wire.handshake()
                return wire.certificate == ssl.PEM_cert_to_DER_cert(file.read_text())
        return False

    for port in PORTS:
        await until(
            f"the {port} port of {node.name} has the new certificate", partial(is_renewed, node, port)
        )
    deployment.proxy.send_signal(signal.SIGHUP)
    await until("the proxy has the new certificate", partial(is_renewed, node, "proxy"))
    return 1


async def restart_nodes(deployment: Deployment, random: Random) -> int:
    """Restart the nodes one at a time, by the steps of the upgrade guide."""
    for node in random.sample(deployment.nodes, len(deployment.nodes)):
        await check_metrics(deployment, node)  # a restart resets the counters
        node.is_serving = False
        await node.program.stop()
        await node.program.start()
        await deployment.wait_until_ready(node)
    return len(deployment.nodes)


async def report_archive_gap(deployment: Deployment, random: Random) -> int:
    """Report a second archive's gap in nanoseconds instead of microseconds, and then open the console."""
    node, now = deployment.pick_node(random), time.time_ns()
    health = ArchiveHealth(confirmed_seconds=0, gaps=(ArchiveGap("kv", META_GROUP, now - 10**9, now),))
    async with Operator(deployment.tls_files("ops")) as operator:
        try:
            cluster = ClusterId((await operator.status(node.address())).cluster_id)
            report = ArchiveReport(
                cluster=cluster, archive=7, archiver=7, place="other", runs=True, knows_placement=True
            )
            with suppress(Refused):  # a node may reject the report, or accept it and cope
                await operator.report_archive(
                    node.address(), msgspec.structs.replace(report, health=health), 30
                )
            await asyncio.sleep(_STATUS_CACHE_SECONDS)
            statuses = {
                path: (await deployment.get(node, path))[0]
                for path in ("/console/state", "/status", "/metrics")
            }
            if 500 in statuses.values():
                raise Violation(f"after an archive gap in nanoseconds, {node.name} responded with {statuses}")
            await operator.report_archive(node.address(), msgspec.structs.replace(report, ended=True), 30)
        except (Refused, Unreachable):
            return 0
    return int(statuses["/console/state"] == 200)
