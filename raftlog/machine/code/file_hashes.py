"""Reads and hashes the files of a release, which lie in folders or in zip files."""

import zipfile
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib.resources.abc import Traversable
from pathlib import Path

import xxhash

READ_ERRORS = OSError, ValueError, zipfile.BadZipFile
_PIECE_BYTES = 1 << 20
_MAX_PIECES = 4096
"""Limits the time for one file to a few seconds. A larger file counts with its first 4 GiB."""


def resource_at(path: str) -> Traversable:
    """Return the file or folder at a path, which may lead into a zip file, as in `app.zip/shop/rates.json`."""
    whole = Path(path)
    with suppress(*READ_ERRORS):
        existing = next(each for each in (whole, *whole.parents) if each.exists())
        if existing != whole and existing.is_file():
            inner = zipfile.Path(existing)
            for part in whole.relative_to(existing).parts:
                inner /= part
            return inner
    return whole


def files_below(folder: Traversable, depth: int = 16) -> Iterator[tuple[str, Traversable]]:
    """Yield the relative name of each file below a folder, and the file, sorted. Skips hidden files and caches."""
    with suppress(*READ_ERRORS):
        for each in sorted(folder.iterdir(), key=lambda each: each.name):
            if each.name.startswith(".") or each.name.endswith("~") or each.name == "__pycache__":
                continue
            if each.is_file():
                yield each.name, each
            elif depth:  # a link may lead back to its folder
                yield from ((f"{each.name}/{name}", file) for name, file in files_below(each, depth - 1))


def hash_of_file(file: Traversable) -> str:
    """Return the hash of a regular file's content as `#hash`, or "" if the file is missing or unreadable."""
    with suppress(*READ_ERRORS):
        if file.is_file():
            digest = xxhash.xxh3_64()
            with file.open("rb") as stream:
                for _ in range(_MAX_PIECES):
                    if not (piece := stream.read(_PIECE_BYTES)):
                        break
                    digest.update(piece)
            return f"#{digest.hexdigest()}"
    return ""


def hash_of_lines(lines: Iterable[str]) -> str:
    """Return the hash of some lines as `#hash`, whatever their order."""
    return "#" + xxhash.xxh3_64_hexdigest("\n".join(sorted(lines)).encode(errors="surrogatepass"))
