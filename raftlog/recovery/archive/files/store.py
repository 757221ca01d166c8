"""`Store`: the storage backend of an archive, with implementations for a directory and for an object store."""

import os
import re
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import unquote, urlsplit

from raftlog.recovery.archive.errors import ArchiveError, FileMissing, StoreFailed
from raftlog.storage.local_disk import sync_directory
from raftlog.util.files.fsync import sync_file
from raftlog.util.files.private_files import FOLDER_MODE, private_opener
from raftlog.util.files.stray_files import is_stray

_UNFINISHED = ".unfinished-"
_ABANDONED_SECONDS = 3600
_CONFLICT_TRIES = 3
_CLIENT_OPTIONS = (
    "allow_http",
    "allow_invalid_certificates",
    "connect_timeout",
    "http1_only",
    "http2_only",
    "proxy_ca_certificate",
    "proxy_excludes",
    "proxy_url",
    "user_agent",
)
_QUICK_BYTES = 128 << 10
_MIN_BYTES_PER_SECOND = 8 << 10
_URL = re.compile(r"[a-z][a-z0-9+]*://", re.IGNORECASE)


class Store(Protocol):
    """A collection of write-once files, whose names may contain slashes.

    The methods block, may be called from any thread, and raise StoreFailed if the backend fails or does not respond.
    """

    place: str
    """The store's path or URL, for messages."""

    def create(self, name: str, content: bytes) -> bool:
        """Write a new file atomically and durably. Return False, and change nothing, if the file already exists."""
        ...

    def read(self, name: str) -> bytes:
        """Return a file's content. Raises FileMissing."""
        ...

    def names(self, folder: str) -> list[str]:
        """Return the sorted full names of all files under a folder, recursively.

        `folder` is empty or ends with a slash.
        """
        ...

    def remove(self, names: Sequence[str]) -> None:
        """Delete files, ignoring those that do not exist."""
        ...


def open_store(place: str | os.PathLike[str] | Store) -> Store:
    """Return the store of a directory or of a URL such as `s3://bucket/shop`, without any I/O. Raises ArchiveError."""
    if not isinstance(place, str | os.PathLike):
        return place
    text = os.fspath(place)
    if text.lower().startswith("file://"):
        return DirectoryStore(Path(unquote(urlsplit(text).path)))
    return ObjectStore(text) if is_url(text) else DirectoryStore(Path(text).expanduser())


def total_size(store: Store, names: Sequence[str]) -> int:
    """Return the bytes in those of the files that exist. A store without a method `total_size` has to read them."""
    if (store_total_size := getattr(store, "total_size", None)) is not None:
        return int(store_total_size(names))
    size = 0
    for name in names:
        with suppress(FileMissing):
            size += len(store.read(name))
    return size


def is_url(place: str) -> bool:
    """Return whether an archive's location is a URL rather than a path."""
    return _URL.match(place) is not None


class DirectoryStore:
    """A `Store` on a file system. Only the owner may read what it creates."""

    def __init__(self, directory: Path) -> None:
        self._directory = Path(os.path.abspath(directory))
        self.place = str(self._directory)

    def exists(self) -> bool:
        """Return whether the directory is there."""
        with self._translating_errors("read"):
            return self._directory.exists()

    def create(self, name: str, content: bytes) -> bool:
        file = self._directory / name
        temporary = file.with_name(_UNFINISHED + os.urandom(8).hex())
        with self._translating_errors("written"):
            # Fail if the archive is gone, such as on an unmounted disk, instead of recreating its directory.
            if "/" in name:
                self._directory.stat()
            _make_folder(file.parent)
            try:
                with open(temporary, "xb", opener=private_opener) as target:
                    target.write(content)
                    target.flush()
                    sync_file(target.fileno())
                is_new = _link_if_absent(temporary, file)
            finally:
                temporary.unlink(missing_ok=True)
            sync_directory(file.parent)
        return is_new

    def read(self, name: str) -> bytes:
        with self._translating_errors("read"):
            try:
                return (self._directory / name).read_bytes()
            except FileNotFoundError, NotADirectoryError:
                raise FileMissing(f"{self.place}/{name} is missing") from None

    def names(self, folder: str) -> list[str]:
        """List the files under a folder, and delete old temporary files that killed writers have left."""
        with self._translating_errors("read"):
            return sorted(self._walk(folder))

    def _walk(self, folder: str) -> Iterator[str]:
        with suppress(FileNotFoundError), os.scandir(self._directory / folder) as children:
            for child in children:
                if child.name.startswith(_UNFINISHED):
                    with suppress(OSError):
                        if child.stat().st_mtime < time.time() - _ABANDONED_SECONDS:
                            os.unlink(child)
                elif is_stray(child.name):
                    pass  # a folder such as lost+found may not be readable
                elif child.is_dir():
                    yield from self._walk(f"{folder}{child.name}/")
                else:
                    yield folder + child.name

    def total_size(self, names: Sequence[str]) -> int:
        """Return the total size in bytes of those of the files that exist."""
        size = 0
        with self._translating_errors("read"):
            for name in names:
                with suppress(FileNotFoundError):
                    size += (self._directory / name).stat().st_size
        return size

    def remove(self, names: Sequence[str]) -> None:
        with self._translating_errors("written"):
            for name in names:
                (self._directory / name).unlink(missing_ok=True)
            for folder in {(self._directory / name).parent for name in names}:
                with suppress(FileNotFoundError):
                    sync_directory(folder)

    @contextmanager
    def _translating_errors(self, what: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise StoreFailed(f"{self.place} cannot be {what}: {error.strerror}") from error


def _make_folder(folder: Path) -> None:
    if not folder.is_dir():
        _make_folder(folder.parent)
        folder.mkdir(mode=FOLDER_MODE, exist_ok=True)
        sync_directory(folder.parent)


def _link_if_absent(temporary: Path, file: Path) -> bool:
    """Give a temporary file its final name. Return False if a file of that name exists."""
    try:
        os.link(temporary, file)
    except FileExistsError:
        return False
    except OSError:  # a file system without links
        if file.exists():
            return False
        temporary.rename(file)
    return True


class ObjectStore:
    """A `Store` in a bucket. It uses obstore, which takes credentials, region and endpoint from the environment."""

    def __init__(self, url: str) -> None:
        try:
            import obstore.exceptions
            import obstore.store
        except ImportError:
            raise ArchiveError("object storage needs obstore: pip install obstore") from None
        parts = urlsplit(url)
        if parts.password or parts.query:
            raise ArchiveError(
                "give credentials and options in the environment, not in the URL (`raftlog docs archive`)"
            )
        self.place = url.rstrip("/")
        self._errors = obstore.exceptions
        self._connect = partial(
            obstore.store.from_url,
            self.place,
            retry_config={"max_retries": 2, "retry_timeout": timedelta(seconds=5)},
        )
        with self._translating_errors("used"):
            self._store = self._connect()
        self._slow_clients: dict[int, Any] = {}
        """Clients with longer timeouts, by seconds."""

    def create(self, name: str, content: bytes) -> bool:
        with self._translating_errors("written"):
            for _ in range(_CONFLICT_TRIES):
                with suppress(self._errors.AlreadyExistsError):
                    self._client_for(len(content)).put(name, content, mode="create", use_multipart=False)
                    return True
                # obstore raises the same error for 412 (the object exists) and 409 (nothing was stored: retry).
                with suppress(FileNotFoundError):
                    self._store.head(name)
                    return False
        raise StoreFailed(f"{self.place}/{name} cannot be written: the store keeps reporting a conflict")

    def read(self, name: str) -> bytes:
        with self._translating_errors("read"):
            try:
                response = self._store.get(name)
                if (client := self._client_for(response.meta["size"])) is not self._store:
                    response = client.get(name)
                return bytes(response.bytes())
            except FileNotFoundError:
                raise FileMissing(f"{self.place}/{name} is missing") from None

    def names(self, folder: str) -> list[str]:
        with self._translating_errors("read"):
            pages = self._store.list(folder or None, chunk_size=1000)
            sizes = {item["path"]: item["size"] for page in pages for item in page}
        # Consoles and gateways write an empty object "folder/", which obstore lists without the slash.
        folders = {"", folder.rstrip("/"), *(name.rpartition("/")[0] for name in sizes)}
        return sorted(name for name, size in sizes.items() if size or name not in folders)

    def total_size(self, names: Sequence[str]) -> int:
        """Return the total size of the files that exist. Lists each folder once, to avoid a request per file."""
        with self._translating_errors("read"):
            sizes = {
                item["path"]: item["size"]
                for folder in sorted({name.rpartition("/")[0] for name in names})
                for page in self._store.list(folder or None, chunk_size=1000)
                for item in page
            }
        return sum(sizes.get(name, 0) for name in names)

    def remove(self, names: Sequence[str]) -> None:
        with self._translating_errors("written"):
            try:
                self._store.delete(list(names))
            except FileNotFoundError:  # some stores abort a bulk delete at the first missing file
                for name in names:
                    with suppress(FileNotFoundError):
                        self._store.delete(name)

    def _client_for(self, size: int) -> Any:
        """Return a client whose timeout allows a slow link to carry this many bytes.

        obstore limits a whole request, by default to 30 seconds, however steadily the request progresses.
        """
        if size <= _QUICK_BYTES or "AWS_TIMEOUT" in os.environ:
            return self._store
        seconds = 1 << (30 + size // _MIN_BYTES_PER_SECOND).bit_length()
        if seconds not in self._slow_clients:
            # Explicit options replace all of those that obstore would take from the environment.
            options = {
                key: os.environ[name]
                for key in _CLIENT_OPTIONS
                if (name := f"AWS_{key.upper()}") in os.environ
            }
            self._slow_clients[seconds] = self._connect(client_options=options | {"timeout": f"{seconds}s"})
        return self._slow_clients[seconds]

    @contextmanager
    def _translating_errors(self, what: str) -> Iterator[None]:
        try:
            yield
        except (self._errors.BaseError, OSError, ValueError) as error:
            reason = " ".join(str(error).partition("\n\nDebug source")[0].split())
            raise StoreFailed(f"{self.place} cannot be {what}: {reason}") from error
