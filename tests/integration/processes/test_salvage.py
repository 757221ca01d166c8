"""After the permanent loss of a majority, a new cluster made from a survivor has all acknowledged writes."""

import asyncio
import json
import shutil
from pathlib import Path

import pytest

from raftlog.admin import Operator
from raftlog.admin.local_cluster import LocalCluster
from raftlog.cli.app import run
from tests.integration.processes.kv_processes import TIMEOUT, KeyValueProcesses, seeded_random
from tests.integration.processes.load import Load, missing
from tests.integration.processes.store import open_store

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_the_survivor_with_the_longest_log_has_all_acknowledged_writes(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """All die at one moment under load, so that their logs end differently; then two are lost."""
    random = seeded_random()
    file = tmp_path / "saved"

    async def old() -> dict[str, bytes]:
        async with KeyValueProcesses(tmp_path) as nodes, open_store(nodes.addresses) as store:
            async with Load(store, lambda n: random.randbytes(100), lambda n: f"key {n}", callers=16) as load:
                await load.until(lambda: load.calls >= 400)
                code = await asyncio.to_thread(run, ["salvage", str(tmp_path / "n1"), "--to", str(file)])
                assert (code, "is in use by process" in capsys.readouterr().err) == (1, True)
                await nodes.kill_all()
                load.cancel()
            return load.acknowledged

    promised = asyncio.run(old())
    found = []
    for name in ("n1", "n2", "n3"):
        assert run(["salvage", str(tmp_path / name), "--json"]) == 0
        summary = json.loads(capsys.readouterr().out)
        found.append((summary["groups"][0]["term"], summary["groups"][0]["index"], name, summary["cluster"]))
    _, index, best, lost = max(found)
    for name in {"n1", "n2", "n3"} - {best}:
        shutil.rmtree(tmp_path / name)
    assert run(["salvage", str(tmp_path / best), "--to", str(file)]) == 0
    printed = capsys.readouterr()
    assert "THIS IS FOR A CLUSTER THAT IS LOST" in printed.err
    assert f"last entry {index} of term" in printed.out
    assert run(["restore", str(file), "--dir", str(tmp_path / "new"), "--nodes", "3"]) == 0

    async def new() -> None:
        async with LocalCluster(tmp_path / "new") as restored:
            await restored.until_serving()
            async with open_store(restored.addresses) as store, Operator() as operator:
                async with asyncio.timeout(4 * TIMEOUT):
                    assert await missing(store, promised) == [], "these keys were acknowledged"
                await store.put("after", b"1")
                status = await operator.status(restored.addresses[0])
                assert f"{status.cluster_id:016x}" != lost, "the old members would accept it as theirs"

    asyncio.run(new())
