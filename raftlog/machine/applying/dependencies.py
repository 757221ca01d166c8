"""Lists the libraries, environment variables and data files that a user's state machine may depend on.

The list explains a replay that differs. It is found by reading the class's source, so it misses a variable or file
whose name is computed.
"""

import ast
import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cache
from importlib import metadata
from pathlib import Path
from types import ModuleType

import xxhash

from raftlog.machine.applying.fingerprint import modules_used_by, own_fingerprint, sources

_MAX_NAME_LENGTH = 200
_MAX_HASHED_BYTES = 16 << 20
_MAX_ITEMS = 200


@cache
def libraries(machine: type) -> Mapping[str, str]:
    """Return the versions of the packages that the user's modules import, as they were at the first call."""
    own = [module for module, _ in _own_sources(machine)]
    used = {_package_of(other) for module in own for other in modules_used_by(module)}
    used -= {"raftlog", "statemachines", *map(_package_of, own), *sys.stdlib_module_names}
    return {package: _version_of(package) for package in sorted(used)}


@cache
def inputs(machine: type) -> Mapping[str, str]:
    """Return a hash of each environment variable and file that a string in the user's modules names."""
    found = {}
    for module, source in _own_sources(machine):
        for text in _strings_in(source):
            # Two bytes show a change, and are too few to confirm a guess of a secret.
            if (value := os.environ.get(text)) is not None:
                found[f"the environment variable {text}"] = _hash(os.fsencode(value))[:5]
            for folder in (Path(module.__file__ or "").parent, Path()):
                if content_hash := _hash_of_file(folder / text):
                    found[f"the file {text}"] = content_hash
    return dict(list(found.items())[:_MAX_ITEMS])


def _own_sources(machine: type) -> list[tuple[ModuleType, str]]:
    pairs = sources(machine) if own_fingerprint(machine) else []
    return [pair for pair in pairs if _package_of(pair[0]) != "statemachines"]


def _package_of(module: ModuleType) -> str:
    return module.__name__.partition(".")[0]


def _version_of(package: str) -> str:
    # `getattr` could run a module's hook for deprecated names.
    if isinstance(version := getattr(sys.modules.get(package), "__dict__", {}).get("__version__"), str):
        return version
    try:
        return metadata.version(package)
    except (metadata.PackageNotFoundError, ValueError):
        return _hash_of_file(Path(getattr(sys.modules.get(package), "__file__", None) or ""))


def _strings_in(source: str) -> Iterator[str]:
    """Yield the string literals that could name a variable or a file."""
    with suppress(SyntaxError, ValueError, RecursionError):
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Constant) and isinstance(text := node.value, str):
                if 0 < len(text) <= _MAX_NAME_LENGTH and text.isprintable():
                    yield text


def _hash_of_file(path: Path) -> str:
    """Return the hash of a regular file's start and size, or "" if there is no such file."""
    with suppress(OSError, ValueError):
        if path.is_file() and (size := path.stat().st_size):  # reading a file of /proc may block
            with path.open("rb") as file:
                return _hash(file.read(_MAX_HASHED_BYTES) + b"%d" % size)
    return ""


def _hash(content: bytes) -> str:
    return f"#{xxhash.xxh3_64_hexdigest(content)}"
