"""The entrances of a load share one history, and each entrance must keep writing."""

import asyncio
from contextlib import nullcontext
from random import Random
from typing import Any

import pytest

from jepsen_like.check import Verdict
from jepsen_like.real.rehearsal import loads
from jepsen_like.real.rehearsal.loads import Load, RunningLoad
from jepsen_like.real.rehearsal.report import Violation
from jepsen_like.workloads.register import Registers
from jepsen_like.workloads.workload import Request
from raftlog import CallFailed

pytestmark = [pytest.mark.medium, pytest.mark.asyncio]


class Dictionaries(Registers):
    """Writes and reads of one key, on a dictionary in place of a client. The client None rejects writes."""

    def next(self, random: Random, number: int) -> Request:
        return (
            Request("write", random.getrandbits(60), "k")
            if random.random() < 0.5
            else Request("read", key="k")
        )

    async def perform(self, client: Any, request: Request, number: int) -> Any:
        if request.f == "read":
            return (client or {}).get("k")
        if client is None:
            raise CallFailed("the log is stuck")
        client["k"] = request.value
        return request.value


def running(**clients: Any) -> RunningLoad:
    entrances = {name: lambda *_, client=client: nullcontext(client) for name, client in clients.items()}
    load = Load(
        workload=Dictionaries, entrances=entrances, is_write=lambda event: event.f == "write", rate=500
    )
    return RunningLoad("store", load, None, Random(0))


@pytest.mark.parametrize("is_shared, verdict", [(True, Verdict.VALID), (False, Verdict.INVALID)])
async def test_entrances_must_see_each_others_writes(is_shared: bool, verdict: Verdict) -> None:
    store: dict[str, int] = {}
    load = running(python=store, nginx=store if is_shared else {})
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(load.run())
        while load.successes < 300:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        await load.finish()
    assert [result.verdict for result in load.check(load.history()).verdicts] == [verdict]


async def test_reads_do_not_count_as_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loads, "TIME_LIMIT", 0.5)
    with pytest.RaisesGroup(pytest.RaisesExc(Violation, match="store: no write through nginx succeeded")):
        await running(nginx=None).run()
