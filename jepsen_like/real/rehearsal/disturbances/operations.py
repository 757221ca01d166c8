"""What operators and their tools do to a running cluster."""

import asyncio
import signal
import ssl
import time
from contextlib import suppress
from functools import partial
from random import Random

import msgspec

from jepsen_like.real.rehearsal.cells import Cells
from jepsen_like.real.rehearsal.configuration import CELLS
from jepsen_like.real.rehearsal.deployment import PORTS, Deployment, Node, until
from jepsen_like.real.rehearsal.disturbances.wire import Target, connect
from jepsen_like.real.rehearsal.monitor import check_metrics
from jepsen_like.real.rehearsal.report import Violation
from raftlog import CallFailed, CallUnknown, Client
from raftlog.admin import Operator, Refused, Unreachable
from raftlog.admin.reports.deployments import why_not_in_force
from raftlog.admin.values import ArchiveGap, ArchiveHealth, ArchiveReport
from raftlog.cli.exit_codes import Exit
from raftlog.core.ids import META_GROUP, ClusterId

_DASHBOARDS = ("/machines/sql/nodes", "/console/state", "/status", "/metrics")
_DASHBOARD_SECONDS = 0.7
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
    """Restart the nodes one at a time, by the steps of the upgrade guide, while dashboards poll every node."""

    async def poll(node: Node, restart: asyncio.Task[None]) -> None:
        while not restart.done():
            if node.program.runs:
                await _open_dashboards(deployment, node)
            await asyncio.wait([restart], timeout=_DASHBOARD_SECONDS)

    async def restart(node: Node) -> None:
        await check_metrics(deployment, node)  # a restart resets the counters
        node.is_serving = False
        await node.program.stop()
        await node.program.start()
        await deployment.wait_until_ready(node)

    for restarted in random.sample(deployment.nodes, len(deployment.nodes)):
        async with asyncio.TaskGroup() as tasks:
            restarting = tasks.create_task(restart(restarted))
            for node in deployment.nodes:
                tasks.create_task(poll(node, restarting))
    return len(deployment.nodes)


async def deploy_code(deployment: Deployment, random: Random) -> int:
    """Deploy code that changes what a command of the user's class does, and check that earlier commands stay."""
    name, builds = f"stamp-{random.randrange(4)}", list[int]()

    async def is_stamped() -> bool:
        with suppress(CallFailed, CallUnknown):
            async with Client(
                deployment.addresses(), tls=deployment.tls_files("app"), machine=CELLS
            ) as client:
                builds[:] = await client.call(Cells.stamp, name)
                return True
        return False

    async def is_in_force() -> bool:
        async with Operator(deployment.tls_files("ops")) as operator:
            return not why_not_in_force((await operator.statuses(deployment.addresses())).values())

    await until("a command runs under the old code", is_stamped)
    before, build = list(builds), deployment.install_next_build()
    await restart_nodes(deployment, random)
    await until("the new code is in force", is_in_force)
    await until("a command runs under the new code", is_stamped)
    if builds[: len(before)] != before or builds[-1] != build:
        raise Violation(
            f"the builds of {name} were {before} before build {build} was deployed, and are {builds}"
        )
    return 1


async def split_shards(deployment: Deployment, random: Random) -> int:
    """Shard the user's state machine, or double its shards, from the command line."""
    if not deployment.remaining_splits:
        return 0
    shards, outputs = deployment.remaining_splits.pop(0), list[str]()

    async def is_split() -> bool:
        code, output = await deployment.administer(
            "machine", "split", CELLS, f"--shards={shards}", "--timeout=60", "--yes"
        )
        outputs.append(f"`raftlog machine split` exited with code {code}: {output}")
        if code not in (Exit.OK, Exit.UNKNOWN, Exit.UNREACHABLE):
            raise Violation(outputs[-1])
        return code == Exit.OK

    await until(f"{CELLS} has {shards} shards", is_split, outputs)
    return 1


async def report_archive_gap(deployment: Deployment, random: Random) -> int:
    """Report a second archive's gap in nanoseconds instead of microseconds, and then open the console."""
    node, now = deployment.pick_node(random), time.time_ns()
    health = ArchiveHealth(confirmed_seconds=0, gaps=(ArchiveGap("kv", META_GROUP, now - 10**9, now),))
    async with Operator(deployment.tls_files("ops")) as operator:
        try:
            cluster = ClusterId((await operator.status(node.address())).cluster_id)
            report = ArchiveReport(
                cluster=cluster,
                archive=7,
                archiver=7,
                place="other",
                runs=True,
                knows_placement=True,
                knows_splits=True,
            )
            with suppress(Refused):  # a node may reject the report, or accept it and cope
                await operator.report_archive(
                    node.address(), msgspec.structs.replace(report, health=health), 30
                )
            await asyncio.sleep(_STATUS_CACHE_SECONDS)
            has_console = await _open_dashboards(deployment, node)
            await operator.report_archive(node.address(), msgspec.structs.replace(report, ended=True), 30)
        except Refused, Unreachable:
            return 0
    return int(has_console)


async def _open_dashboards(deployment: Deployment, node: Node) -> bool:
    """Request the routes that describe the cluster, and return whether all succeeded. Raises Violation for a 500."""
    statuses = []
    for path in _DASHBOARDS:
        status, body = await deployment.get(node, path)
        if status == 500:
            raise Violation(f"{node.name} responded to GET {path} with status 500: {body}")
        statuses.append(status)
    return set(statuses) == {200}
