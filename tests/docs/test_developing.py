"""The first commands of docs/developing.md, docs/sql-drivers.md and docs/reference.md work."""

from pathlib import Path

import pytest

from jepsen_like.user.outcome import MAX_SEEDS_VARIABLE
from tests.docs.hosts import Hosts
from tests.docs.pages import blocks
from tests.docs.reader import follow

pytestmark = [pytest.mark.real, pytest.mark.slow]


def follow_first_commands(page: str, folder: Path) -> None:
    (folder / "page.md").write_text(f"```sh\n{blocks(page, 'sh')[0]}```\n")
    follow(str(folder / "page.md"), folder)


def test_a_new_project_passes_its_tests_and_starts_a_cluster(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv(MAX_SEEDS_VARIABLE, "1")
    follow_first_commands("developing", tmp_path)
    assert "shop.store:Store" in (tmp_path / "shop/.raftlog/cluster.json").read_text()


def test_the_cluster_for_the_sql_drivers_starts(tmp_path: Path) -> None:
    follow_first_commands("sql-drivers", tmp_path)
    assert "Sql" in (tmp_path / "demo-sql/cluster.json").read_text()


def test_pydoc_shows_the_client(tmp_path: Path) -> None:
    assert "class Client" in Hosts(tmp_path).run(*blocks("reference", "sh"))
