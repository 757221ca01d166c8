"""Runs the programs of one seed on real nodes in virtual time, and compares their history with `sqlite3`."""

import asyncio
import sys
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import pytest

from jepsen_like.sim.node.blocking import run_blocking
from raftlog import Context, Kind, Result, encode_call
from raftlog.core.ids import META_GROUP
from raftlog.core.versions import LEVEL
from raftlog.extend import decode_result
from raftlog.node.snapshots.retention import Retention
from statemachines.sql import Sql, Statement, dbapi
from statemachines.sql.dbapi import transaction
from statemachines.sql.transactions import transaction_steps
from statemachines.sql.transactions.write_admission import FAILOVER_SECONDS
from statemachines.sql.values import Blob
from tests.statemachines.sql.differential.history import Difference, History
from tests.statemachines.sql.differential.program import Conditions, Program
from tests.statemachines.sql.differential.reference import check
from tests.statemachines.sql.differential.statements import CONTENTS, SCHEMA
from tests.support.cluster import (
    Host,
    SimulatedCluster,
    client_of,
    leader_of,
    machine_of,
    node_of,
    run_cluster,
    wait_for_equal_states,
    wait_for_leader,
)

ROUNDS = (
    Conditions(),
    Conditions(only_counters=True),
    Conditions(bad_requests=True),
    Conditions(bad_requests=True, interrupts=True, only_counters=True),
    Conditions(interrupts=True),
    Conditions(leader_changes=True),
    Conditions(bad_requests=True, interrupts=True, leader_changes=True),
)
_PAGE_BYTES = 400
_PART_BYTES = 400


def simulate(seed: int, *, length: int = 18) -> History:
    """Run all `ROUNDS`, in each of which four programs run `length` transactions each.

    Every third seed has three nodes. The other seeds have a single node, which is faster.

    Raises:
        Difference: the cluster has behaved unlike SQLite.
    """
    try:
        return _simulate(seed, length)
    except Exception as error:
        error.add_note(f"replay: python -m {__package__}.simulation {seed} {length}")
        raise


def _simulate(seed: int, length: int) -> History:
    history, numbers, nodes = History(), count(), 1 if seed % 3 else 3
    with TemporaryDirectory() as root, _instrumented(history, seed):

        def create_machine() -> Sql:
            # Only a database in a file has snapshot connections.
            machine, folder = Sql(), Path(root, str(next(numbers)))
            folder.mkdir()
            machine.use_scratch_folder(folder)
            return machine

        retention = Retention(entries=150, keep_entries=20)
        scenario = partial(_run_rounds, history, length)
        replicas = run_cluster(scenario, seed=seed, nodes=nodes, machine=create_machine, retention=retention)
    if history.differences:
        raise Difference(history.differences[0])
    check(history, replicas)
    return history


async def _run_rounds(history: History, length: int, world: SimulatedCluster) -> list[list[str]]:
    """Return the final `CONTENTS` of each replica."""
    random = Random(world.random.getrandbits(64))
    async with client_of(world, "setup") as client:
        # A new cluster raises its feature level shortly after the first election.
        while machine_of(leader_of(world)).db.context.level < LEVEL or not history.log:
            await client.call(Sql.execute, [])
        await client.call(Sql.load, SCHEMA)
    for number, conditions in enumerate(random.sample(ROUNDS, len(ROUNDS))):
        followers = [host for host in world.hosts if host is not leader_of(world)]
        async with AsyncExitStack() as stack:
            # Two programs share a client, as in one process. Another client reaches only a follower.
            shared, own, at_follower = [
                await stack.enter_async_context(
                    client_of(world, f"{name}{number}", hosts, deadline=30.0, follow=not hosts)
                )
                for name, hosts in (("shared", ()), ("own", ()), ("remote", followers[:1]))
            ]
            async with asyncio.TaskGroup() as tasks:
                if number % 2:
                    await run_blocking(Program(own, history, random, tasks, Conditions()).migrate)
                for client in (shared, shared, own, at_follower):
                    program = Program(client, history, Random(random.getrandbits(64)), tasks, conditions)
                    tasks.create_task(run_blocking(partial(program.run, length)))
                if conditions.leader_changes:
                    await asyncio.sleep(random.uniform(0.02, 0.015 * length))
                    await _change_leader(world, history, random)
        if history.differences:
            return []
        if conditions.leader_changes:  # the next round may rely on a stable leader
            await wait_for_leader(world)
            await asyncio.sleep(FAILOVER_SECONDS)
    await wait_for_equal_states(world)
    return [_contents(host) for host in world.hosts]


async def _change_leader(world: SimulatedCluster, history: History, random: Random) -> None:
    leader = await wait_for_leader(world)
    others = [host for host in world.hosts if host is not leader]
    if not others:
        await leader.crash()
        await leader.start()
        history.counts["restart"] += 1
        return
    fault = random.choice(("crash", "partition", "transfer"))
    if fault == "crash":
        await leader.crash()
        await wait_for_leader(world, among=others)
        await leader.start()
    elif fault == "partition":
        world.network.isolate(leader.name, [host.name for host in others])
        await wait_for_leader(world, among=others)
        world.network.heal()
    else:
        await node_of(leader).transfer(META_GROUP, random.choice(others).id)
    if await wait_for_leader(world) is not leader:
        history.counts.update(("leader change", fault))


def _contents(host: Host) -> list[str]:
    result = machine_of(host).query(encode_call(Sql.select, [Statement(sql) for sql in CONTENTS]))
    return [
        repr([tuple(value.data if isinstance(value, Blob) else value for value in row) for row in each.rows])
        for each in decode_result(Sql.select, result)
    ]


@contextmanager
def _instrumented(history: History, seed: int) -> Iterator[None]:
    """Record the log, shrink pages and parts, and make the driver deterministic."""
    apply = Sql.apply

    def record(machine: Sql, command: bytes, context: Context) -> Result:
        result = apply(machine, command, context)
        if result.kind is Kind.OK:
            history.log[context.index, command] = None
        return result

    def now() -> float:
        return asyncio.get_running_loop().time()

    # A warm cache would shift the points at which the driver is interrupted.
    for name, module in list(sys.modules.items()):
        if name.startswith(dbapi.__name__):
            for cached in vars(module).values():
                if hasattr(cached, "cache_clear"):
                    cached.cache_clear()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Sql, "apply", record)
        patch.setattr(transaction, "randbits", Random(seed).getrandbits)
        patch.setattr(transaction, "time", SimpleNamespace(monotonic=now, time_ns=lambda: int(now() * 1e9)))
        patch.setattr(transaction_steps, "MOST_BYTES", _PAGE_BYTES)
        if seed % 4 == 1:
            patch.setattr(transaction, "_PART_BYTES", _PART_BYTES)
        yield


if __name__ == "__main__":
    print(dict(simulate(int(sys.argv[1]), length=int(sys.argv[2])).counts))  # noqa: T201
