"""Lists the libraries, environment variables and data files that a user's state machine may depend on.

`environment_of` is part of the code's identity, so it must not vary within a release. `libraries` and `inputs` are only
hints that explain a replay that differs. Logs hold their values, which must therefore stay comparable. All three read
the class's source, so they may miss what has a computed name.
"""

import ast
import os
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cache
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path

import xxhash

from raftlog.machine.code.data_files import data_files_of
from raftlog.machine.code.installed import libraries_of
from raftlog.machine.code.sources import BUNDLED, sources_of

_MAX_NAME_LENGTH = 200
_MAX_HASHED_BYTES = 16 << 20
_MAX_ITEMS = 200
_VERSION = re.compile(rb"""^__version__(?: *: *str)? *= *["']([!#-&(-~]+)["']""", re.MULTILINE)


@cache
def environment_of(machine: type) -> Mapping[str, str]:
    """Return the libraries and data files whose change is a deployment, as they were at the first call.

    Example: `{"pyyaml": "6.0.2", "six": "1.17.0 #9c0d…", "money": "#51e2…", "the file shop/rates.json": "#07ab…"}`.
    The result is equal on hosts that have the same release, wherever it is installed and whatever has been imported.
    """
    own = sources_of(machine).modules
    files = {f"the file {name}": value for name, value in data_files_of(own).items()}
    return dict(sorted({**libraries_of(own), **files}.items()))


@cache
def libraries(machine: type) -> Mapping[str, str]:
    """Return the versions of the packages that the user's modules may import, as they were at the first call."""
    own = sources_of(machine).modules
    used = {name.partition(".")[0] for source in own for name in source.imports}
    used -= {*BUNDLED, *(source.name.partition(".")[0] for source in own), *sys.stdlib_module_names}
    return {package: version for package in sorted(used) if (version := _version_of(package))}


@cache
def inputs(machine: type) -> Mapping[str, str]:
    """Return a hash of each environment variable and file that a string in the user's modules names."""
    found = {}
    hash_of_file = cache(_hash_of_file)
    for source in sources_of(machine).modules:
        folders = os.path.dirname(source.file), ""
        for text in _strings_in(source.text):
            # Two bytes show a change, and are too few to confirm a guess of a secret.
            if (value := os.environ.get(text)) is not None:
                found[f"the environment variable {text}"] = _hash(os.fsencode(value))[:5]
            for folder in folders:
                if content_hash := hash_of_file(os.path.join(folder, text)):
                    found[f"the file {text}"] = content_hash
    return dict(list(found.items())[:_MAX_ITEMS])


def _version_of(package: str) -> str:
    """Return a package's version or hash, or "" if it is missing. The result is the same before and after an import."""
    try:
        spec = find_spec(package)
    except ImportError, ValueError:
        return ""
    file = Path((spec and spec.origin) or "")
    with suppress(OSError):
        if file.suffix == ".py" and (found := _VERSION.search(file.read_bytes())):
            return found[1].decode()
    try:
        return metadata.version(package)
    except metadata.PackageNotFoundError, ValueError:
        return _hash_of_file(str(file))


def _strings_in(source: str) -> Iterator[str]:
    """Yield the string literals that could name a variable or a file."""
    with suppress(SyntaxError, ValueError, RecursionError):
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Constant) and isinstance(text := node.value, str):
                if 0 < len(text) <= _MAX_NAME_LENGTH and text.isprintable():
                    yield text


def _hash_of_file(name: str) -> str:
    """Return the hash of a regular file's start and size, or "" if there is no such file."""
    with suppress(OSError, ValueError):
        if (path := Path(name)).is_file() and (
            size := path.stat().st_size
        ):  # reading a file of /proc may block
            with path.open("rb") as file:
                return _hash(file.read(_MAX_HASHED_BYTES) + b"%d" % size)
    return ""


def _hash(content: bytes) -> str:
    return f"#{xxhash.xxh3_64_hexdigest(content)}"
