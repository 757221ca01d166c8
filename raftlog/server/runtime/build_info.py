"""Identifies the installed raftlog build and the runtime versions that can affect a state machine's results.

`raftlog version` and a node's status show both. Builds between two releases share a version number, so
`source_digest` hashes the sources. `runtime_versions` lets operators spot differences between nodes, and lets a
state machine require equal versions of new members.
"""

import os
import platform
import re
import zoneinfo
from collections.abc import Mapping
from contextlib import closing
from functools import cache
from importlib import import_module
from pathlib import Path

import msgspec
import xxhash

from raftlog.machine.code.dependencies import inputs, libraries
from raftlog.util.files.stray_files import is_stray
from raftlog.util.version import __version__

_PACKAGE = Path(__file__).parents[2]
_UNKNOWN = "unknown"
_OPTION = re.compile(
    r"(?:ENABLE_)?((?:FTS(?!3_TOK)|RTREE|GEOPOLY|ICU|MATH_|PERCENTILE|STAT\d|UPDATE_DELETE|UNKNOWN_SQL|HIDDEN_COLUMNS"
    r"|LIKE_|CASE_|SOUNDEX|DQS|SUBSTR_|OMIT_(?!LOOKASIDE|SHARED_CACHE|DEPRECATED|LOAD_EXT|AUTO|TRACE|DECLTYPE)).*)"
)
"""Matches the SQLite compile options that affect the results of statements."""


@cache
def source_digest() -> str:
    """Return a digest of the package's source files, or "" if there are none. Equal digests mean equal code.

    A server calls this at startup, because an upgrade may replace the files while the server runs.
    """
    digest = xxhash.xxh3_64()
    files = []
    for folder, inner, names in os.walk(_PACKAGE):  # `pathlib` would take a twentieth of a node's start
        inner[:] = [name for name in inner if name != "__pycache__"]
        parts = folder.split(os.sep)[len(_PACKAGE.parts) :]
        files += [([*parts, name], folder) for name in names if name.endswith(".py") and not is_stray(name)]
    for parts, folder in sorted(files):
        digest.update(f"{'/'.join(parts)}\n".encode())
        with open(os.path.join(folder, parts[-1]), "rb", buffering=0) as file:
            digest.update(file.read())
    return digest.hexdigest()[:8] if files else ""


@cache
def runtime_versions() -> Mapping[str, str]:
    """Return the versions of Python, SQLite and the time-zone data. Replicas whose versions differ may diverge."""
    return {
        "Python": platform.python_version(),
        "SQLite": _sqlite_version(),
        "SQLite options": _sqlite_options(),
        "time-zone data": _time_zone_version(),
    }


def surroundings(machine: type) -> Mapping[str, str]:
    """Return the version or hash of everything besides its class that a state machine's results may depend on."""
    return {**runtime(), **libraries(machine), **inputs(machine)}


def runtime() -> Mapping[str, str]:
    """Return the part of the `surroundings` that all classes share."""
    return {"raftlog": __version__, "msgspec": msgspec.__version__, **runtime_versions()}


def _sqlite_version() -> str:
    try:
        return str(import_module("sqlite3").sqlite_version)
    except ImportError:
        return "none"


def _sqlite_options() -> str:
    """Return SQLite's relevant compile options, which differ between distributions of the same version."""
    try:
        with closing(import_module("sqlite3").connect(":memory:")) as connection:
            names = [name for (name,) in connection.execute("pragma compile_options")]
    except ImportError:
        return "none"
    return " ".join(match[1] for name in names if (match := _OPTION.fullmatch(name))) or "none"


def _time_zone_version() -> str:
    """Return the version of the time-zone data that `zoneinfo` uses: the system's, or else the tzdata package."""
    for folder in map(Path, zoneinfo.TZPATH):
        if folder.is_dir() and any(folder.iterdir()):
            return _release_in(folder)
    try:
        return str(import_module("tzdata").IANA_VERSION)
    except ImportError:
        return "none"


def _release_in(folder: Path) -> str:
    """Read the version of a zoneinfo folder from `tzdata.zi`, whose first line is like `# version 2026a`."""
    try:
        with (folder / "tzdata.zi").open(encoding="utf-8", errors="replace") as file:
            return file.readline().rpartition(" ")[2].strip() or _UNKNOWN
    except OSError:
        return _UNKNOWN
