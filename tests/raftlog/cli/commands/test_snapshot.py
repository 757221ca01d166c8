"""`raftlog snapshot`, and the retention flags of `raftlog serve`."""

import json
from pathlib import Path

import pytest

from raftlog.cli.app import run
from raftlog.node.snapshots.retention import Retention
from tests.support.processes import raftlog, serving_node

FLAGS = ("--snapshot-entries", "5", "--snapshot-bytes", "3MiB", "--keep-bytes", "1KiB", "--keep-age", "7.5")
FILE = """
snapshot-age = 0.5
keep-entries = 0
most-bytes = "2 GiB"
"""


@pytest.mark.medium
@pytest.mark.real
def test_retention_flags_are_shown_by_status_and_a_snapshot_is_taken(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text(FILE)
    with serving_node(tmp_path / "n1", "--config", str(tmp_path / "node.toml"), *FLAGS) as address:
        refused = raftlog("snapshot", address)
        assert (refused.code, "waits for `raftlog init`" in refused.error) == (1, True)
        assert raftlog("init", address).code == 0
        assert raftlog("kv", "put", "a", "1", "--node", address).code == 0
        taken = raftlog("snapshot", address, "--json")
        partly = raftlog("snapshot", address, "127.0.0.1:1")
        assert (partly.code, "no node responds at 127.0.0.1:1" in partly.error) == (1, True)
        (row,) = json.loads(raftlog("status", address, "--json").out)["nodes"]
    assert row["retention"] == {
        "entries": 5,
        "bytes": 3 << 20,
        "age": 500_000,
        "keep_entries": 0,
        "keep_bytes": 1024,
        "keep_age": 7_500_000,
        "most_bytes": 2 << 30,
        "event_bytes": 64 << 20,
    }
    (snapshot,) = json.loads(taken.out)["snapshots"]
    assert snapshot["index"] >= 2
    assert (taken.code, snapshot["node"], snapshot["group"]) == (0, "n1", 0)
    assert row["snapshot"] >= snapshot["index"]
    assert (tmp_path / "n1" / f"{snapshot['id']}.0001.part").stat().st_size == snapshot["bytes"]


def test_help_shows_the_defaults_of_retention(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["serve", "--help"]) == 0
    shown = " ".join(capsys.readouterr().out.split())
    default = Retention()
    assert (default.bytes, default.keep_bytes, default.most_bytes) == (64 << 20, 16 << 20, 1 << 30)
    for flag, words in (
        ("--snapshot-entries", f"[default: {default.entries}"),
        ("--snapshot-bytes", "[default: 64 MiB]"),
        ("--snapshot-age", f"[default: {default.age // 1_000_000}"),
        ("--keep-entries", f"[default: {default.keep_entries}"),
        ("--keep-bytes", "[default: 16 MiB]"),
        ("--keep-age", f"[default: {default.keep_age // 1_000_000}"),
        ("--most-bytes", "[default: 1 GiB]"),
    ):
        assert words in shown.partition(flag)[2].partition(" --")[0]
