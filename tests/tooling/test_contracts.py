"""Each import contract refuses the imports that it forbids."""

import pathlib
import re
import sys
import tomllib

import pytest

from tests.support import ROOT
from tests.support.processes import run_program
from tests.tooling.check import IMPORT_LINTER

# A small project of the real shape in which nothing is forbidden; each breach below adds one line to it.
PROJECT_FILES = {
    "raftlog/__init__.py": "",
    "raftlog/cli.py": "import raftlog.server",
    "raftlog/testing.py": "import raftlog.storage, raftlog.transport",
    "raftlog/server/__init__.py": "import raftlog.server.services, raftlog.node, raftlog.pb.raft_pb2",
    "raftlog/server/services.py": "import raftlog.pb.raft_pb2",
    "raftlog/admin.py": "import raftlog.client",
    "raftlog/client.py": "",
    "raftlog/node.py": "import raftlog.storage, raftlog.transport.peer.codec, raftlog.core.raft",
    "raftlog/storage/__init__.py": "import raftlog.core.ids",
    "raftlog/transport/__init__.py": "",
    "raftlog/transport/peer/__init__.py": "",
    "raftlog/transport/peer/codec.py": "import raftlog.pb.raft_pb2",
    "raftlog/machine/__init__.py": "",
    "raftlog/machine/atomic.py": "",
    "raftlog/machine/saving/__init__.py": "",
    "raftlog/machine/saving/strategy.py": "",
    "raftlog/sql/__init__.py": "import raftlog.node",
    "raftlog/sql/machine.py": "",
    "raftlog/recovery/__init__.py": "import raftlog.sql",
    "raftlog/recovery/backup.py": "",
    "raftlog/shards/__init__.py": "",
    "raftlog/shards/placer.py": "",
    "raftlog/deploy/__init__.py": "",
    "raftlog/deploy/standby.py": "",
    "raftlog/past/__init__.py": "",
    "raftlog/past/levels.py": "",
    "raftlog/past/state_search.py": "import raftlog.machine",
    "raftlog/core/__init__.py": "import raftlog.past.levels",
    "raftlog/core/raft.py": "import raftlog.core.state.log, raftlog.core.roles.leader, raftlog.core.roles.follower",
    "raftlog/core/roles/__init__.py": "",
    "raftlog/core/roles/follower.py": "import raftlog.core.roles.role",
    "raftlog/core/roles/leader.py": "import raftlog.core.roles.role",
    "raftlog/core/roles/role.py": "import raftlog.core.entry",
    "raftlog/core/state/__init__.py": "",
    "raftlog/core/state/log.py": "import raftlog.core.entry",
    "raftlog/core/leadership/__init__.py": "",
    "raftlog/core/leadership/progress.py": "",
    "raftlog/core/entry.py": "import raftlog.core.ids",
    "raftlog/core/ids.py": "",
    "raftlog/pb/__init__.py": "",
    "raftlog/pb/raft_pb2.py": "",
    "statemachines/__init__.py": "",
    "statemachines/kv.py": "from raftlog import command",
    "jepsen_like/__init__.py": "import statemachines, raftlog.core.raft",
    "jepsen_like/sim/__init__.py": "",
    "jepsen_like/sim/explore/__init__.py": "",
    "jepsen_like/sim/invariants/__init__.py": "",
}

BREACHES = [
    ("raftlog/client.py", "import statemachines", "raftlog.client -> statemachines (l.2)"),
    ("statemachines/kv.py", "import jepsen_like", "statemachines.kv -> jepsen_like (l.2)"),
    ("statemachines/kv.py", "from raftlog.machine import command", "raftlog.machine (l.3, l.4)"),
    ("statemachines/kv.py", "from raftlog import machine", "raftlog.machine (l.3, l.4)"),
    (
        "jepsen_like/__init__.py",
        "import raftlog.pb.raft_pb2",
        "jepsen_like is not allowed to import raftlog.pb",
    ),
    ("raftlog/node.py", "import raftlog.testing", "raftlog.node -> raftlog.testing (l.2)"),
    ("raftlog/node.py", "import raftlog.server", "raftlog.node -> raftlog.server (l.3)"),
    ("raftlog/node.py", "import raftlog.pb", "raftlog.node -> raftlog.pb (l.4)"),
    (
        "raftlog/client.py",
        "import raftlog.admin",
        "raftlog.client -> raftlog.admin (l.3)",
    ),
    ("raftlog/storage/__init__.py", "import raftlog.transport", "raftlog.storage -> raftlog.transport (l.2)"),
    ("raftlog/core/raft.py", "import raftlog.machine", "raftlog.core.raft -> raftlog.machine (l.2)"),
    ("raftlog/core/raft.py", "import raftlog.pb", "raftlog.core.raft -> raftlog.pb (l.3)"),
    (
        "raftlog/core/state/log.py",
        "import raftlog.core.leadership.progress",
        "core.state.log -> raftlog.core.leadership.progress (l.2)",
    ),
    (
        "raftlog/core/state/log.py",
        "import raftlog.core.roles.role",
        "core.state.log -> raftlog.core.roles.role (l.3)",
    ),
    (
        "raftlog/core/roles/follower.py",
        "import raftlog.core.roles.leader",
        "roles.follower -> raftlog.core.roles.leader",
    ),
    (
        "raftlog/core/roles/role.py",
        "import raftlog.core.roles.leader",
        "roles.role -> raftlog.core.roles.leader",
    ),
    (
        "raftlog/core/entry.py",
        "import raftlog.core.state.log",
        "raftlog.core.entry -> raftlog.core.state.log (l.2)",
    ),
    ("raftlog/admin.py", "import raftlog.machine.atomic", "raftlog.admin -> raftlog.machine.atomic (l.2)"),
    (
        "raftlog/machine/saving/strategy.py",
        "import raftlog.past.state_search",
        "saving.strategy -> raftlog.past.state_search (l.2)",
    ),
    ("raftlog/server/services.py", "import raftlog.shards", "raftlog.server.services -> raftlog.shards (l."),
    ("raftlog/recovery/backup.py", "import raftlog.deploy.standby", "backup -> raftlog.deploy.standby (l.2)"),
    ("raftlog/past/state_search.py", "import raftlog.cli", "raftlog.past.state_search -> raftlog.cli (l.2)"),
    ("raftlog/core/sundries.py", "", "not listed as layers:\n\n- raftlog.core.sundries"),
]
"""A line that is added to a file, and the linter's expected message."""


def check_contracts(root: pathlib.Path) -> tuple[bool, str]:
    """Return whether the import contracts hold for the project in `root`, and the linter's output."""
    (root / "pyproject.toml").write_bytes((ROOT / "pyproject.toml").read_bytes())
    command = [sys.executable, "-P", "-c", "import sys; sys.path.insert(0, '.'); " + IMPORT_LINTER]
    command += ["--no-logo", "--no-cache"]
    done = run_program(command, cwd=root)
    assert "Contracts: " in done.stdout, f"the linter did not run: {done.stdout}{done.stderr}"
    return done.returncode == 0, done.stdout


@pytest.fixture
def project(tmp_path: pathlib.Path) -> pathlib.Path:
    for path, text in PROJECT_FILES.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text + "\n")
    # The contract against circles names packages, and the linter refuses names that do not exist.
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    for name in (name for contract in contracts for name in contract.get("ancestors", ())):
        for package in (name.rsplit(".", up)[0] for up in range(name.count(".") + 1)):
            init = tmp_path / package.replace(".", "/") / "__init__.py"
            init.parent.mkdir(parents=True, exist_ok=True)
            init.touch()
    return tmp_path


@pytest.mark.medium
def test_the_project_keeps_its_import_contracts(project: pathlib.Path) -> None:
    held, sentences = check_contracts(project)
    assert held, sentences


@pytest.mark.medium
def test_every_broken_import_contract_is_named(project: pathlib.Path) -> None:
    for path, line, _ in BREACHES:
        with (project / path).open("a") as module:
            module.write(line + "\n")
    held, sentences = check_contracts(project)
    assert not held
    assert [(path, line) for path, line, sentence in BREACHES if sentence not in sentences] == [], sentences


def test_no_test_file_is_imported() -> None:
    imports = re.compile(r"^ *(?:from|import) tests\b[\w., ]*?(?:\([^)]*?)?\b(test_\w+)", re.MULTILINE)
    found = [
        f"{path.relative_to(ROOT)} imports {name}"
        for path in sorted(ROOT.glob("tests/**/*.py"))
        for name in imports.findall(path.read_text(encoding="utf-8"))
        if name != path.stem  # a script that a test runs may import that test's file
    ]
    assert not found, "move what test files share to tests/support/, or to a module in their folder"
