"""Finds the cluster of a program that names none.

The order is `RAFTLOG_TEST_CLUSTER`, then `RAFTLOG_NODES`, then the nearest `pyproject.toml` with `[tool.raftlog]`.
Tests ignore `RAFTLOG_NODES` and the developer's own project, so that they cannot reach a real cluster.
"""

import os
import shlex
import stat
import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from raftlog.client.cluster_file import copy_warning
from raftlog.transport.address import BadAddress
from raftlog.transport.tls import TlsFiles
from raftlog.util.text import NotText, decode_text

NODES_VARIABLE: Final = "RAFTLOG_NODES"
"""Names a cluster by its addresses, with commas between them, or by the directory of a local cluster."""
TEST_CLUSTER_VARIABLE: Final = "RAFTLOG_TEST_CLUSTER"
"""Names a test's cluster like `NODES_VARIABLE`, or as the JSON of a `FoundCluster`. Subprocesses inherit it."""
TEST_FOLDERS_VARIABLE: Final = "RAFTLOG_TEST_FOLDERS"
"""Has the folders of the test run as JSON while pytest runs. The projects around and in them are the developer's."""
PROJECT_FILE: Final = "pyproject.toml"
DEFAULT_DIRECTORY: Final = ".raftlog"


class NoCluster(BadAddress):
    """Nothing names a cluster that the program may use."""


class FoundCluster(msgspec.Struct, frozen=True):
    """A cluster's addresses with commas between them, or its directory, and the TLS settings of a test's cluster."""

    target: str
    is_directory: bool = False
    tls: dict[str, str] | None = None
    """Empty for a test's cluster without TLS. With None, the environment decides."""

    def tls_files(self) -> TlsFiles | None:
        """Return the `TlsFiles` whose arguments are in `tls`."""
        if not self.tls:
            return None
        ca, cert, key = (Path(self.tls[name]) if name in self.tls else None for name in ("ca", "cert", "key"))
        assert ca is not None, "TLS needs an authority"
        return TlsFiles(ca, cert, key, token=self.tls.get("token", ""))


@dataclass(frozen=True, slots=True)
class Project:
    """A folder whose `pyproject.toml` has the table `[tool.raftlog]`."""

    root: Path
    settings: Mapping[str, object]
    """The table, whose keys are flags of `raftlog cluster`."""

    @property
    def file(self) -> Path:
        return self.root / PROJECT_FILE

    @property
    def directory(self) -> Path:
        """The directory of the project's local cluster. Raises BadAddress."""
        name = self.settings.get("dir", DEFAULT_DIRECTORY)
        if not isinstance(name, str) or not name.strip() or "\0" in name:
            raise BadAddress(
                f'{self.file}: `dir` in [tool.raftlog] must be a path, such as "{DEFAULT_DIRECTORY}"'
            )
        return self.root / os.path.expanduser(name)

    def package_around(self, path: Path) -> Path | None:
        """Return the folder of this project's Python package that contains a path, if there is such a package."""
        root = self.root.resolve()
        folders = (folder for folder in path.resolve().parents if root in folder.parents)
        return next((folder for folder in folders if (folder / "__init__.py").exists()), None)

    def overlaps(self, folder: str) -> bool:
        """Return whether the project lies in a folder, or the folder in the project."""
        root = self.root.resolve()
        return root.is_relative_to(folder) or Path(folder).is_relative_to(root)


def find_project(start: Path | None = None) -> Project | None:
    """Return the nearest project in or above a folder, by default the working directory.

    Raises:
        BadAddress: a `pyproject.toml` that mentions `tool.raftlog` is malformed.
    """
    try:
        start = start or Path.cwd()
    except OSError:  # the working directory was deleted
        return None
    for folder in (start, *start.parents):
        try:
            if folder != start and folder.stat().st_mode & stat.S_ISVTX:
                return None  # in a folder such as /tmp, any user could name a class to run
            content = (folder / PROJECT_FILE).read_bytes()
        except OSError:
            continue
        if (settings := _settings_in(content, folder / PROJECT_FILE)) is not None:
            return Project(folder, settings)
    return None


def find_cluster() -> FoundCluster:
    """Return the cluster that `RAFTLOG_NODES` names, or else the project's. A test gets only a cluster of its own.

    Raises:
        NoCluster: there is no such cluster. The message says how to name one.
        BadAddress: the project's file is malformed.
    """
    # In a test, nothing shows who has set `NODES_VARIABLE`: the application may load a `.env` file at any time.
    test_folders = _test_folders()
    is_test = test_folders is not None
    for variable in (TEST_CLUSTER_VARIABLE,) if is_test else (TEST_CLUSTER_VARIABLE, NODES_VARIABLE):
        if (named := os.environ.get(variable, "").strip()).startswith("{"):
            return msgspec.json.decode(named, type=FoundCluster)
        if named:
            return FoundCluster(named, is_directory=":" not in named)
    project = find_project()
    if test_folders is not None and (project is None or any(map(project.overlaps, test_folders))):
        raise NoCluster(
            "this test has no cluster, and must not reach your own: request the fixture `raft_cluster` before the "
            f"client opens, give the client its addresses, or set {TEST_CLUSTER_VARIABLE}. "
            f"Tests ignore {NODES_VARIABLE}"
        )
    if project is None:
        raise NoCluster(
            f"no cluster is named: give the addresses of its nodes, set {NODES_VARIABLE}, or work in a project whose "
            f"{PROJECT_FILE} has [tool.raftlog], such as one from `raftlog new`"
        )
    if (warning := copy_warning(project.directory)) is not None:
        raise NoCluster(warning)
    return FoundCluster(str(project.directory), is_directory=True)


def directory_flag(directory: Path) -> str:
    """Return ` --dir DIRECTORY` for a command to suggest, or "" if the command finds that directory by itself."""
    with suppress(BadAddress):
        if (found := find_cluster()).is_directory and Path(found.target).resolve() == directory.resolve():
            return ""
    return f" --dir {shlex.quote(str(directory))}"


def start_command(directory: Path) -> str:
    """Return the command that starts a local cluster in a directory."""
    with suppress(BadAddress):
        if (project := find_project()) is not None and project.directory.resolve() == directory.resolve():
            return "raftlog cluster"
    return f"raftlog cluster --dir {shlex.quote(str(directory))}"


def _test_folders() -> list[str] | None:
    """Return the folders that the pytest plugin has recorded, or None outside tests."""
    if recorded := os.environ.get(TEST_FOLDERS_VARIABLE):
        return msgspec.json.decode(recorded, type=list[str])
    # Without the plugin, nothing shows which projects are a test's own.
    return [os.sep] if "pytest" in sys.modules and "PYTEST_VERSION" in os.environ else None


def _settings_in(content: bytes, file: Path) -> Mapping[str, object] | None:
    """Return the table `[tool.raftlog]` of a project file, or None. A file without it may be malformed."""
    import tomllib

    text = ""
    try:
        tool = tomllib.loads(text := decode_text(content)).get("tool")
    except (NotText, tomllib.TOMLDecodeError, RecursionError) as error:
        if "tool.raftlog" in text or b"tool.raftlog" in content:
            raise BadAddress(f"{file} is not valid TOML: {error}") from None
        return None
    settings = tool.get("raftlog") if isinstance(tool, dict) else None
    if settings is not None and not isinstance(settings, dict):
        raise BadAddress(f"{file}: tool.raftlog must be a table, as in [tool.raftlog]")
    return settings
