"""The folders with the user's modules: watching them for saved files, and finding a class that has moved."""

import ast
import asyncio
import os
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from importlib.util import decode_source
from itertools import islice
from pathlib import Path

from raftlog.client.cluster_file import FILE
from raftlog.machine.code.sources import Source
from raftlog.util.files.file_watcher import FileState, WatchedFiles, file_state

_MAX_FOLDERS = 2_000
"""Limits the search in a working directory such as the home directory. The class's own folders are always watched."""
_SKIPPED_NAMES = {"__pycache__", "node_modules"}
_FOREIGN_MARKS = ("pyvenv.cfg", "conda-meta", FILE)
"""The files that mark a folder as an environment or as a cluster's directory."""
_POLL_SECONDS = 0.1
_SCAN_SHARE = 0.02
"""The max share of a processor for scanning folders. A large project is scanned less often."""
_QUIET_SECONDS = 0.02
"""How long no further module must change, since an editor saves in several steps."""
_MAX_QUIET_WAITS = 15

_Listing = set[tuple[str, FileState | None]]


class Project:
    """Watches the folders from which the user's modules are imported, and the working directory.

    The files are polled. The operating system's notifications get lost in silence: at the limit of watches, when their
    queue overflows, and in the shared folders of containers and WSL.
    """

    def __init__(self) -> None:
        self._working_directory = os.getcwd()
        self.roots = [self._working_directory]
        """The folders that hold the top-level modules and packages."""
        self.saved = asyncio.Event()
        """Set when a module may have changed. The owner clears the event."""
        self._modules = _Modules(())
        self._listings: dict[str | Path, _Listing] = {}

    def follow(self, sources: Sequence[Source]) -> None:
        """Watch these modules too, wherever they are. A file that already differs from its source counts as saved."""
        self._modules = _Modules(sources)
        roots = (
            Path(each.file).absolute().parents[each.name.count(".") + each.is_package] for each in sources
        )
        self.roots = list(dict.fromkeys([*map(str, roots), *self.roots]))

    def short_name(self, file: str) -> str:
        return file.removeprefix(f"{self._working_directory}/")

    async def watch(self) -> None:
        """Set `saved` after each change of a module, until cancelled."""
        scan_at = 0.0
        while True:
            has_changed = False
            if time.monotonic() >= scan_at:
                has_changed, cost = await asyncio.to_thread(self._scan, self.roots, self._modules.files)
                scan_at = time.monotonic() + cost / _SCAN_SHARE
            for _ in range(_MAX_QUIET_WAITS):
                if not await asyncio.to_thread(self._modules.have_changed):
                    break
                has_changed = True
                await asyncio.sleep(_QUIET_SECONDS)
            if has_changed:
                self.saved.set()
            await asyncio.sleep(_POLL_SECONDS)

    def _scan(self, roots: Sequence[str], imported: Sequence[Path]) -> tuple[bool, float]:
        """Return whether a module outside `imported` has come, gone or changed, and the scan's processor time.

        Such a module may be what a failed import has lacked, or the new place of a class.
        """
        began, previous = time.thread_time(), self._listings
        # A listing for each root and folder, so that the files of a new one do not count as saved.
        listings = self._listings = {root: _list_modules(package_folders([root])) for root in roots}
        listings |= {folder: _list_modules([folder]) for folder in {file.parent for file in imported}}
        changed = {
            file for key in listings.keys() & previous.keys() for file, _ in listings[key] ^ previous[key]
        }
        return bool(changed - set(map(str, imported))), time.thread_time() - began


class _Modules:
    """The files that a class imports. Their texts are compared too, as some file systems keep whole seconds only."""

    def __init__(self, sources: Sequence[Source]) -> None:
        self._paths = [Path(each.file).absolute() for each in sources]
        self.files = [*self._paths, *(Path(os.path.realpath(path)) for path in self._paths)]
        """The files, and the targets of those that are symbolic links."""
        self._watched = WatchedFiles(self._paths)
        self._texts: list[str | None] = [each.text.rstrip("\n") for each in sources]

    def have_changed(self) -> bool:
        """Return whether a file was written since the last call."""
        previous, self._texts = self._texts, list(map(_read_module, self._paths))
        return self._watched.have_changed() or previous != self._texts


def _read_module(file: Path) -> str | None:
    try:
        return decode_source(file.read_bytes()).rstrip("\n")
    except OSError, SyntaxError, ValueError, LookupError:
        return None


def _list_modules(folders: Iterable[Path]) -> _Listing:
    listing: _Listing = set()
    for folder in folders:
        with suppress(OSError), os.scandir(folder) as entries:
            modules = (
                each for each in entries if each.name.endswith(".py") and not each.name.startswith(".")
            )
            listing.update((each.path, file_state(each)) for each in modules)
    return listing


def package_folders(roots: Sequence[str]) -> list[Path]:
    """Return the folders in which modules can be imported from `roots`, the shallow ones first."""

    def walk() -> Iterator[Path]:
        folders = list(map(Path, roots))
        for folder in folders:
            yield folder
            with suppress(OSError), os.scandir(folder) as entries:
                folders += sorted(Path(entry) for entry in entries if _may_be_package(entry))

    return list(dict.fromkeys(islice(walk(), _MAX_FOLDERS)))


def _may_be_package(path: os.PathLike[str]) -> bool:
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
                    each for each in ast.parse(file.read_bytes()).body if isinstance(each, ast.ClassDef)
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
