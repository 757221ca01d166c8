"""`CertificateRenewal`, which decides whether a running node switches to changed TLS files."""

import asyncio
import time
from collections.abc import Callable, Collection, Sequence
from math import isinf

from raftlog.admin import Operator, StatusReply
from raftlog.admin.port import GrpcAdminPort
from raftlog.admin.reports.status import NodeStatuses
from raftlog.node.reporting.skipped_checks import SkippedChecks
from raftlog.transport.tls_credentials import NodeCredentials, check_renewal
from raftlog.transport.tls_grpc import CertificateNotReplaced, CertificateUnusable
from raftlog.transport.tls_reload import NodeDialerTls, ServerTls
from raftlog.util.files.file_watcher import WatchedFiles

_UNUSABLE_SECONDS = 60.0
"""How long to wait before trying the same unusable files again. gRPC prints errors at each attempt."""
_PEER_RETRY_SECONDS = 2.0


class CertificateRenewal:
    """Tries changed TLS files against themselves and against the running peers, and then puts them to use."""

    def __init__(
        self,
        tls: ServerTls,
        skipped_checks: SkippedChecks,
        *,
        hosts: Callable[[], Sequence[str]],
        peers: Callable[[], Collection[str]],
    ) -> None:
        """`hosts` returns the names under which this node is dialed, and `peers` the other members' addresses."""
        self._tls = tls
        self._hosts = hosts
        self._peers = peers
        self._watched = WatchedFiles(tls.current.files.paths)
        self._rejection, self._retry_at = "", 0.0
        self._lost: dict[str, str] = {}
        """The names of the peers that have failed a trial of the present files and passed none since, by address."""
        self._skipped_checks = skipped_checks
        self._report_unknown_expiry()

    async def reload(self) -> None:
        """Use the present files for future connections.

        Raises:
            BadTlsFiles, CertificateNotReplaced: the files are rejected or could not be tried. Nothing has changed.
        """
        if self._watched.have_changed():
            self._retry_at, self._lost = 0.0, {}
        if time.monotonic() < self._retry_at:
            raise CertificateNotReplaced(self._rejection)
        new = NodeCredentials(self._tls.current.files)
        try:
            await check_renewal(new, self._tls.current, self._hosts())
        except CertificateUnusable as error:
            self._rejection, self._retry_at = str(error), time.monotonic() + _UNUSABLE_SECONDS
            raise
        if reason := await self._why_peers_reject(new):
            self._rejection, self._retry_at = reason, time.monotonic() + _PEER_RETRY_SECONDS
            raise CertificateNotReplaced(reason)
        await self._tls.replace(new)
        self._report_unknown_expiry()

    def _report_unknown_expiry(self) -> None:
        if isinf(self._tls.expires_at):
            self._skipped_checks.report("certificate_expiry", "the node's certificate is malformed")
        else:
            self._skipped_checks.clear("certificate_expiry")

    async def _why_peers_reject(self, new: NodeCredentials) -> str | None:
        """Name the peers that only the current credentials reach. Peers have their own authorities and clocks.

        A peer that is out of reach anyway keeps its last verdict. Without a verdict it has no say, or else a
        certificate could expire during that peer's outage.
        """
        peers = sorted(self._peers())
        before, after = await asyncio.gather(_statuses(self._tls.current, peers), _statuses(new, peers))
        # Nodes that all get another authority in one step would wait for each other. They recognize that by this
        # text in each other's status, so the text is part of the protocol.
        waiting = f"authorities {new.authorities}"
        lost = {}
        for address, status in before.items():
            if isinstance(after[address], StatusReply):
                continue
            if not isinstance(status, StatusReply):
                if address in self._lost:
                    lost[address] = self._lost[address]
            elif not any(waiting in problem for problem in status.impairments):
                lost[address] = status.name
        self._lost = lost
        if not lost:
            return None
        return (
            f"they would cut this node off from {', '.join(lost.values())}. The --tls-ca of each node must "
            f"have the authorities of all nodes' certificates. This node keeps trying (with the {waiting})"
        )


async def _statuses(credentials: NodeCredentials, addresses: Sequence[str]) -> NodeStatuses:
    async with Operator(port=GrpcAdminPort(NodeDialerTls(lambda: credentials))) as operator:
        return await operator.statuses(addresses)
