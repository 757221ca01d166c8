"""Identifies the libraries that the user's modules may import, and those that these libraries require.

Nothing is imported. A library is found by the file that an import would load: the distribution whose `RECORD` lists
that file stands for the library. A module that no `RECORD` lists counts with the content of all of its files.

The items that are named after a library must stay as release 0.6.0 computes them, because logs hold them. Whatever else
counts is a *detail* (`raftlog.core.deployment.DETAIL_PREFIXES`), which only two environments that both have it compare.
"""

import csv
import hashlib
import os
import re
import sys
from base64 import urlsafe_b64encode
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, cached_property
from importlib import metadata
from importlib.machinery import ModuleSpec
from itertools import accumulate
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from raftlog.core.deployment import BUILD_PREFIX, EXTRAS_PREFIX, VERSION_PREFIX
from raftlog.machine.code.data_files import is_runtime_file
from raftlog.machine.code.file_hashes import (
    READ_ERRORS,
    files_below,
    hash_of_file,
    hash_of_lines,
    resource_at,
)
from raftlog.machine.code.sources import Source, is_foreign, is_part_of_python, locate

_ONLY_DETAILS = (
    *(
        "aiohttp",
        "click",
        "cramjam",
        "crc32c",
        "cryptography",
        "greenlet",
        "grpcio",
        "grpcio-health-checking",
    ),
    *("grpcio-reflection", "h11", "msgspec", "packaging", "prometheus-client", "protobuf"),
    *("rich", "sortedcontainers", "structlog", "uvloop", "xxhash", "zstandard"),
)
"""The dependencies of release 0.6.0. These and their requirements have only details."""
REQUIRED_BY_RAFTLOG = (*_ONLY_DETAILS, "ijson", "psutil")
"""The dependencies in `pyproject.toml`. A checkout or a zipapp has no metadata that would list them."""
_OLDEST_PYTHON = {"python_version": "3.11", "python_full_version": "3.11.0"}
_FUTURE_PYTHON = {"python_version": "3.99", "python_full_version": "3.99.0"}
"""Requirements are evaluated for fixed versions, so that an upgrade of Python adds and removes no library."""
_EXTRA = re.compile(r"""([\w.-]+).*;.*\bextra *== *["']([\w.-]+)""")
_FOR_DEVELOPERS = re.compile(r"(dev|develop|development|tests?|testing|docs?|lint|typing|mypy)(-.*)?")
"""The extras with the tools of a library's own authors."""
_INSTALLERS = "pip", "setuptools", "wheel"
"""Some tools put these into every environment, so they are no sign of an extra."""
_COMPILED = re.compile(r"\.(so(\.\d+)*|pyd|dylib|dll|a|o|c|cpp)$")
_IMPORT = re.compile(r"^[ \t]*(?:from +(\w[\w.]*) +)?import +(\([^)]*|[\w., *]+)", re.MULTILINE)


def libraries_of(sources: Sequence[Source]) -> dict[str, str]:
    """Return the name of each library of these modules, with its version, the hash of its files, or both.

    Example: `{"lxml": "6.0.2", "the extras of lxml": "html5", "the build of lxml for cp315-…": "#9c0d…"}`.
    """
    search = _Search({source.name for source in sources})
    search.add_imports(name for source in sources for name in source.imports)
    search.add_details(sources)
    return search.found


class _Search:
    """Follows imports and requirements."""

    def __init__(self, own: Collection[str]) -> None:
        self.found: dict[str, str] = {}
        self._own = own
        self._specs: dict[str, ModuleSpec | None] = {}
        self._seen: set[str] = set()
        self._imported: list[metadata.Distribution] = []
        self._extras: dict[str, dict[str, bool]] = {}
        self._is_installed = cache(lambda name: name not in _INSTALLERS and bool(_installed(name)))
        self._records: dict[Path, list[tuple[metadata.Distribution, str]]] = {}

    def add_imports(self, names: Iterable[str]) -> None:
        for name in sorted(set(names)):
            # A library begins below the user's own packages and namespace packages, as in `google.cloud.storage`.
            for module in accumulate(name.split("."), "{}.{}".format):
                if module in self._own:
                    continue
                # An installed module with a standard name is a backport, which comes and goes with Python.
                if module == "__main__" or module in sys.stdlib_module_names or is_foreign(module):
                    break
                if not (spec := locate(module, self._specs) or _find_editable(module)):
                    break
                if spec.origin is not None:
                    self._add_module(module, spec)
                    break

    def add_details(self, sources: Iterable[Source]) -> None:
        """Add the details of all that the imported libraries and the application's own distribution may use."""
        applications = {
            _name_of(owner): owner
            for source in sources
            for owner in self._owners(Path(source.file), depth=source.name.count(".") + source.is_package)
        }
        roots = [*self._imported, *applications.values()]
        for name, distribution in _with_requirements(roots, _FUTURE_PYTHON, self._extras_of).items():
            if name in applications:
                continue
            if name not in self.found:
                self.found[VERSION_PREFIX + name] = _headers(distribution, "Version")[0]
            if name not in self.found or _is_published_binary(distribution):
                self.found |= _build_of(distribution)
            if extras := self._extras_of(distribution):
                installed = (extra for extra, is_installed in extras.items() if is_installed)
                self.found[EXTRAS_PREFIX + name] = ",".join(sorted(installed)) or "none"

    def _extras_of(self, distribution: metadata.Distribution) -> dict[str, bool]:
        """Return whether each extra of a distribution is installed. No installer records which were asked for."""
        if (name := _name_of(distribution)) not in self._extras:
            needed: dict[str, list[tuple[str, str]]] = {}
            for text in _headers(distribution, "Requires-Dist"):
                if found := _EXTRA.match(text):
                    needed.setdefault(canonicalize_name(found[2]), []).append((found[1], text))
            self._extras[name] = {
                extra: all(self._is_installed(each) or not _applies(text, extra) for each, text in texts)
                for extra, texts in needed.items()
                if not _FOR_DEVELOPERS.fullmatch(extra)
            }
        return self._extras[name]

    def _add_module(self, name: str, spec: ModuleSpec) -> None:
        if name in self._seen or is_part_of_python(str(spec.origin)):
            return
        self._seen.add(name)
        file, folders = Path(str(spec.origin)), spec.submodule_search_locations
        is_own = name.rpartition(".")[0] in self._own  # such as an extension module in the class's package
        owners = [] if is_own else self._owners(file, depth=name.count(".") + (folders is not None))
        self._imported += owners
        for owner, distribution in _with_requirements(owners, _FUTURE_PYTHON).items():
            if owner not in self.found and owner not in self._excluded:
                self.found[owner] = _identify(distribution)
        if owners or name in self._excluded:
            return
        files = dict(files_below(resource_at(str(file.parent)))) if folders else {"": resource_at(str(file))}
        hashes = {
            path: hash_of_file(each)
            for path, each in files.items()
            if not is_runtime_file(path) and not (path.endswith(".pyc") and path[:-1] in files)
        }
        if any(hashes.values()):
            self.found[name] = hash_of_lines(f"{path} {value}" for path, value in hashes.items())
        for each in files.values():
            if each.name.endswith(".py"):
                with suppress(*READ_ERRORS):
                    self.add_imports(_imports_in(each.read_bytes().decode(errors="replace")))

    def _owners(self, file: Path, depth: int) -> list[metadata.Distribution]:
        """Return the distributions that have installed a module's file, which lies `depth` packages deep."""
        if depth >= len(file.parents):
            return []
        root = file.parents[depth]
        if root not in self._records:
            installed = metadata.distributions(path=[str(root)])
            self._records[root] = [(each, "\n" + _read(each, "RECORD")) for each in installed]
        row = f"\n{file.relative_to(root).as_posix()},"
        return [distribution for distribution, record in self._records[root] if row in record]

    @cached_property
    def _excluded(self) -> set[str]:
        """The distributions that have only details."""
        required = [each for name in _ONLY_DETAILS for each in _installed(name)]
        return {*_ONLY_DETAILS, *_with_requirements(required, _OLDEST_PYTHON)}


def _find_editable(name: str) -> ModuleSpec | None:
    """Find a part of a namespace package that setuptools has installed in editable mode, and that no path leads to."""
    finders = (each for each in sys.meta_path if getattr(each, "__module__", "").startswith("__editable__"))
    return next(filter(None, (each.find_spec(name, None) for each in finders)), None)


def _with_requirements(
    roots: Iterable[metadata.Distribution],
    python: dict[str, str],
    extras_of: Callable[[metadata.Distribution], Mapping[str, bool]] = lambda distribution: {},
) -> dict[str, metadata.Distribution]:
    """Return some distributions by name, and the installed distributions that they require, except raftlog.

    An extra is followed if a requirement names it, or if `extras_of` says that it is installed.
    """
    found: dict[str, metadata.Distribution] = {}
    waiting, seen = [(root, "") for root in roots], set[tuple[str, str]]()
    while waiting:
        distribution, extra = waiting.pop()
        name = _name_of(distribution)
        if (name, extra) in seen or name == "raftlog":
            continue
        seen.add((name, extra))
        found.setdefault(name, distribution)
        if not extra:
            waiting += [
                (distribution, each) for each, is_there in extras_of(distribution).items() if is_there
            ]
        for text in _headers(distribution, "Requires-Dist"):
            if not extra and "extra ==" in text and " or " not in text:  # most are, and parsing is slow
                continue
            if extra and (named := _EXTRA.match(text)) and " or " not in text:
                if canonicalize_name(named[2]) != canonicalize_name(extra):
                    continue
            with suppress(ValueError):
                needed = Requirement(text)
                if needed.marker is None or needed.marker.evaluate({**python, "extra": extra}):
                    extras = "", *sorted(needed.extras)
                    waiting += [(each, wanted) for each in _installed(needed.name) for wanted in extras]
    return found


def _applies(requirement: str, extra: str) -> bool:
    """Return whether an extra has a requirement on this platform."""
    if " and " not in requirement:  # parsing is slow
        return True
    with suppress(ValueError):
        marker = Requirement(requirement).marker
        return marker is None or marker.evaluate({**_FUTURE_PYTHON, "extra": extra})
    return False


def _identify(distribution: metadata.Distribution) -> str:
    """Return a distribution's version, followed by a hash of its files unless those depend on the platform."""
    version = _headers(distribution, "Version")[0]
    # The files of a compiled wheel differ between Pythons and processors, so only `_build_of` covers them.
    is_published_binary = _is_published_binary(distribution)
    lines = [
        f"{path} {actual}"
        for path, recorded, actual in _file_hashes(distribution)
        if not is_published_binary or (path.endswith(".py") and actual != recorded)
    ]
    return f"{version} {hash_of_lines(lines)}" if lines else version


def _is_published_binary(distribution: metadata.Distribution) -> bool:
    is_compiled = "Root-Is-Purelib: false" in _read(distribution, "WHEEL")
    return is_compiled and not _read(distribution, "direct_url.json")


def _build_of(distribution: metadata.Distribution) -> dict[str, str]:
    """Return the detail with the hash of a wheel's files. Its name has the wheel's tag: a Python and a platform."""
    tag = min(re.findall(r"^Tag: *(\S+)", _read(distribution, "WHEEL"), re.MULTILINE), default="")
    # Any other wheel may have been compiled on its host, and no two compilations give the same bytes.
    is_built_once = "manylinux" in tag or "musllinux" in tag
    lines = [
        f"{path} {recorded if recorded and _COMPILED.search(path) else actual}"  # an image may strip binaries
        for path, recorded, actual in _file_hashes(distribution)
        if (is_built_once or not _COMPILED.search(path))
        and not path.startswith(("etc/", "include/", "share/"))  # installers put these in different places
    ]
    name = f"{BUILD_PREFIX}{_name_of(distribution)} for {tag}"
    return {name: hash_of_lines(lines)} if tag and lines else {}


def _file_hashes(distribution: metadata.Distribution) -> Iterator[tuple[str, str, str]]:
    """Yield the path, recorded hash and actual hash of each file. Reads only the files that may have been edited."""
    root = str(distribution.locate_file(""))
    rows = [row for row in csv.reader(_read(distribution, "RECORD").splitlines()) if len(row) == 3]
    installed_at = 0
    with suppress(OSError, StopIteration):
        record = next(path for path, _, _ in rows if path.endswith(".dist-info/RECORD"))
        installed_at = os.stat(f"{root}/{record}").st_mtime_ns
    for path, recorded, size in rows:
        # Scripts, path files and metadata hold the paths of the host.
        if path.startswith(("..", "/", "bin/", "__editable__")) or path.endswith(".pth"):
            continue
        if "__pycache__/" in path or ".dist-info/" in path or is_runtime_file(path):
            continue
        is_untouched = False
        with suppress(OSError):
            status = os.stat(f"{root}/{path}")
            is_untouched = str(status.st_size) == size and status.st_mtime_ns < installed_at
        actual = recorded
        if not (is_untouched and recorded.startswith("sha256=")):
            with suppress(*READ_ERRORS):
                digest = hashlib.sha256(distribution.locate_file(path).read_bytes()).digest()
                actual = "sha256=" + urlsafe_b64encode(digest).decode().rstrip("=")
        yield path, recorded, actual


def _installed(name: str) -> list[metadata.Distribution]:
    """Return the distribution of this name that comes first on the path, if there is one."""
    return list(metadata.distributions(name=name))[:1]


def _name_of(distribution: metadata.Distribution) -> str:
    return canonicalize_name(_headers(distribution, "Name")[0])


def _headers(distribution: metadata.Distribution, name: str) -> list[str]:
    """Return the values of a metadata field, or one empty value. `Distribution.metadata` parses the whole README."""
    head = (_read(distribution, "METADATA") or _read(distribution, "PKG-INFO")).partition("\n\n")[0]
    return re.findall(rf"^{name}: *(.*)", head, re.MULTILINE) or [""]


def _read(distribution: metadata.Distribution, file: str) -> str:
    with suppress(*READ_ERRORS):
        return distribution.read_text(file) or ""
    return ""


def _imports_in(text: str) -> Iterator[str]:
    """Yield the absolute names that a library's module may import. Parsing a whole library would take seconds."""
    for origin, names in _IMPORT.findall(text):
        for name in re.findall(r"(?:^|[(,])\s*(\w[\w.]*)", names):
            yield f"{origin}.{name}" if origin else name
        if origin:
            yield origin
