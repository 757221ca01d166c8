"""Lets tests use the commands that `pyproject.toml` declares, also where an older raftlog is installed."""

import tomllib
from collections.abc import Iterator
from importlib.metadata import EntryPoint

import pytest

from raftlog.cli import plugins
from tests.cli.running import ROOT


@pytest.fixture(scope="session", autouse=True)
def declared_commands() -> Iterator[None]:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    declared = [
        EntryPoint(*each, plugins.PLUGINS) for each in project["entry-points"][plugins.PLUGINS].items()
    ]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(plugins, "entry_points", lambda group: declared)
        yield
