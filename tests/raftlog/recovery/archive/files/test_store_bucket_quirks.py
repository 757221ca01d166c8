"""What object stores do and directories do not: conflicts, folder markers and slow transfers."""

import obstore.store
import pytest
from obstore.exceptions import AlreadyExistsError

from raftlog.archive import StoreFailed
from raftlog.recovery.archive.files.archive_files import ArchiveFiles, compress
from raftlog.recovery.archive.files.encryption import Keys
from raftlog.recovery.archive.files.store import open_store
from raftlog.testing.memory_store import MemoryStore


class Bucket:
    """Stands in for obstore's clients. The next `conflicts` writes get S3's 409, which stores nothing."""

    def __init__(self) -> None:
        self.objects = obstore.store.MemoryStore()
        self.conflicts = 0
        self.timeouts: list[int] = []

    def connect(self, url, *, client_options=None, **options):
        self.timeouts.append(int(client_options["timeout"].removesuffix("s")) if client_options else 30)
        return self

    def put(self, *arguments, **options):
        if self.conflicts:
            self.conflicts -= 1
            raise AlreadyExistsError("409 Conflict")
        return self.objects.put(*arguments, **options)

    def __getattr__(self, name):
        return getattr(self.objects, name)


@pytest.fixture
def bucket(monkeypatch) -> Bucket:
    monkeypatch.setattr(obstore.store, "from_url", (bucket := Bucket()).connect)
    return bucket


def test_a_conflict_is_not_taken_for_an_existing_file(bucket: Bucket) -> None:
    store, bucket.conflicts = open_store("memory:///"), 1
    assert store.create("a", b"x")
    bucket.conflicts = 100
    assert not store.create("a", b"y")
    with pytest.raises(StoreFailed, match="conflict"):
        store.create("b", b"x")


def test_a_file_that_is_said_to_exist_is_read_back(monkeypatch) -> None:
    files = ArchiveFiles.open_to_write(store := MemoryStore(), Keys(), 1, 2)
    store.files["a.zst"] = compress(b"whole")[:-1]
    files.write("a.zst", compress(b"whole"))
    assert files.read("a.zst") == b"whole"
    monkeypatch.setattr(store, "create", lambda name, content: False)
    with pytest.raises(StoreFailed, match="did not read back"):
        files.write("b.zst", compress(b"x"))


def test_folder_markers_are_no_files(bucket: Bucket, monkeypatch) -> None:
    listed = [{"path": path, "size": 0} for path in ("", "groups", "groups/0", "groups/0/empty")]
    monkeypatch.setattr(bucket, "list", lambda folder, chunk_size: [listed])
    assert open_store("memory:///").names("") == ["groups/0/empty"]


def test_a_place_with_only_a_placeholder_is_empty() -> None:
    (store := MemoryStore()).create(".keep", b"")
    assert ArchiveFiles.open_to_write(store, Keys(), 1, 2).identity.cluster_id == 1


def test_large_transfers_get_the_time_that_a_slow_link_needs(bucket: Bucket) -> None:
    content, seconds_at_128_kbit = bytes(8 << 20), 524
    open_store("memory:///").create("a", content)
    assert bucket.timeouts[-1] > seconds_at_128_kbit
    assert open_store("memory:///").read("a") == content
    assert bucket.timeouts[-1] > seconds_at_128_kbit
