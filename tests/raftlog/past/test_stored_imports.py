"""Stored sources may use the paths, names and methods of their day. Each load has a process, which it changes."""

import subprocess
import sys
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name

import msgspec
import pytest

from raftlog.deploy.old_code.source_store import StoredClass, StoredModule
from raftlog.machine.code.sources import digest_of
from raftlog.past.stored_imports import NAMES, PATHS
from tests.support import ROOT
from tests.support.processes import run_program

pytestmark = pytest.mark.medium

IMPORTS = """
import raftlog.cluster
from raftlog import ArchiveError, ConverterWarning, KeepsTimes, Machine
from raftlog.operations.members import View

class Old(Machine):
    def later(self):
        from statemachines.kv_watch import load_prefix
        return load_prefix
"""

METHODS = """
from raftlog import *
from tests.raftlog.machine.protocol_machines import Plain, Present

class Old(Present):
    def _use_folder(self, folder):
        super()._use_folder(folder / "later")

    def _leave_out(self, gap):
        super()._leave_out(gap * 2)

    def _common(self):
        yield from super()._common()
        yield b"more"

class First(Plain):
    protocol = FollowsVersion

    def _reach_version(self, version):
        super()._reach_version(version)

    def _write_shared(self, view):
        yield b"shared"

    def _restore_shared(self, chunks, version):
        pass
"""


def run(program: str) -> subprocess.CompletedProcess[str]:
    return run_program([sys.executable, "-c", program], cwd=ROOT)


def store(tmp_path: Path, module: str, source: str) -> str:
    """Store `source` as a module, and return an expression that loads its class `Old`."""
    folder = tmp_path / digest_of([(module, source)]).hexdigest()
    folder.mkdir()
    (folder / f"{module}.py").write_text(source)
    stored = StoredModule(module, str(tmp_path / f"{module}.py"), is_package=False)
    (folder / "class.json").write_bytes(msgspec.json.encode(StoredClass(module, "Old", (stored,))))
    return f"load_stored_class(Path({str(folder)!r}))"


def check_stored(tmp_path: Path, source: str, checks: str, earlier: str = "") -> None:
    """Run `checks` in a process that has loaded `source` as the module `old`, perhaps after an `earlier` source."""
    done = run(
        "from pathlib import Path\n"
        "from raftlog.deploy.old_code.source_store import load_stored_class\n"
        f"{earlier and store(tmp_path, 'earlier', earlier)}\n"
        f"Old = {store(tmp_path, 'old', source)}\n"
        f"import old, raftlog.extend\n{checks}"
    )
    assert done.returncode == 0, done.stderr


def test_a_stored_class_imports_the_names_of_its_release(tmp_path: Path) -> None:
    check_stored(
        tmp_path,
        IMPORTS,
        "assert raftlog.cluster.LocalCluster is raftlog.LocalCluster\n"
        "assert old.KeepsTimes is raftlog.extend.KeepsTimes\n"
        "assert Old().later().__module__ == 'statemachines.kv.watch'\n"
        "assert not hasattr(raftlog, 'never_existed')",
    )


@pytest.mark.parametrize("earlier", ["", IMPORTS], ids=["first", "second"])
def test_a_stored_class_has_the_protocols_of_its_retired_methods(tmp_path: Path, earlier: str) -> None:
    check_stored(
        tmp_path,
        METHODS,
        "machine, first = Old(), old.First()\n"
        "machine.use_scratch_folder(Path('there'))\n"
        "machine.shift_times(4)\n"
        "assert (machine.folder, machine.calls) == (Path('there/later'), (8,))\n"
        "assert [list(pieces) for _, pieces in machine.state_parts(b'', 'quick')] == [[b'quick', b'more']]\n"
        "assert isinstance(first, first.protocol) and isinstance(first, raftlog.SharesFiles)\n"
        "assert (first.snapshot_version(2), first.dropped_bytes) == (3, 0)",
        earlier,
    )


@pytest.mark.parametrize("statement", ["import raftlog.cluster", "from raftlog import KeepsTimes"])
def test_other_programs_do_not_get_these_names(statement: str) -> None:
    done = run(f"import raftlog.deploy.old_code.source_store\n{statement}")
    assert done.stderr.splitlines()[-1].startswith(("ModuleNotFoundError", "ImportError"))


def test_every_present_place_exists() -> None:
    assert all(map(import_module, PATHS.values()))
    assert all(map(resolve_name, NAMES.values()))
