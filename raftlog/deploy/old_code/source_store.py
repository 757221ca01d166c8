"""Stores a state machine's source code in the data directory, so that the node can run and compare earlier code.

    code/<fingerprint>/class.json       the module and name of the class, and the list of stored modules
    code/<fingerprint>/<module>.py      the source of each module
    code/<fingerprint>/last-run         empty; modified whenever the class comes into force
    code/dropped-<index>.msgpack        the attributes from before a switch that dropped some of them

Groups other than 0 use `code-<group>`. Every node routes the calls of a sharded state machine, even without a replica,
and keeps that class in `code-shards-<first group>` too. A node stores the sources before it offers the class
to its groups, and marks them as run once the class has passed its checks and is in force.
"""

import errno
import os
import re
import shutil
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from copy import copy
from difflib import SequenceMatcher
from importlib import import_module
from importlib.machinery import ModuleSpec
from itertools import chain
from pathlib import Path

import msgspec

from raftlog.core.deployment import Code
from raftlog.core.group_list import GroupList
from raftlog.core.ids import META_GROUP, GroupId, Index, NodeId
from raftlog.machine.code.file_hashes import hash_of_file, resource_at
from raftlog.machine.code.fingerprint import own_fingerprint
from raftlog.machine.code.sources import (
    Form,
    Source,
    code_of,
    declare_sources,
    digest_of,
    locate,
    pin_for_good,
    sources_of,
)
from raftlog.machine.state_machine import StateMachine
from raftlog.past.stored_imports import serve_stored_imports
from raftlog.util.files.fsync import sync_file, sync_path, write_in_steps
from raftlog.util.files.private_files import FILE_MODE, FOLDER_MODE
from raftlog.util.files.stray_files import list_folder
from raftlog.util.worker import importing_machine

FOLDER = "code"
_SHARDS_FOLDER = f"{FOLDER}-shards"
_INDEX = "class.json"
_LAST_RUN = "last-run"
_FINGERPRINT = re.compile("[0-9a-f]{16}")
_UNFINISHED = "unfinished"
_UNSYNCED_BYTES = 8 << 20
_MAX_CLASSES = 5
"""The max number of stored classes. The least recently run class is removed first."""
_SCRIPT = "__stored_main__"
"""The name under which a stored script is imported, so that it does not start its node."""
_MAIN_GUARD = re.compile(
    r"""^if +(__name__ *== *["']__main__["']|["']__main__["'] *== *__name__) *:""", re.MULTILINE
)


class StoredModule(msgspec.Struct, frozen=True, omit_defaults=True):
    """A module whose source is stored."""

    name: str
    file: str
    """The module's original path, which the module may need in order to find its data files."""
    is_package: bool
    form: Form = Form.FILE


class StoredClass(msgspec.Struct, frozen=True):
    """The content of `class.json`: a state machine's class, and the modules that it consists of."""

    module: str
    path: str
    """The qualified name of the class within its module."""
    modules: tuple[StoredModule, ...]
    have_run: tuple[str, ...] = ()
    """Each class of these sources that has run, as `module:name`. Empty if the index does not record them."""
    offered: tuple[Code, ...] = ()
    """Each class of these sources that the node was started with."""

    @property
    def is_only_offered(self) -> bool:
        return bool(self.offered) and not self.have_run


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
        self._code = code_of(machine)
        self._sources = sources_of(machine).modules if _has_sources(machine) else ()
        self.name = self._code.id if self._sources else ""
        """The fingerprint of the current class's sources; empty if the class has no sources that can be stored."""

    def for_group(self, group: GroupId) -> SourceStore:
        """Return the store of a group with the same class, without reading the source files again."""
        return self._in_folder(_folder_of(self._folder.parent, group))

    def for_routing(self, first: GroupId) -> SourceStore:
        """Return the store of the class by which the node routes calls to the shards from group `first` on."""
        return self._in_folder(self._folder.with_name(f"{_SHARDS_FOLDER}-{first}"))

    def _in_folder(self, folder: Path) -> SourceStore:
        store = copy(self)
        store._folder = folder
        return store

    def previous_class(self) -> Path | None:
        """Return the folder of the class that ran last, if the current class must be compared with it.

        Returns None if no class is stored, or if the current class has already run on this node or has no sources.
        If the store is unreadable, returns a folder from which no class loads, so that the check reports its failure.
        """
        try:
            is_comparable = self.name and self._machine.__module__ != "__main__"
            folders = _by_age(self._folder) if is_comparable and not self._has_run() else []
        except OSError:
            return self._folder
        return folders[-1] if folders else None

    @property
    def is_first(self) -> bool:
        """Whether the current class has sources, and no class is known to be stored."""
        with suppress(OSError):
            if _by_age(self._folder):
                return False
        return bool(self.name) and self._machine.__module__ != "__main__"

    def _has_run(self) -> bool:
        # A stored folder may be named after the modules that were imported, which may be fewer.
        for name in filter(None, (self.name, own_fingerprint(self._machine))):
            index = _read_index(self._folder / name)
            if index is not None and index.offered:
                if name == self.name and self._spec in index.have_run:
                    return True
            elif (self._folder / name).exists():
                return index is None or not index.have_run or self._spec in index.have_run
        return False

    def changes_since(self, stored_folder: Path) -> list[str]:
        """Return where each change since the stored class begins, such as `shop.py:12`. New modules are skipped."""
        locations = []
        for source in (each for each in self._sources if each.is_text):
            with suppress(OSError, ValueError):
                old = (stored_folder / f"{source.name}.py").read_text(encoding="utf-8").splitlines()
                matcher = SequenceMatcher(None, old, source.text.splitlines(), autojunk=False)
                starts = (
                    new_line for operation, _, _, new_line, _ in matcher.get_opcodes() if operation != "equal"
                )
                locations += [f"{Path(source.file).name}:{start + 1}" for start in starts]
        return locations

    def offer(self) -> None:
        """Store the current class's sources, so that a later start can run whatever this class is about to apply.

        Raises:
            OSError: the sources cannot be written.
        """
        self._update(has_run=False)

    def store(self) -> None:
        """Store the current class's sources, mark the class as last run, and remove the oldest classes.

        Raises:
            OSError: the sources cannot be written.
        """
        if not self.name:
            return
        target = self._folder / self.name
        self._update(has_run=True)
        (target / _LAST_RUN).touch(FILE_MODE)
        have_run = _by_age(self._folder)
        only_offered = [folder for folder in _stored_classes(self._folder) if folder not in have_run]
        for old in (*have_run[:-_MAX_CLASSES], *only_offered[:-_MAX_CLASSES]):
            shutil.rmtree(old, ignore_errors=True)

    def _update(self, *, has_run: bool) -> None:
        """Write the sources or the index, unless they say this already. Damaged sources are replaced."""
        target = self._folder / self.name
        old = _read_index(target) if self.name else None
        have_run = (
            () if old is None else old.have_run or (() if old.offered else (f"{old.module}:{old.path}",))
        )
        if has_run:
            have_run = *(spec for spec in have_run if spec != self._spec), self._spec
        index = StoredClass(
            self._machine.__module__,
            self._machine.__qualname__,
            tuple(StoredModule(each.name, each.file, each.is_package, each.form) for each in self._sources),
            have_run,
            tuple(dict.fromkeys((*(old.offered if old else ()), self._code))),
        )
        if old is not None and old.have_run and not has_run:  # a comparison loads the class that ran last
            index = msgspec.structs.replace(index, module=old.module, path=old.path)
        is_intact = old is not None and (has_run or _is_intact(target, old))
        if not self.name or (index == old and is_intact):
            return
        unfinished = self._folder / _UNFINISHED
        shutil.rmtree(unfinished, ignore_errors=True)
        self._folder.mkdir(FOLDER_MODE, exist_ok=True)
        unfinished.mkdir(FOLDER_MODE)
        _write_file(unfinished / _INDEX, msgspec.json.format(msgspec.json.encode(index)))
        if is_intact:
            (unfinished / _INDEX).replace(target / _INDEX)
            unfinished.rmdir()
            sync_path(target)
            return
        for source in self._sources:
            content = source.text.encode(errors="surrogatepass")
            _write_file(unfinished / f"{source.name}.py", content)
        shutil.rmtree(target, ignore_errors=True)
        unfinished.rename(target)
        for folder in (target, self._folder, self._folder.parent):
            sync_path(folder)


def _read_index(folder: Path) -> StoredClass | None:
    with suppress(OSError, ValueError):
        return msgspec.json.decode((folder / _INDEX).read_bytes(), type=StoredClass)
    return None


def _read_sources(folder: Path, index: StoredClass) -> list[Source]:
    """Return the stored modules. Raises CodeUnusable."""
    try:
        texts = [
            (folder / f"{each.name}.py").read_bytes().decode(errors="surrogatepass") for each in index.modules
        ]
    except (OSError, ValueError) as error:
        raise CodeUnusable(f"the sources in {folder} cannot be read: {error}") from error
    sources = [
        Source(each.name, each.file, text, each.is_package, each.form)
        for each, text in zip(index.modules, texts, strict=True)
    ]
    if digest_of((source.name, source.text) for source in sources).hexdigest() != folder.name:
        raise CodeUnusable(f"the sources in {folder} are damaged")
    return sources


def _is_intact(folder: Path, index: StoredClass) -> bool:
    with suppress(CodeUnusable):
        return bool(_read_sources(folder, index))
    return False


def find_stored_code(directory: Path, group: GroupId, code: Code) -> tuple[Path, str] | None:
    """Return the folder and the spec of the newest stored class that may run a code, preferably the group's own."""
    own = _folder_of(directory, group)
    for parent in chain([own], directory.glob(f"{FOLDER}*")):
        with suppress(OSError):
            for folder in reversed([*_stored_classes(parent), *_by_age(parent)]):
                index = _read_index(folder)
                for offered in index.offered if index else ():
                    if offered.may_run(code) and index and _is_intact(folder, index):
                        return folder, offered.spec
    return None


def store_dropped(directory: Path, group: GroupId, index: Index, attributes: Iterable[bytes]) -> Path:
    """Store the attributes from before a switch, remove the oldest such files, and return the file. Raises OSError."""
    folder = _folder_of(directory, group)
    folder.mkdir(FOLDER_MODE, exist_ok=True)
    file = folder / f"dropped-{index:012}.msgpack"
    file.unlink(missing_ok=True)
    try:
        _write_file(file, attributes)
    except BaseException:
        file.unlink(missing_ok=True)
        raise
    sync_path(folder)
    for old in sorted(folder.glob("dropped-*.msgpack"))[:-_MAX_CLASSES]:
        old.unlink()
    return file


def _folder_of(directory: Path, group: GroupId) -> Path:
    return directory / (FOLDER if group == META_GROUP else f"{FOLDER}-{group}")


def read_stored_sources(
    directory: Path, machine: type[StateMachine], group: GroupId
) -> tuple[str, dict[str, bytes]]:
    """Return the fingerprint and the stored files of the running class; both empty if missing or unreadable."""
    with suppress(OSError, ValueError):
        newest = _by_age(_folder_of(directory, group))[-1:]
        files = {name: (folder / name).read_bytes() for folder in newest for name in _file_names(folder)}
        if (
            msgspec.json.decode(files.get(_INDEX, b""), type=StoredClass).module
            == machine.__module__
            != "__main__"
        ):
            return newest[0].name, files
    return "", {}


def _file_names(folder: Path) -> list[str]:
    """Return the names of a stored class's index and sources. Raises OSError or ValueError."""
    index = msgspec.json.decode((folder / _INDEX).read_bytes(), type=StoredClass)
    return [_INDEX, *(f"{module.name}.py" for module in index.modules)]


def _stored_classes(folder: Path) -> list[Path]:
    """Return the folders of all stored classes, oldest first. Raises OSError."""
    classes = [path for path in list_folder(folder) if _FINGERPRINT.fullmatch(path.name) and path.is_dir()]
    return sorted(classes, key=lambda path: _dated_by(path).stat().st_mtime_ns)


def _by_age(folder: Path) -> list[Path]:
    """Return the folders of the classes that have run, least recently run first. Raises OSError."""
    return [
        path
        for path in _stored_classes(folder)
        if not ((index := _read_index(path)) and index.is_only_offered)
    ]


def _dated_by(folder: Path) -> Path:
    """Return the file or folder whose modification time says when a stored class last ran."""
    if (folder / _LAST_RUN).exists():
        return folder / _LAST_RUN
    # Without that file the folder has the time, unless a stray file has changed it. The index dates the first run.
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


def _write_file(file: Path, content: bytes | Iterable[bytes]) -> None:
    """Create and sync a private file."""
    descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, FILE_MODE)
    with open(descriptor, "wb") as target:
        for piece in [content] if isinstance(content, bytes) else content:
            write_in_steps(target, piece, _UNSYNCED_BYTES)
        target.flush()
        sync_file(descriptor)


def _has_sources(machine: type[StateMachine]) -> bool:
    """Return whether the class's own module can be stored. A script without a main guard would start its node."""
    own = next((source for source in sources_of(machine).modules if source.name == machine.__module__), None)
    return own is not None and (own.name != "__main__" or _MAIN_GUARD.search(own.text) is not None)


def read_stored_class(folder: Path) -> StoredClass:
    """Return the index of a folder of stored sources. Raises CodeUnusable."""
    try:
        return msgspec.json.decode((folder / _INDEX).read_bytes(), type=StoredClass)
    except (OSError, ValueError) as error:
        raise CodeUnusable(f"the sources in {folder} cannot be read: {error}") from error


def choose_stored_class(folder: Path, spec: str) -> None:
    """Make `module:Class` the class that ran last in a copy of stored sources. Raises CodeUnusable or OSError."""
    module, _, path = spec.partition(":")
    index = msgspec.structs.replace(read_stored_class(folder), module=module, path=path)
    (folder / _INDEX).write_bytes(msgspec.json.encode(index))


def load_stored_class(folder: Path, spec: str = "") -> type[StateMachine]:
    """Import a stored class and return it. The process must not have imported other versions of its modules.

    `spec` names the class as `module:Class`; by default it is the class that ran last. Modules that are not stored are
    imported from their installed location, and may have changed since.

    Raises:
        CodeUnusable: the sources are missing or damaged, or the import fails.
    """
    index = read_stored_class(folder)
    sources = _read_sources(folder, index)
    module, _, path = (spec or f"{index.module}:{index.path}").partition(":")
    sources = [
        msgspec.structs.replace(source, name=_SCRIPT) if source.name == "__main__" else source
        for source in _relocated(sources)
    ]
    for source in sources:
        if source.form is Form.EXTENSION and hash_of_file(Path(source.file)) != source.text.strip():
            raise CodeUnusable(f"the compiled module {source.name} has been replaced, and is not stored")
    is_imported = module != "__main__" and module in sys.modules
    pin_for_good(sources)
    serve_stored_imports({source.name: source.text for source in sources})
    try:
        with importing_machine():
            loaded: object = import_module(_SCRIPT if module == "__main__" else module)
        for name in path.split("."):
            loaded = getattr(loaded, name)
    except (Exception, SystemExit) as error:
        is_port_taken = isinstance(error, OSError) and error.errno == errno.EADDRINUSE
        raise CodeUnusable(
            f"the class before the change cannot be imported any more: {type(error).__name__}: {error}"
            + " (its import opens a port, which the node holds: open the port in a function instead)"
            * is_port_taken
        ) from error
    if not (isinstance(loaded, type) and issubclass(loaded, StateMachine)):
        raise CodeUnusable(f"{module}:{path} is no longer the class of a state machine")
    if not is_imported:
        declare_sources(loaded, sources)
    return loaded


def _relocated(sources: Iterable[Source]) -> Iterator[Source]:
    """Move the modules of a deleted environment to where their package is now, so that they find its data files."""
    specs: dict[str, ModuleSpec | None] = {}
    for source in sources:
        module = source.name
        top, *inner = module.split(".")
        spec = None if top == "__main__" or resource_at(source.file).is_file() else locate(top, specs)
        file = source.file
        if spec is not None and spec.submodule_search_locations and (inner or source.is_package):
            folders = inner if source.is_package else inner[:-1]
            file = os.path.join(next(iter(spec.submodule_search_locations)), *folders, os.path.basename(file))
        elif spec is not None and spec.has_location and not inner:
            file = str(spec.origin)
        yield msgspec.structs.replace(source, file=file)
