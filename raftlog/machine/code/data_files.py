"""Finds the data files of the user's modules, by reading their source.

A file counts if the code evidently reads it, or names it and holds it in one of its packages. A file never counts if
the code evidently writes it. In doubt a file is left out: one that changes at run time would make every restart a
deployment, and every node differ from the others.
"""

import ast
import os
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress

from raftlog.machine.code.file_hashes import (
    READ_ERRORS,
    files_below,
    hash_of_file,
    hash_of_lines,
    resource_at,
)
from raftlog.machine.code.path_expressions import ANY, PathExpressions, Place, Scope, name_of, root_of
from raftlog.machine.code.sources import Source

_RUNTIME_FILE = re.compile(r"(\.(log(\.\d+)?|pid|lock|sock|tmp|sqlite3?|db)|-wal|-shm|-journal)$")
_HOST_FILE = re.compile(
    r"^/(proc|sys|dev|run|var/run)/|^/etc/(host|machine-id|resolv)|(^|/)\.env\b|\.(pem|key|crt)$"
)
_CODE_FILE = re.compile(r"\.(py[cid]?|so)$")
_FILE_NAME = re.compile(r"[\w./-]*\w\.[A-Za-z]\w*")
_RESOURCE_READERS = {"read_text", "read_binary", "open_text", "open_binary", "get_data", "resource_string"}
_READER = re.compile(r"(read|load(?!s$)|parse|(gen)?from_?(file|txt|path))|.*Reader$")
_WRITER = re.compile(
    r"(write|save|dump(?!s$)|to_|touch|unlink|remove$|rename$|truncate|connect$|basicConfig)|.*(FileHandler|Lock|Writer)$"
)
_COPIERS = {"copy", "copy2", "copyfile", "move", "replace", "urlretrieve"}
_MAX_LISTED_FILES = 50
"""More files than this for one path with an unknown part count as one item, which keeps log entries small."""
_MAX_SCANNED_MODULES = 200
"""Above this number of modules, only those that mention files are scanned. A scan adds 5 ms to a node's start."""
_MENTIONS_FILES = re.compile(
    r"""\bopen\(|__file__|\bresources\b|\.read_(text|bytes)\(|\w\.(json|[ct]sv|ya?ml|toml|txt|xml)["']"""
)


def data_files_of(sources: Sequence[Source]) -> dict[str, str]:
    """Return the hash of each data file, by a name that does not depend on where the modules are installed."""
    if len(sources) > _MAX_SCANNED_MODULES:
        sources = [each for each in sources if each.is_package or _MENTIONS_FILES.search(each.text)]
    uses = _Uses(sources)
    hashes = defaultdict[str, set[str]](set)
    for place, is_read in uses.candidates():
        found = {
            _name(file): value
            for file in _expand(place)
            if uses.is_data(file.path, is_certain=is_read and ANY not in place.path)
            and (value := hash_of_file(resource_at(file.path)))
        }
        if len(found) > _MAX_LISTED_FILES:
            found = {_name(place).replace(ANY, "*"): hash_of_lines(map(" ".join, found.items()))}
        for name, value in found.items():
            hashes[name].add(value)
    # One name may stand for a file in the working directory and for a file beside a module.
    return {
        name: min(values) if len(values) == 1 else hash_of_lines(values) for name, values in hashes.items()
    }


def is_runtime_file(name: str) -> bool:
    """Return whether a name is that of a log, a database or a similar file that running programs write."""
    return _RUNTIME_FILE.search(name) is not None


class _Uses:
    """The paths that some modules read, write or merely name."""

    def __init__(self, sources: Sequence[Source]) -> None:
        self._expressions = PathExpressions(sources)
        self._packages = {
            Place(os.path.join(root := root_of(source), source.name.partition(".")[0], ""), root)
            for source in sources
            if source.is_package or "." in source.name
        }
        self._read: set[Place] = set()
        self._named: set[Place] = set()
        self._written: set[str] = set()
        for node, scope in self._expressions.nodes:
            match node:
                case ast.Constant(value=str(text)) if len(text) < 200 and _FILE_NAME.fullmatch(text):
                    beside = os.path.dirname(os.path.abspath(scope.source.file))
                    self._named.add(Place(os.path.join(beside, text), root_of(scope.source)))
                case ast.BinOp(op=ast.Div()) | ast.Call(func=ast.Attribute(attr="join" | "joinpath")):
                    self._named.update(self._expressions.places(node, scope))
                case ast.Call():
                    self._add_call(node, scope)
                case ast.Dict(keys=keys, values=values):  # a handler in the configuration of `logging`
                    for key, value in zip(keys, values, strict=True):
                        if isinstance(key, ast.Constant) and key.value == "filename":
                            self._written.update(
                                place.path for place in self._expressions.places(value, scope)
                            )
                case _:
                    pass

    def candidates(self) -> Iterator[tuple[Place, bool]]:
        """Yield the paths that may be data, and whether each is evidently read."""
        for place in self._read:
            folder, name = os.path.split(place.path)
            if ANY not in place.path or self._is_in_package(place):
                yield place, True
            # Elsewhere, a computed name needs its own folder and an extension, as in `rates/{year}.csv`.
            elif ANY not in folder and "." in name.rpartition(ANY)[2]:
                if os.path.normpath(folder) not in (".", "/", place.root):
                    yield place, True
        for place in self._named - self._read:
            if ANY not in place.path and self._is_in_package(place):
                yield place, False

    def is_data(self, path: str, *, is_certain: bool) -> bool:
        """Return whether a file is data. `is_certain` says that the code reads this very file."""
        if is_runtime_file(path) or _HOST_FILE.search(path) or (_CODE_FILE.search(path) and not is_certain):
            return False
        if not _is_file(path):
            return False
        for written in self._written:
            folder, name = os.path.split(written)
            if ANY not in name and (ANY in folder or not os.path.isabs(folder)):
                # The working directory differs between hosts, and must not decide.
                tail = os.path.normpath(os.path.join(folder.rpartition(ANY)[2].lstrip("/"), name))
                is_written = os.path.abspath(path).endswith("/" + tail.lstrip("./"))
                is_written |= os.path.normpath(path) == os.path.normpath(written)
            elif ANY in name and (is_certain or not written.strip(ANY + "/")):
                is_written = False
            else:
                is_written = _matches(
                    written if written[0] == ANY else os.path.abspath(written), os.path.abspath(path)
                )
            if is_written:
                return False
        with suppress(*READ_ERRORS), resource_at(path).open("rb") as stream:
            return is_certain or stream.read(15) != b"SQLite format 3"
        return False

    def _is_in_package(self, place: Place) -> bool:
        path = os.path.normpath(place.path)
        return bool(place.root) and any(path.startswith(package.path) for package in self._packages)

    def _add_call(self, call: ast.Call, scope: Scope) -> None:
        def places(*nodes: ast.expr) -> list[Place]:
            return [place for node in nodes for place in self._expressions.places(node, scope)]

        name = name_of(call.func)
        receiver = [call.func.value] if isinstance(call.func, ast.Attribute) else []
        keywords = {each.arg or "": each.value for each in call.keywords}
        paths = [
            value for key, value in keywords.items() if "file" in key or "path" in key or key == "database"
        ]
        read: list[Place] = []
        written: list[Place] = []
        if name == "open" and receiver and name_of(receiver[0]) == "shelve":
            written = places(*call.args[:1], *paths)
        elif name == "open":
            # The path is the receiver of `Path.open(mode)`, and the first argument of `gzip.open(path, mode)`.
            is_method = bool(receiver) and (places(*receiver) != [Place(ANY)] or not (call.args or paths))
            path, *rest = [*(receiver if is_method else []), *call.args, *paths, ast.Constant(None)]
            modes = [keywords["mode"]] if "mode" in keywords else rest[:-1][:1]
            is_reading = all(set(mode.path) <= set("rbt") for mode in places(*modes))
            (read if is_reading else written).extend(places(path))
        elif name in _RESOURCE_READERS and len(call.args) >= 2:
            read = self._expressions.package_files(call.args[0], call.args[1:2], scope)
        elif name in ("read_text", "read_bytes"):
            read = places(*receiver)
        elif name in ("write_text", "write_bytes", "touch") or (name == "unlink" and not call.args):
            written = places(*receiver)
        elif name in _COPIERS:
            written = places(*call.args[-1:])
        elif _WRITER.match(name) and name != "write":
            written = places(*call.args[:2], *paths)
        elif _READER.match(name):
            read = [place for place in places(*call.args[:1], *paths) if os.path.splitext(place.path)[1]]
        self._written.update(place.path for place in written if place.path.strip(ANY))
        # Commands are never asynchronous. What a handler reads reaches the state only through the log.
        if any(isinstance(function, ast.AsyncFunctionDef) for function in scope.functions):
            return
        self._read.update(read)


def _is_file(path: str) -> bool:
    with suppress(*READ_ERRORS):
        return resource_at(path).is_file()
    return False


def _expand(place: Place) -> Iterator[Place]:
    """Yield a path, or all files that match a path with unknown parts."""
    if ANY not in place.path:
        yield place
        return
    pattern = os.path.normpath(place.path)
    folder = os.path.dirname(pattern.partition(ANY)[0])
    for name, _ in files_below(resource_at(folder)):
        if _matches(pattern, path := os.path.join(folder, name)):
            yield Place(path, place.root)


def _matches(pattern: str, path: str) -> bool:
    return re.fullmatch(".*".join(map(re.escape, re.split(f"{ANY}+", pattern))), path) is not None


def _name(place: Place) -> str:
    return os.path.relpath(place.path, place.root) if place.root else os.path.normpath(place.path)
