"""A library that lacks a feature rejects SQL state machines when they are loaded, and no other class."""

import sqlite3
from pathlib import Path

import pytest

from raftlog.server.machine_loader import BadMachine, load_machine
from raftlog.sql.requirements import require_sqlite


@pytest.mark.parametrize("missing", ["sqlite_schema", "json_array", "pragma_function_list", "serialize"])
def test_an_old_library_is_named_with_the_needed_release(missing, monkeypatch):
    class Older(sqlite3.Connection):
        def execute(self, sql, *parameters):
            return super().execute(sql.replace(missing, "unknown"), *parameters)

        def __getattribute__(self, name):
            return super().__getattribute__(name.replace(missing, "unknown"))

    monkeypatch.setattr(sqlite3, "Connection", Older)
    require_sqlite.cache_clear()
    with pytest.raises(
        BadMachine, match=rf"cannot be served: .* 3\.37 .* has SQLite {sqlite3.sqlite_version}"
    ):
        load_machine("statemachines.sql:Sql")
    assert load_machine("statemachines.kv:KeyValue").name == "KeyValue"


@pytest.mark.parametrize("minor, warnings", [(36, 1), (37, 0)])
def test_an_old_release_with_all_features_warns_once(minor, warnings, monkeypatch, caplog):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, minor, 0))
    require_sqlite.cache_clear()
    load_machine("statemachines.sql:Sql")
    assert caplog.text.count("replicas can diverge") == warnings


def test_no_source_calls_the_replaceable_connect():
    """Tracers replace `sqlite3.connect` with a function that returns a proxy, and programs with the driver's."""
    root = Path(__file__).parents[3]
    files = [file for package in ("raftlog", "statemachines") for file in (root / package).rglob("*.py")]
    assert files
    assert [file for file in files if "sqlite3.connect(" in file.read_text()] == []
