"""A fault counts as rolled back exactly if the state is unchanged, also in retries and at every entrance."""

import asyncio
import json

import aiohttp
import pytest

from raftlog import Kind, Machine, MachineFault, SqlMachine, command, encode_call, query
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.call_errors import call_error
from raftlog.machine.result import Result, result_too_large
from raftlog.past.levels import RELEASE_0_6
from raftlog.server.services.failures import classify
from tests.support.cluster import client_of, cluster_test
from tests.support.logs import Log, numbered, open_session
from tests.support.placement import add_placed
from tests.support.polling import until
from tests.support.processes import raftlog
from tests.support.servers import HERE, member_of_all


class Plain(Machine):
    total: int = 0

    @command
    def add(self, divisor: int) -> float:
        self.total += 1
        return 1 / divisor

    @query
    def read(self) -> int:
        return self.total


class SavesItself(Machine):
    def __init__(self):
        self.total = 0

    @command
    def add(self, divisor: int) -> float:
        self.total += 1
        return 1 / divisor

    @query
    def read(self) -> int:
        return self.total

    def capture(self):
        return self.total

    def write(self, view):
        yield b"%d" % view

    def restore(self, chunks, version):
        self.total = int(b"".join(chunks))


class Atomic(Plain, atomic=True):
    pass


class InSql(SqlMachine):
    migrations = ("create table t (a)",)

    @command
    def add(self, divisor: int) -> float:
        self.db.execute("insert into t values (1)")
        return 1 / divisor

    @query
    def read(self) -> int:
        return self.db.execute("select count(*) from t").fetchone()[0]


class RaisesAfterCommit(InSql):
    def apply(self, command, context):
        super().apply(command, context)
        raise KeyError("late")


@pytest.mark.parametrize("level", [RELEASE_0_6 - 1, COMMANDS_ARE_ATOMIC - 1, LEVEL])
@pytest.mark.parametrize("machine", [Plain, SavesItself, Atomic, InSql, RaisesAfterCommit])
def test_only_commands_without_a_change_count_as_rolled_back(machine, level):
    log, applier = Log(), Applier(machine, versions=Versions(level))
    session = open_session(log, applier)
    commands = [numbered(session, at, encode_call(machine.add, n)) for at, n in enumerate((0, 1, 0), 1)]
    keeps_changes = machine is SavesItself or (machine is Plain and level < COMMANDS_ARE_ATOMIC)
    results, expected = applier.apply(log.entry(*commands)), () if keeps_changes else (0, 2)
    assert (applier.rolled_back, applier.machine.read()) == (expected, 3 - len(expected))
    assert results[0] == Result(Kind.FAULT)  # digests do not depend on a rollback

    (restored := Applier(machine)).restore(list(applier.write(applier.capture())))
    assert restored.apply(log.entry(*commands)) == results
    assert restored.rolled_back == (expected if level >= RELEASE_0_6 else ())
    restored.apply(log.entry(commands[1]))
    assert not restored.rolled_back


@pytest.mark.parametrize("machine", [Atomic, InSql])
def test_a_rollback_is_never_inferred_from_the_class(machine):
    results = Result(Kind.FAULT), result_too_large(2, 1)
    assert [classify(call_error("add", each), machine=machine).applied for each in results] == [
        "unknown",
        "yes",
    ]


@pytest.mark.real
@pytest.mark.medium
@pytest.mark.parametrize("explains", [False, True])
async def test_every_entrance_reports_the_effect(tmp_path, explains):
    others = {"savesitself": SavesItself, "insql": InSql}
    async with (
        member_of_all(tmp_path, Plain, others, http=HERE, explains_faults=explains) as server,
        server.client() as client,
        aiohttp.ClientSession(f"http://{server.http_address}") as http,
    ):
        node = server.node
        await until(
            lambda: all(node.status(each).membership.versions.level == LEVEL for each in node.groups())
        )
        for name, machine in {"plain": Plain, **others}.items():
            applied = "yes" if machine is SavesItself else "no"
            for _ in range(2):
                path, key = f"/machines/{name}/v1/add", {"Idempotency-Key": "once"}
                response = await http.post(path, json={"divisor": 0}, headers=key)
                assert (response.status, (await response.json())["applied"]) == (500, applied)
            words = "call", "add", "0", "--json", "--machine", name, "--node", server.advertised
            assert json.loads((await asyncio.to_thread(raftlog, *words)).out)["applied"] == applied
            form = {"method": "add", "typed": {"divisor": "0"}}
            page = await (await http.post(f"/console/call?machine={name}", json=form)).text()
            assert ("changes remain" if machine is SavesItself else "nothing was changed") in page
            with pytest.raises(MachineFault) as fault:
                await client.machine(name).call(machine.add, 0)
            assert fault.value.rolled_back == (applied == "no")
            assert await client.machine(name).call(machine.read) == (4 if machine is SavesItself else 0)


class Sharded(Atomic):
    @command(shard_by="user")
    def visit(self, user: str) -> None: ...


@pytest.mark.medium
@cluster_test()
async def test_a_command_that_all_shards_roll_back_has_a_known_outcome(world):
    await add_placed(world, "sharded", Sharded, shards=2)
    async with client_of(world, "c") as client:
        with pytest.raises(MachineFault) as fault:
            await client.machine("sharded").call_all_shards(Sharded.add, 0)
    assert fault.value.rolled_back
