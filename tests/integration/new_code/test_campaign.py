"""Deployments and rollbacks on three real nodes, under load and with kills: the past never changes.

`RAFTLOG_SEED=N` repeats the schedule of a run. The nodes' logs are in the test's directory.
"""

import asyncio
import importlib
import itertools
import signal
import sys
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from types import ModuleType
from typing import Any

import pytest

from raftlog import CallFailed, CallUnknown, Client, MachineFault, shard_of_key
from raftlog.admin import Operator, StatusReply
from raftlog.admin.local_cluster import LocalCluster
from raftlog.admin.reports.redundancy import Redundancy
from raftlog.admin.reports.status import NodeStatuses, cluster_warnings
from raftlog.client.cluster_file import ClusterFailed
from tests.integration.new_code.bank import SPEC, Version
from tests.integration.processes.kv_processes import seeded_random

pytestmark = [pytest.mark.real, pytest.mark.slow]

NODES = 0, 1, 2
SHARDS = 2
PATIENCE = 120.0
PAUSE = 0.15
"""Seconds between two payments to one account."""


@dataclass
class Account:
    """What the one client of an account has been told."""

    machine: str
    name: str
    acknowledged: dict[int, Any] = field(default_factory=dict)
    failed: set[int] = field(default_factory=set)
    unknown: set[int] = field(default_factory=set)
    events: list[Any] = field(default_factory=list)


class Campaign:
    """A cluster with the package `bank`, an operator who deploys versions, and clients that remember everything."""

    def __init__(
        self, cluster: LocalCluster, operator: Operator, client: Client, bank: ModuleType, random: Random
    ) -> None:
        self._cluster, self._operator, self._client = cluster, operator, client
        self._bank, self._random = bank, random
        self._sources = Path(str(bank.__file__)).parents[1]
        self._versions = [Version()]
        self._to_wipe: set[int] = set()
        self._is_loaded = True
        self.faults = 0
        """The number of calls that met a typo."""
        by_shard = {shard_of_key(name, SHARDS): name for name in "abcdefgh"}
        self._accounts = [Account("ledger", "main"), *(Account("accounts", n) for n in by_shard.values())]

    async def run(self, deployments: int) -> None:
        await self._until_in_force()
        async with asyncio.TaskGroup() as tasks:
            background = [tasks.create_task(self._keep_running(node)) for node in NODES]
            background += [tasks.create_task(self._subscribe(name)) for name in ("ledger", "accounts")]
            payers = [tasks.create_task(self._pay(account)) for account in self._accounts]
            await self._until_all_pay_with(self._versions[-1])
            for number in range(1, deployments + 1):
                await self._deploy(number)
            self._is_loaded = False
            await asyncio.gather(*payers)
            await self._check()
            # Whatever the nodes have stored must give the same past again.
            await self._stop(NODES, signal.SIGKILL)
            await self._until_in_force()
            await self._check()
            for task in background:
                task.cancel()

    # -- the operator

    async def _deploy(self, number: int) -> None:
        random, version = self._random, self._next_version(number)
        style = random.choice(["rolling", "rolling", "rolling", "all at once"])
        fault = random.choice(["kill one", "kill one", "kill all", "kill all", "wipe", "wipe", "none"])
        order, victim = random.sample(NODES, len(NODES)), random.choice(NODES)
        step, delay = random.randrange(len(NODES)), random.uniform(0, 5)
        note(
            f"deployment {number}: {version}, {style} {order}; {fault} ({victim}), step {step} + {delay:.1f} s"
        )
        self._versions.append(version)
        version.write(self._sources)
        async with asyncio.TaskGroup() as tasks:
            for position, node in enumerate(order):
                if position == step and fault.startswith("kill"):
                    tasks.create_task(self._kill_later(delay, NODES if fault == "kill all" else [victim]))
                if style == "rolling":
                    await self._restart(node, wipe=fault == "wipe" and position == step)
            if style == "all at once":
                await self._stop(NODES, signal.SIGTERM)
                if fault == "wipe":
                    await self._restart(victim, wipe=True)
        await self._until_in_force()
        await self._until_all_pay_with(version)

    def _next_version(self, number: int) -> Version:
        """Return a version with a typo, its fix, an earlier version, or a version in which one module differs."""
        current = self._versions[-1]
        if current.has_typo or number % 6 == 1:
            return current._replace(tax=number, has_typo=not current.has_typo)
        if number % 6 == 4 or self._random.random() < 0.2:
            return self._random.choice([each for each in self._versions if each.terms != current.terms])
        return current._replace(**{self._random.choice(["rate", "fee", "bonus"]): number})

    async def _restart(self, node: int, *, wipe: bool) -> None:
        """Restart a node as the manual says: wait for `may-stop` before, and for readiness afterwards."""
        name, address = self._cluster.names[node], self._cluster.addresses[node]
        await self._until(f"{name} may stop", lambda answers: Redundancy(answers).may_stop(name).may_stop)
        if wipe:
            self._to_wipe.add(node)
        await self._stop([node], signal.SIGKILL if wipe else signal.SIGTERM)
        await self._until(f"{name} is ready", lambda answers: is_ready(answers[address]))

    async def _kill_later(self, delay: float, nodes: Collection[int]) -> None:
        await asyncio.sleep(delay)
        await self._stop(nodes, signal.SIGKILL)

    async def _stop(self, nodes: Collection[int], number: signal.Signals) -> None:
        """Signal nodes, and wait until their processes have exited. `_keep_running` starts them again."""
        note(
            f"{number.name} to {[self._cluster.names[node] for node in nodes]}; wiping {self._to_wipe or 'none'}"
        )
        pids = {self._cluster.pids[node] for node in nodes} - {None}
        for node in nodes:
            self._cluster.kill(node, number)

        async def have_exited() -> bool:
            return pids.isdisjoint(self._cluster.pids)

        await self._poll("the nodes have exited", have_exited)

    async def _keep_running(self, node: int) -> None:
        cluster = self._cluster
        while True:
            code = await cluster.gone(node)
            assert code in (0, -signal.SIGKILL, -signal.SIGTERM), cluster.log_of(node).read_text()[-3_000:]
            start = cluster.wipe if node in self._to_wipe else cluster.restart
            self._to_wipe.discard(node)
            with suppress(ClusterFailed):  # killed while it started
                await start(node)

    async def _until_in_force(self) -> None:
        def is_in_force(answers: NodeStatuses) -> bool:
            return all(
                is_ready(node)
                and [group.deployment.stage for group in node.groups] == ["runs"] * (1 + SHARDS)
                for node in answers.values()
            )

        await self._until("all nodes run the code in force", is_in_force)
        note("all nodes run the code in force")

    async def _until(self, what: str, holds: Callable[[NodeStatuses], bool]) -> None:
        async def ask() -> bool:
            answers = await self._operator.statuses(self._cluster.addresses)
            return any(isinstance(each, StatusReply) for each in answers.values()) and holds(answers)

        await self._poll(what, ask)

    async def _poll(self, what: str, holds: Callable[[], Awaitable[bool]]) -> None:
        deadline = asyncio.get_running_loop().time() + PATIENCE
        while not await holds():
            if asyncio.get_running_loop().time() > deadline:
                answers = await self._operator.statuses(self._cluster.addresses)
                (dump := self._cluster.directory / "statuses.txt").write_text(str(answers))
                lines = [f"waited in vain until {what}; see {dump}", *cluster_warnings(answers)]
                raise AssertionError("\n".join(lines))
            await asyncio.sleep(0.2)

    # -- the clients

    async def _pay(self, account: Account) -> None:
        ledger, client = self._bank.Ledger, self._client.machine(account.machine)
        for payment in itertools.takewhile(lambda _: self._is_loaded, itertools.count()):
            method = ledger.pay_by_card if payment % 2 else ledger.pay
            try:
                account.acknowledged[payment] = await client.call(method, account.name, payment)
            except MachineFault:
                assert method is ledger.pay_by_card, "only this method ever has a typo"
                account.failed.add(payment)
                self.faults += 1
            except CallFailed:
                account.failed.add(payment)
            except CallUnknown:
                account.unknown.add(payment)
            await asyncio.sleep(PAUSE)

    async def _subscribe(self, machine: str) -> None:
        accounts = {account.name: account for account in self._accounts}
        async with self._client.machine(machine).subscribe(self._bank.Paid) as events:
            async for paid in events:
                accounts[paid.account].events.append(paid)

    async def _until_all_pay_with(self, version: Version) -> None:
        """Wait for a few more payments to each account, and check that they run under `version`."""
        counts = [len(account.acknowledged) for account in self._accounts]

        def later(account: Account, count: int) -> list[Any]:
            return list(account.acknowledged.values())[count + 1 :]  # one call was under way

        async def have_paid() -> bool:
            return all(len(paid) >= 2 for paid in map(later, self._accounts, counts))

        await self._poll("all accounts are paid again", have_paid)
        assert {paid.terms for new in map(later, self._accounts, counts) for paid in new} == {version.terms}

    async def _check(self) -> None:
        for account in self._accounts:
            payments, settled, mailed = await self._final_statement(account)
            stored = {paid.payment: paid for paid in payments}
            assert len(stored) == len(payments), "a payment was applied twice"
            assert {payment: stored.get(payment) for payment in account.acknowledged} == account.acknowledged
            assert stored.keys() - account.acknowledged.keys() <= account.unknown, "a failed call took effect"
            assert {paid.terms for paid in payments} <= {version.terms for version in self._versions}
            assert sorted(settled) == sorted(stored), "each timer runs once"
            assert mailed == list(stored), "the handler gets each event, in order"
            assert account.events == payments, "the subscriber gets each event once, in order"
            note(
                f"{account.machine} {account.name}: {len(account.acknowledged)} acknowledged, "
                f"{len(account.failed)} failed, {len(account.unknown)} unknown"
            )

    async def _final_statement(self, account: Account) -> tuple[list[Any], list[int], list[int]]:
        """Return an account's statement once the timers, the handler and the subscriber have caught up."""
        client, statement = self._client.machine(account.machine), ([], [], [])

        async def has_caught_up() -> bool:
            nonlocal statement
            with suppress(CallFailed):
                statement = await client.call(self._bank.Ledger.statement, account.name)
                return min(map(len, (*statement, account.events))) >= len(statement[0])
            return False

        await self._poll(
            f"the timers, the handler and the subscriber of {account.name} are done", has_caught_up
        )
        return statement


def is_ready(node: object) -> bool:
    return isinstance(node, StatusReply) and node.serving and not node.why_not_ready


def note(text: str) -> None:
    sys.stdout.write(f"{datetime.now(UTC).time().isoformat('milliseconds')} {text}\n")
    sys.stdout.flush()


@pytest.fixture
def bank(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ModuleType]:
    """The module of the class, in its first version. All versions have the same signatures."""
    Version().write(tmp_path / "sources")
    monkeypatch.syspath_prepend(tmp_path / "sources")
    yield importlib.import_module("bank.ledger")
    for name in [name for name in sys.modules if name.partition(".")[0] == "bank"]:
        del sys.modules[name]


@pytest.mark.parametrize(
    "deployments", [2, pytest.param(6, marks=pytest.mark.accept), pytest.param(50, marks=pytest.mark.accept)]
)
def test_no_deployment_changes_the_past(deployments: int, bank: ModuleType, tmp_path: Path) -> None:
    random = seeded_random()
    cluster = LocalCluster(
        tmp_path / "cluster",
        machine=[f"ledger={SPEC}", f"accounts={SPEC}"],
        flags=["--shards", f"accounts={SHARDS}"],
        accept_code="results",
    )

    async def run() -> int:
        async with cluster, Operator() as operator, Client(cluster.addresses) as client:
            campaign = Campaign(cluster, operator, client, bank, random)
            await campaign.run(deployments)
            return campaign.faults

    assert asyncio.run(run()), "no call met the typo"
