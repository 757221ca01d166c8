"""The contract of `Store`, on the in-memory twin, a directory and buckets."""

from collections.abc import Iterator

import pytest

from raftlog import Archive
from raftlog.recovery.archive.errors import FileMissing
from raftlog.recovery.archive.files.store import Store, open_store, total_size
from raftlog.testing.memory_store import MemoryStore
from tests.raftlog.recovery.archive.s3_server import WEED, Relay, s3_server
from tests.raftlog.recovery.archive.samples import SAMPLE_ARCHIVE

_NEEDS_S3 = [
    pytest.mark.real,
    pytest.mark.slow,
    pytest.mark.skipif(WEED is None, reason="needs SeaweedFS (weed)"),
]


@pytest.fixture(scope="module")
def s3(tmp_path_factory) -> Iterator[Relay]:
    with s3_server(tmp_path_factory.mktemp("s3")) as relay:
        yield relay


@pytest.fixture(params=["twin", "directory", "bucket in memory", pytest.param("s3", marks=_NEEDS_S3)])
def store(request, tmp_path, monkeypatch) -> Store:
    if request.param == "s3":
        for name, value in request.getfixturevalue("s3").environment.items():
            monkeypatch.setenv(name, value)
        return open_store(f"s3://backups/{tmp_path.name}")
    places = {"twin": MemoryStore(), "directory": tmp_path, "bucket in memory": "memory:///"}
    return open_store(places[request.param])


@pytest.mark.parametrize("content", [b"", b"first"])
def test_a_file_is_written_once(store: Store, content: bytes) -> None:
    assert store.create("a/b", content)
    assert not store.create("a/b", b"second")
    assert store.read("a/b") == content
    assert store.names("") == ["a/b"]


def test_reading_a_missing_file_names_it(store: Store) -> None:
    store.create("a/b", b"x")
    for name in ("c", "a/c", "c/d"):
        with pytest.raises(FileMissing, match=f"{name} is missing"):
            store.read(name)


def test_names_are_whole_sorted_and_of_one_folder(store: Store) -> None:
    assert store.names("") == store.names("groups/") == []
    names = ["groups/10/a", "groups/1/z/a", "top", "groups/1/b", "groups/1/a"]
    for name in names:
        store.create(name, b"x")
    assert store.names("") == sorted(names)
    assert store.names("groups/1/") == ["groups/1/a", "groups/1/b", "groups/1/z/a"]


def test_removal_is_idempotent_and_frees_the_name(store: Store) -> None:
    store.create("a/b", b"old")
    store.create("a/c", b"stays")
    for names in ([], ["a/missing", "no/folder", "a/b"], ["a/b"]):
        store.remove(names)
    assert store.names("") == ["a/c"]
    assert store.create("a/b", b"new")
    assert store.read("a/b") == b"new"


def test_the_total_size_is_that_of_the_named_files_that_exist(store: Store) -> None:
    for name, size in (("top", 1), ("a/b", 10), ("a/c", 100), ("a/d/e", 1000)):
        store.create(name, b"x" * size)
    assert total_size(store, ["top", "a/b", "a/d/e", "a/missing", "no/folder"]) == 1011


def test_an_archive_opens_in_any_store(store: Store) -> None:
    released = open_store(SAMPLE_ARCHIVE)
    for name in released.names(""):
        store.create(name, released.read(name))
    listed = list(Archive(store).commands(answers=False))
    assert listed
    assert listed == list(Archive(released).commands(answers=False))
