"""The package `raftlog`: it imports no gRPC at first, has the installed version, and keeps former import paths."""

import importlib.metadata
import subprocess
import sys
from pathlib import Path

import raftlog


def modules_after(statement: str) -> set[str]:
    """The names of all modules a fresh interpreter has loaded after `statement`."""
    script = f"import sys\n{statement}\nprint('\\n'.join(sys.modules))"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    return set(done.stdout.split())


def test_importing_raftlog_imports_no_grpc() -> None:
    loaded = modules_after("import raftlog")
    assert not loaded & {"grpc", "uvloop"}


def test_the_package_and_the_changelog_have_the_version() -> None:
    changelog = (Path(__file__).parents[1] / "CHANGELOG.md").read_text(encoding="utf-8")
    assert changelog.partition("\n## ")[2].startswith(f"{raftlog.__version__}\n")
    assert raftlog.__version__ == importlib.metadata.version("raftlog")


def test_former_import_paths_lead_to_the_present_modules() -> None:
    modules_after(
        "from jepsen_like.cluster.blocking import raft_cluster  # the first import: raftlog is not loaded yet\n"
        "from importlib import import_module\n"
        "from raftlog.moved import MOVED\n"
        "for old, new in MOVED.items(): assert import_module(old) is import_module(new), old\n"
    )
