"""Raftlog as a system under test: the default `System` of a run."""

from collections.abc import Sequence
from pathlib import Path
from random import Random

from jepsen_like.faults import AnyFault
from jepsen_like.real.nodes.broken_builds import CLIENTS, DISKS, NODES
from jepsen_like.real.nodes.cluster import ProcessCluster
from jepsen_like.real.system import DEADLINE, System
from jepsen_like.real.trial import Trial
from jepsen_like.workloads.http_client import HttpClient
from raftlog import Client


class Raftlog:
    """The `System` that runs raftlog nodes as local processes."""

    def nodes(self, trial: Trial, machine: str, directory: Path, random: Random) -> ProcessCluster:
        return ProcessCluster(
            directory,
            machine,
            random=random,
            nodes=trial.nodes,
            disk=DISKS.get(trial.broken, trial.disk),
            packets=trial.network == "packets",
            direct=trial.direct,
            cut_direct_only=trial.cut_direct_only,
            old_release=trial.old_release,
            broken=trial.broken if trial.broken in NODES else "",
        )

    def client(self, trial: Trial, addresses: Sequence[str], random: Random) -> Client:
        return Client(
            addresses, tls=False, deadline=DEADLINE, random=random, session=trial.broken not in CLIENTS
        )

    def can(self, fault: AnyFault) -> bool:
        """Return True, because local processes support every fault that the schedules generate."""
        return True


class RaftlogOverHttp:
    """The `System` whose clients call local raftlog nodes over HTTP. An instance serves one run at a time."""

    def __init__(self) -> None:
        self._urls: dict[str, str] = {}

    def nodes(self, trial: Trial, machine: str, directory: Path, random: Random) -> ProcessCluster:
        cluster = Raftlog().nodes(trial, machine, directory, random)
        cluster.enable_http()
        self._urls = dict(zip(cluster.addresses, cluster.http_urls, strict=True))
        return cluster

    def client(self, trial: Trial, addresses: Sequence[str], random: Random) -> HttpClient:
        urls = [self._urls[address] for address in addresses]
        return HttpClient(urls, random, idempotency_keys=trial.broken not in CLIENTS)

    def can(self, fault: AnyFault) -> bool:
        return RAFTLOG.can(fault)


RAFTLOG: System = Raftlog()
