"""The folders with the user's modules: watching them for saved files, and finding a class that has moved."""

import ast
import asyncio
import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from enum import Enum
from importlib.util import decode_source
from itertools import islice
from pathlib import Path

from raftlog.client.cluster_file import FILE, ClusterFailed
from raftlog.machine.code.sources import Source
from raftlog.util.syntax_trees import parse_source

_MAX_FOLDERS = 2_000
"""Limits the search in a working directory such as the home directory. The class's own folders are always watched."""
_SKIPPED_NAMES = {"__pycache__", "node_modules"}
_FOREIGN_MARKS = ("pyvenv.cfg", "conda-meta", FILE)
"""The files that mark a folder as an environment or as a cluster's directory."""
_QUIET_MS = 20
"""How long no further file must change, since an editor saves in several steps."""
_MAX_DELAY_MS = 300
"""Limits that wait beside a file that is written all the time, such as a log."""


class Project:
    """Watches the folders from which the user's modules are imported, and the working directory.

    Folders are watched one by one: a recursive watch would also cover environments and the nodes' busy files.
    """

    def __init__(self) -> None:
        self.roots = [os.getcwd()]
        """The folders that hold the top-level modules and packages."""
        self.saved = asyncio.Event()
        """Set when a module may have changed. The owner clears the event."""
        self._sources: Sequence[Source] = ()
        self._folders: set[Path] = set()
        self._is_outdated = asyncio.Event()

    def follow(self, sources: Sequence[Source]) -> None:
        """Watch these modules too, wherever they are."""
        self._sources = sources
        roots = (
            Path(each.file).absolute().parents[each.name.count(".") + each.is_package] for each in sources
        )
        self.roots = list(dict.fromkeys([*map(str, roots), *self.roots]))
        if not self._own_folders() <= self._folders:
            self._is_outdated.set()

    def short_name(self, file: str) -> str:
        return file.removeprefix(f"{os.getcwd()}/")

    async def watch(self) -> None:
        """Set `saved` after each change of a module, until cancelled. Raises ClusterFailed."""
        from watchfiles import awatch  # the spare processes do not need it

        while True:
            # The callback runs once the watch has begun, and finds what was saved before that.
            asyncio.get_running_loop().call_soon(self._compare_files)
            # For a folder that is missing, the nearest parent reports its return.
            wanted = (*package_folders(self.roots), *self._own_folders())
            self._folders = {next(filter(Path.is_dir, (each, *each.parents))) for each in wanted}
            self._is_outdated.clear()
            try:
                async for changes in awatch(
                    *self._folders,
                    watch_filter=self._is_relevant,
                    debounce=_MAX_DELAY_MS,
                    step=_QUIET_MS,
                    stop_event=self._is_outdated,
                    recursive=False,
                    ignore_permission_denied=True,
                ):
                    self.saved.set()
                    if any(not path.endswith(".py") for _, path in changes):  # a folder has come or gone
                        self._is_outdated.set()
            except FileNotFoundError:  # a folder has just been deleted
                await asyncio.sleep(_MAX_DELAY_MS / 1000)
            except (OSError, RuntimeError) as error:
                raise ClusterFailed(
                    f"the files cannot be watched: {error}. Set WATCHFILES_FORCE_POLLING=1 to poll them instead"
                ) from error

    def _own_folders(self) -> set[Path]:
        files = (
            path for each in self._sources for path in (Path(each.file).absolute(), Path(each.file).resolve())
        )
        return {file.parent for file in files if file.parent.is_dir()}

    def _is_relevant(self, change: Enum, path: str) -> bool:
        file = Path(path)
        is_module = file.suffix == ".py" and not file.name.startswith(".")
        leads_to_root = any(Path(root).is_relative_to(file) for root in self.roots)
        is_folder = leads_to_root or file in self._folders or _may_be_package(file)
        return is_module or (is_folder and change.name != "modified")

    def _compare_files(self) -> None:
        for source in self._sources:
            with suppress(OSError, SyntaxError, ValueError):
                if decode_source(Path(source.file).read_bytes()).rstrip("\n") == source.text.rstrip("\n"):
                    continue
            self.saved.set()


def package_folders(roots: Sequence[str]) -> list[Path]:
    """Return the folders in which modules can be imported from `roots`, the shallow ones first."""

    def walk() -> Iterator[Path]:
        folders = list(map(Path, roots))
        for folder in folders:
            yield folder
            with suppress(OSError), os.scandir(folder) as entries:
                folders += sorted(Path(entry) for entry in entries if _may_be_package(entry))

    return list(dict.fromkeys(islice(walk(), _MAX_FOLDERS)))


def _may_be_package(path: "os.PathLike[str]") -> bool:
    name = os.path.basename(path)
    if not name.isidentifier() or name in _SKIPPED_NAMES or not os.path.isdir(path) or os.path.islink(path):
        return False
    return not any(os.path.exists(os.path.join(path, mark)) for mark in _FOREIGN_MARKS)


def find_classes(roots: Sequence[str], names: Sequence[str], changed_after: float) -> list[str]:
    """Return the `module:Class` of the classes that are called, or set `name` to, one of `names`. Imports nothing.

    Only files that were written or renamed after `changed_after` count, so that an old copy of a class is not found.
    """
    found: dict[Path, list[str]] = {}
    for root in roots:
        for file in (file for folder in package_folders([root]) for file in sorted(folder.glob("*.py"))):
            with suppress(OSError, SyntaxError, ValueError):
                if file in found or file.stat().st_ctime < changed_after or not file.stem.isidentifier():
                    continue
                module = ".".join(file.relative_to(root).with_suffix("").parts).removesuffix(".__init__")
                classes = (
                    each for each in parse_source(file.read_bytes()).body if isinstance(each, ast.ClassDef)
                )
                found[file] = [f"{module}:{each.name}" for each in classes if set(names) & _names_of(each)]
    return [spec for specs in found.values() for spec in specs]


def _names_of(definition: ast.ClassDef) -> set[object]:
    names: set[object] = {definition.name}
    for statement in definition.body:
        match statement:
            case ast.Assign([ast.Name("name")], ast.Constant(name)):
                names.add(name)
            case _:
                pass
    return names
