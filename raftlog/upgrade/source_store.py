"""Stores a state machine's source code in the data directory, to compare a changed class with the old one.

    code/<fingerprint>/class.json       the module and name of the class, and the list of stored modules
    code/<fingerprint>/<module>.py      the source of each module
    code/<fingerprint>/last-run         empty; modified whenever the class starts

Groups other than 0 use `code-<group>`. Every node routes the calls of a sharded state machine, even without a replica,
and keeps that class in `code-shards-<first group>` too. A node stores the sources once the class has passed its
checks.
"""

import os
import re
import shutil
import sys
from collections.abc import Sequence
from contextlib import suppress
from copy import copy
from difflib import SequenceMatcher
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_loader
from pathlib import Path
from types import ModuleType

import msgspec

from raftlog.core.group_list import GroupList
from raftlog.core.ids import META_GROUP, GroupId, NodeId
from raftlog.machine.applying.fingerprint import digest_of, sources
from raftlog.machine.state_machine import StateMachine
from raftlog.util.fsync import sync_file
from raftlog.util.stray_files import list_folder
from raftlog.util.worker import importing_machine

FOLDER = "code"
_SHARDS_FOLDER = f"{FOLDER}-shards"
_INDEX = "class.json"
_LAST_RUN = "last-run"
_FINGERPRINT = re.compile("[0-9a-f]{16}")
_UNFINISHED = "unfinished"
_MAX_CLASSES = 5
"""The max number of stored classes. The least recently run class is removed first."""
_EXCLUDED_PACKAGES = ("statemachines", "jepsen_like", "__main__")
"""The packages that are not stored, because they are not the user's code or cannot be imported again."""


class StoredModule(msgspec.Struct, frozen=True):
    """A module whose source is stored."""

    name: str
    file: str
    """The module's original path, which the module may need in order to find its data files."""
    is_package: bool


class StoredClass(msgspec.Struct, frozen=True):
    """The content of `class.json`: a state machine's class, and the modules that it consists of."""

    module: str
    path: str
    """The qualified name of the class within its module."""
    modules: tuple[StoredModule, ...]
    have_run: tuple[str, ...] = ()
    """Each class of these sources that has run, as `module:name`. Empty if an earlier release has stored them."""


class CodeUnusable(Exception):
    """The stored sources are damaged or can no longer be imported. The message says why."""


class SourceStore:
    """The stored sources of one group's classes, and the sources of the class that is about to run.

    Invariant: a folder named after a fingerprint is complete, because it gets that name by an atomic rename.
    """

    def __init__(self, directory: Path, machine: type[StateMachine], group: GroupId = META_GROUP) -> None:
        """Collect the sources of `machine`. `directory` is the node's data directory."""
        self._folder = _folder_of(directory, group)
        self._machine = machine
        self._spec = f"{machine.__module__}:{machine.__qualname__}"
        self._sources = _users_sources(machine)
        texts = [(module.__name__, source) for module, source in self._sources]
        self.name = digest_of(texts).hexdigest() if texts else ""
        """The fingerprint of the current class's sources; empty if the class has no sources that can be stored."""

    def for_group(self, group: GroupId) -> "SourceStore":
        """Return the store of a group with the same class, without reading the source files again."""
        return self._in_folder(_folder_of(self._folder.parent, group))

    def for_routing(self, first: GroupId) -> "SourceStore":
        """Return the store of the class by which the node routes calls to the shards from group `first` on."""
        return self._in_folder(self._folder.with_name(f"{_SHARDS_FOLDER}-{first}"))

    def _in_folder(self, folder: Path) -> "SourceStore":
        store = copy(self)
        store._folder = folder
        return store

    def previous_class(self) -> Path | None:
        """Return the folder of the class that ran last, if the current class must be compared with it.

        Returns None if no class is stored, or if the current class has already run on this node or has no sources.
        If the store is unreadable, returns a folder from which no class loads, so that the check reports its failure.
        """
        try:
            folders = _by_age(self._folder) if self.name and not self._has_run() else []
        except OSError:
            return self._folder
        return folders[-1] if folders else None

    @property
    def is_first(self) -> bool:
        """Whether the current class has sources, and no class is known to be stored."""
        with suppress(OSError):
            if _by_age(self._folder):
                return False
        return bool(self.name)

    def _has_run(self) -> bool:
        index = self._read_index()
        if index is not None and index.have_run:
            return self._spec in index.have_run
        return (self._folder / self.name).exists()

    def _read_index(self) -> StoredClass | None:
        with suppress(OSError, ValueError):
            return msgspec.json.decode((self._folder / self.name / _INDEX).read_bytes(), type=StoredClass)
        return None

    def changes_since(self, stored_folder: Path) -> list[str]:
        """Return where each change since the stored class begins, such as `shop.py:12`. New modules are skipped."""
        locations = []
        for module, source in self._sources:
            with suppress(OSError, ValueError):
                old = (stored_folder / f"{module.__name__}.py").read_text(encoding="utf-8").splitlines()
                matcher = SequenceMatcher(None, old, source.splitlines(), autojunk=False)
                starts = (
                    new_line for operation, _, _, new_line, _ in matcher.get_opcodes() if operation != "equal"
                )
                locations += [f"{Path(module.__file__ or '').name}:{start + 1}" for start in starts]
        return locations

    def store(self) -> None:
        """Store the current class's sources if necessary, mark it as last run, and remove the oldest classes.

        Raises:
            OSError: the sources cannot be written.
        """
        if not self.name:
            return
        target = self._folder / self.name
        if not target.exists():
            self._write(target)
        elif (index := self._read_index()) is not None and index.have_run[-1:] != (self._spec,):
            earlier = index.have_run or (f"{index.module}:{index.path}",)
            (self._write_index(earlier) / _INDEX).replace(target / _INDEX)
            shutil.rmtree(self._folder / _UNFINISHED, ignore_errors=True)
        (target / _LAST_RUN).touch(self._mode & 0o666)
        os.utime(target)  # for earlier releases
        for old in _by_age(self._folder)[:-_MAX_CLASSES]:
            shutil.rmtree(old, ignore_errors=True)

    def _write(self, target: Path) -> None:
        unfinished = self._write_index(())
        for module, source in self._sources:
            _write_file(
                unfinished / f"{module.__name__}.py", source.encode(errors="surrogatepass"), self._mode
            )
        unfinished.rename(target)

    @property
    def _mode(self) -> int:
        return self._folder.parent.stat().st_mode & 0o777

    def _write_index(self, earlier: Sequence[str]) -> Path:
        """Return a new temporary folder with the index. `earlier` are the classes of these sources that have run."""
        mode, unfinished = self._mode, self._folder / _UNFINISHED
        shutil.rmtree(unfinished, ignore_errors=True)
        self._folder.mkdir(mode=mode, exist_ok=True)
        unfinished.mkdir(mode=mode)
        modules = tuple(
            StoredModule(module.__name__, module.__file__ or "", hasattr(module, "__path__"))
            for module, _ in self._sources
        )
        have_run = *(spec for spec in earlier if spec != self._spec), self._spec
        index = StoredClass(self._machine.__module__, self._machine.__qualname__, modules, have_run)
        _write_file(unfinished / _INDEX, msgspec.json.format(msgspec.json.encode(index)), mode)
        return unfinished


def _folder_of(directory: Path, group: GroupId) -> Path:
    return directory / (FOLDER if group == META_GROUP else f"{FOLDER}-{group}")


def read_stored_sources(
    directory: Path, machine: type[StateMachine], group: GroupId
) -> tuple[str, dict[str, bytes]]:
    """Return the fingerprint and the stored files of the running class; both empty if missing or unreadable."""
    with suppress(OSError, ValueError):
        newest = _by_age(_folder_of(directory, group))[-1:]
        files = {name: (folder / name).read_bytes() for folder in newest for name in _file_names(folder)}
        if msgspec.json.decode(files.get(_INDEX, b""), type=StoredClass).module == machine.__module__:
            return newest[0].name, files
    return "", {}


def _file_names(folder: Path) -> list[str]:
    """Return the names of a stored class's index and sources. Raises OSError or ValueError."""
    index = msgspec.json.decode((folder / _INDEX).read_bytes(), type=StoredClass)
    return [_INDEX, *(f"{module.name}.py" for module in index.modules)]


def _by_age(folder: Path) -> list[Path]:
    """Return the folders of the stored classes, least recently run first. Raises OSError."""
    classes = [path for path in list_folder(folder) if _FINGERPRINT.fullmatch(path.name) and path.is_dir()]
    return sorted(classes, key=lambda path: _dated_by(path).stat().st_mtime_ns)


def _dated_by(folder: Path) -> Path:
    """Return the file or folder whose modification time says when a stored class last ran."""
    if (folder / _LAST_RUN).exists():
        return folder / _LAST_RUN
    # Releases before 0.5.0 touched only the folder, as every stray file does. The index dates the first run.
    with suppress(OSError, ValueError):  # loading the class reports a damaged index
        if set(os.listdir(folder)) != set(_file_names(folder)):
            return folder / _INDEX
    return folder


def remove_ended_code(directory: Path, listed: GroupList, node: NodeId) -> None:
    """Remove the stored sources of groups that were removed or have left the node, ignoring I/O errors."""
    with suppress(OSError):
        for folder in list(directory.glob(f"{FOLDER}-*")):
            group = folder.name.removeprefix(f"{FOLDER}-")
            if group.isdecimal() and not listed.is_on(GroupId(int(group)), node):
                shutil.rmtree(folder, ignore_errors=True)
            first = folder.name.removeprefix(f"{_SHARDS_FOLDER}-")
            if first.isdecimal() and listed.was_removed(GroupId(int(first))):
                shutil.rmtree(folder, ignore_errors=True)


def _write_file(file: Path, content: bytes, mode: int) -> None:
    """Create and sync a file with the permissions of the data directory, less the execute bits."""
    descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode & 0o666)
    with open(descriptor, "wb") as target:
        target.write(content)
        target.flush()
        sync_file(descriptor)


def _users_sources(machine: type[StateMachine]) -> list[tuple[ModuleType, str]]:
    """Return the user's own modules with their sources; empty if the class itself is not defined in one of them."""
    modules = [
        pair for pair in sources(machine) if pair[0].__name__.partition(".")[0] not in _EXCLUDED_PACKAGES
    ]
    return modules if any(module.__name__ == machine.__module__ for module, _ in modules) else []


def load_stored_class(folder: Path) -> type[StateMachine]:
    """Import a stored class and return it. The process must not have imported the class's modules yet.

    Modules that are not stored are imported from their installed location, and may have changed since.

    Raises:
        CodeUnusable: the sources are missing or damaged, or the import fails.
    """
    try:
        index = msgspec.json.decode((folder / _INDEX).read_bytes(), type=StoredClass)
        texts = {
            module.name: (folder / f"{module.name}.py").read_bytes().decode(errors="surrogatepass")
            for module in index.modules
        }
    except (OSError, ValueError) as error:
        raise CodeUnusable(f"the sources in {folder} cannot be read: {error}") from error
    if digest_of(texts.items()).hexdigest() != folder.name:
        raise CodeUnusable(f"the sources in {folder} are damaged")
    sys.meta_path.insert(0, _Finder({module.name: module for module in index.modules}, texts))
    try:
        with importing_machine():
            loaded: object = __import__(index.module, fromlist=["*"])
        for name in index.path.split("."):
            loaded = getattr(loaded, name)
    except (Exception, SystemExit) as error:
        raise CodeUnusable(
            f"the class before the change cannot be imported any more: {type(error).__name__}: {error}"
        ) from error
    assert isinstance(loaded, type), f"{loaded} is not a class"
    assert issubclass(loaded, StateMachine), f"{loaded} is not a state machine class"
    return loaded


class _Finder(MetaPathFinder, Loader):
    """An import hook that loads modules from their stored sources."""

    def __init__(self, modules: dict[str, StoredModule], texts: dict[str, str]) -> None:
        self._modules = modules
        self._texts = texts

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if (stored := self._modules.get(name)) is None:
            return None
        spec = spec_from_loader(name, self, origin=stored.file, is_package=stored.is_package)
        if spec is not None and spec.submodule_search_locations is not None:
            spec.submodule_search_locations.append(str(Path(stored.file).parent))
        return spec

    def exec_module(self, module: ModuleType) -> None:
        stored = self._modules[module.__name__]
        module.__file__ = stored.file
        exec(compile(self._texts[stored.name], stored.file, "exec"), vars(module))  # noqa: S102 - it ran here before
