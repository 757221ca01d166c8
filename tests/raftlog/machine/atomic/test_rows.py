"""A table's encoded rows against a dict, and under damage to their file."""

import random
import sqlite3

import pytest

from raftlog import LocalFailure
from raftlog.machine.atomic.key_codec import END, FIRST
from raftlog.machine.atomic.row_file import RowFile
from raftlog.machine.atomic.rows import Rows, pack
from raftlog.machine.local_failure import with_disk_remedy


def new_rows(folder, content=()):
    file = RowFile()
    if folder is not None:
        file.use_folder(folder)
    rows = Rows(file, 0)
    for key, value in content:
        rows.put(key, value)
    return file, rows


def flat(batches):
    return [row for keys, values in batches for row in zip(keys, values, strict=True)]


@pytest.mark.parametrize("seed", range(6))
def test_rows_and_their_earlier_views_match_a_dict(seed, tmp_path):
    rng, model, views = random.Random(seed), {}, []
    file, rows = new_rows(tmp_path if seed % 2 else None)
    for step in range(3000):
        key, other = (b"k%d" % rng.randrange(200) for _ in range(2))
        if rng.random() < (0.9 if step // 500 % 2 else 0.2):
            rows.put(key, None)
            model.pop(key, None)
        else:
            model[key] = rng.randbytes(rng.choice((1, 5, 20, 20, 20, 20, 900)))
            rows.put(key, model[key])
        assert rows.get(other) == model.get(other)
        if step % 20 == 0:
            expected = sorted(row for row in model.items() if key <= row[0] < other)
            assert list(rows.scan(key, other)) == expected
            assert list(rows.scan(key, other, reverse=True)) == expected[::-1]
        if rng.random() < 0.01:
            views.append((rows.view(file.view()), sorted(model.items())))
        if views and rng.random() < 0.02:
            view, expected = views.pop(rng.randrange(len(views)))
            fresh_file, fresh = new_rows(None, expected)
            assert flat(batches := list(view.batches())) == expected
            assert batches == list(fresh.view(fresh_file.view()).batches()), "the history does not matter"
            view.file.close()
        if step % 700 == 350:
            rows.load_packed(pack(rows.view(file.view()).batches()), rows.totals)
        if step % 700 == 699:
            rows.load(rows.view(file.view()).batches())
    assert rows.totals == new_rows(None, model.items())[1].totals


CONTENT = [(b"k%03d" % n, b"value %d" % n) for n in range(200)]


def test_rows_need_no_recent_sqlite(tmp_path, monkeypatch):
    statements, connect = [], sqlite3.connect

    def traced(*arguments, **options):
        connection = connect(*arguments, **options)
        connection.set_trace_callback(statements.append)
        return connection

    monkeypatch.setattr(sqlite3, "connect", traced)
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 24, 0))
    file, rows = new_rows(tmp_path, [(key, b"old") for key, _ in CONTENT] + CONTENT)
    assert flat(rows.view(file.view()).batches()) == CONTENT
    assert statements
    assert not [sql for sql in statements if "sqlite_schema" in sql or "on conflict" in sql]


@pytest.mark.parametrize(
    "cause, is_disk", [("drop table records", False), ("pragma max_page_count = 1", True)]
)
def test_only_a_failure_of_the_file_is_blamed_on_the_disk(tmp_path, cause, is_disk):
    file, _ = new_rows(tmp_path, CONTENT)
    file._connection.execute(cause)
    with pytest.raises(LocalFailure) as failure:
        file.write(0, [(0, b"z", bytes(100_000))], ())
    text = with_disk_remedy(failure.value, ": check the disk")
    assert ("check the disk" in text, sqlite3.sqlite_version in text) == (is_disk, not is_disk)


def test_no_flipped_bit_gives_a_wrong_answer(tmp_path):
    rng, detected = random.Random(1), 0
    for _ in range(120):
        file, rows = new_rows(tmp_path, CONTENT)
        data = bytearray(file.path.read_bytes())
        # Page headers and the index decide which record is found.
        places = [at for at in range(100, len(data)) if at % 4096 < 16 or (data[at] and at // 4096 == 2)]
        data[rng.choice(places if rng.random() < 0.7 else range(len(data)))] ^= 1 << rng.randrange(8)
        file.path.write_bytes(data)
        file._connection.execute("pragma shrink_memory")
        try:
            assert [(key, rows.get(key)) for key, _ in CONTENT] == CONTENT
            assert list(rows.scan(FIRST, END, reverse=True)) == CONTENT[::-1]
            assert flat(rows.view(file.view()).batches()) == CONTENT
        except LocalFailure:
            detected += 1
            assert file.failure
    assert detected > 30


def test_a_lost_record_does_not_pass_for_absent_keys(tmp_path):
    file, rows = new_rows(tmp_path, CONTENT)
    (start,) = file._connection.execute("select start from records where rowid = 5").fetchone()
    file._connection.execute("delete from records where rowid = 5")
    with pytest.raises(LocalFailure, match="missing"):
        rows.get(start)


def test_an_outdated_record_reaches_no_reader_and_no_snapshot(tmp_path):
    file, rows = new_rows(tmp_path, CONTENT)
    old = file._connection.execute("select body from records where rowid = 5").fetchone()
    for key, value in CONTENT:
        rows.put(key, value.upper())
    file._connection.execute("update records set body = ? where rowid = 5", old)
    view = rows.view(file.view())
    file.pin_views()
    for reader in rows.scan(FIRST, END), view.batches():
        with pytest.raises(LocalFailure, match="damaged"):
            list(reader)


def test_a_full_disk_is_a_local_failure(tmp_path):
    file, rows = new_rows(tmp_path, CONTENT)
    file._connection.execute("pragma max_page_count = 1")
    with pytest.raises(LocalFailure, match="full") as caught:
        rows.put(b"large", bytes(50_000))
    assert caught.value.__cause__.sqlite_errorcode == sqlite3.SQLITE_FULL


def test_files_last_only_as_long_as_they_are_needed(tmp_path):
    file, rows = new_rows(tmp_path, CONTENT[:3])
    assert not list(tmp_path.iterdir())
    rows.put(b"a", bytes(1000))
    view = rows.view(file.view())
    rows.put(b"b", bytes(1000))
    assert list(tmp_path.glob("*-wal"))
    del view
    rows.put(b"c", bytes(1000))
    assert list(tmp_path.iterdir()) == [file.path]
    view = rows.view(file.view())
    file.close()
    assert not list(tmp_path.iterdir())
    assert len(flat(view.batches())) == 6


def test_a_deleted_folder_is_created_again(tmp_path):
    file, _ = new_rows(tmp_path / "scratch", CONTENT)
    assert file.path.is_file()
