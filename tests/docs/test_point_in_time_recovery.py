"""The examples of point-in-time recovery in docs/archive.md work.

tests/raftlog/recovery/archive/test_real_clusters.py follows the section "Undo one command".
"""

import sys
from pathlib import Path

import pytest

from jepsen_like.real.raft_cluster import raft_cluster
from raftlog import Archive
from statemachines.sql import Sql, Statement
from tests.docs.pages import python_blocks
from tests.docs.placeholders import run_section
from tests.docs.shop import Shop
from tests.support.processes import ROOT, TIMEOUT, program_output, succeed

pytestmark = [pytest.mark.real, pytest.mark.slow]

PAGE = "archive"


def test_the_past_is_queried_restored_and_replayed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    place = tmp_path / "archive"
    with (
        raft_cluster(tmp_path / "nodes", machine=["sql", Shop], nodes=1) as cluster,
        cluster.client(deadline=TIMEOUT) as client,
    ):
        client.call(Sql.execute, [Statement("create table orders as select 7 as id, 'tea' as item")])
        client.call(Shop.deliver, "tea", 12)
        client.call(Sql.execute, [Statement("update orders set item = 'coffee'")])
        succeed("archive", *cluster.addresses, "--to", place, "--once")
    (update,) = Archive(place).commands(machine="sql", text="update", answers=False)
    (delivery,) = Archive(place).commands(machine="shop", method="deliver", answers=False)
    values: dict[str, str | Path] = {
        "/backups/shop": place,
        "yesterday 14:04": f"before {update.id}",
        "2026-05-01 14:04": update.time.isoformat(),
        "1d ago": f"before {delivery.id}",
        "before sql:1234.0": f"before {update.id}",
        "shop:1234.0": delivery.id,
        "restored": tmp_path / "restored",
        "then.backup": tmp_path / "then.backup",
    }

    row, left, listed = run_section(PAGE, "query-the-past", values)
    assert ("tea" in row, left.strip(), "update orders" in listed) == (True, "12", True)
    (block,) = python_blocks(f"docs/{PAGE}.md")
    exec(block.replace("/backups/shop", str(place)).replace("yesterday 14:04", "latest"), {"Shop": Shop})  # noqa: S102
    assert capsys.readouterr().out == "{'tea': 12}\n"

    nodes, backup = run_section(PAGE, "restore-a-moment", values)
    assert ("made 3 nodes" in nodes, f"sql as it was before {update.id}" in backup) == (True, True)
    run_section(PAGE, "replay-and-debug-commands", values)
    # Only a process of its own can take on the cluster's hash seed, and so run the command itself.
    debug = [sys.executable, "-m", "raftlog", "history", "debug", delivery.id, "--in", place]
    debugged = program_output(debug, input="continue\n", cwd=ROOT)
    assert "self.stock[item] = count" in debugged
