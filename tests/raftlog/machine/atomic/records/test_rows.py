"""A table's encoded rows against a dict, and under damage to their files."""

import errno
import os
import random
from pathlib import Path
from unittest.mock import patch

import pytest

from raftlog.extend import LocalFailure
from raftlog.machine.atomic.records import record_file, record_index
from raftlog.machine.atomic.records.derived_rows import DerivedRows
from raftlog.machine.atomic.records.key_codec import END, FIRST
from raftlog.machine.atomic.records.record_file import RecordFile
from raftlog.machine.atomic.records.rows import pack
from raftlog.machine.atomic.table_stream import with_only_live_rows
from raftlog.machine.saving import scratch_space
from tests.raftlog.machine.atomic.saved_rows import change, load_saved, new_rows, saved


def bytes_in(folder):
    return sum(path.stat().st_size for path in folder.iterdir())


def flat(batches):
    return [row for keys, values in batches for row in zip(keys, values, strict=True)]


@pytest.mark.parametrize("seed", range(6))
def test_rows_and_their_earlier_views_match_a_dict(seed, tmp_path):
    rng, model, views = random.Random(seed), {}, []
    _, rows = new_rows(folder := tmp_path if seed % 2 else None)
    for step in range(3000):
        change(rng, rows, model, 0.9 if step // 500 % 2 else 0.2)
        key, other = (b"k%d" % rng.randrange(200) for _ in range(2))
        assert rows.get(other) == model.get(other)
        if step % 20 == 0:
            expected = sorted(row for row in model.items() if key <= row[0] < other)
            assert list(rows.scan(key, other)) == expected
            assert list(rows.scan(key, other, reverse=True)) == expected[::-1]
        if rng.random() < 0.01:
            views.append((rows.view(), sorted(model.items())))
        if views and rng.random() < 0.02:
            view, expected = views.pop(rng.randrange(len(views)))
            assert flat(batches := list(view.batches())) == expected
            assert batches == list(new_rows(None, expected)[1].view().batches()), (
                "the history does not matter"
            )
        if rng.random() < 0.01:
            load_saved(saved(rows), rows := new_rows(folder)[1])
        if step % 700 == 350:
            rows.load_packed(pack(rows.view().batches()), rows.totals)
        if step % 700 == 699:
            rows.load(rows.view().batches())
    assert rows.totals == new_rows(None, model.items())[1].totals


@pytest.mark.parametrize("seed", range(6))
def test_derived_rows_follow_their_source(seed, tmp_path):
    def convert(key, value):
        converted.append(key)
        return value if seed == 5 else None if key.endswith(b"3") else value + key[-1:] * (key > b"k5")

    rng, model, converted, earlier = random.Random(seed), {}, [], {}
    (_, rows), derived = new_rows(folder := tmp_path if seed % 2 else None), DerivedRows(folder)
    for number in range(60):
        for _ in range(rng.choice((0, 1, 3, 30, 300)) if number else 300):
            change(rng, rows, model, 0.9 if number // 10 % 2 else 0.2)
        chunks = saved(rows) if rng.random() < 0.8 else list(with_only_live_rows(saved(rows)))
        converted.clear()
        view = derived.update(
            lambda source, chunks=chunks: load_saved(chunks, source), convert, lambda share: None
        )
        assert sorted(converted) == sorted(key for key, _ in model.items() - earlier.items())
        expected = [(key, convert(key, value)) for key, value in sorted(model.items())]
        assert flat(view.batches()) == [row for row in expected if row[1] is not None]
        earlier = model.copy()


CONTENT = [(b"k%03d" % n, b"value %d" % n) for n in range(200)]
MANY = [(b"k%04d" % n, b"value %d" % n) for n in range(5000)]


def test_derived_rows_notice_a_removed_row():
    (_, rows), derived = new_rows(None, CONTENT), DerivedRows(None)
    for _ in range(2):
        view = derived.update(lambda source: load_saved(saved(rows), source), lambda key, _: key, print)
        rows.put(CONTENT[0][0], None)
    assert flat(view.batches()) == [(key, key) for key, _ in CONTENT[1:]]


def test_derived_rows_notice_a_change_that_was_undone_before_it_reached_a_file():
    (_, rows), derived = new_rows(None), DerivedRows(None)
    rows.load([tuple(map(list, zip(*CONTENT, strict=True)))])
    key, original = CONTENT[50]
    rows.put(key, b"new")
    derived.update(lambda source: source.adopt(rows.view()), lambda _, value: value * 2, print)
    rows.put(key, original)
    rows.put(b"z", bytes(1000))  # flushes a record that equals the stored one
    view = derived.update(lambda source: source.adopt(rows.view()), lambda _, value: value * 2, print)
    assert dict(flat(view.batches()))[key] == original * 2


def test_derived_rows_keep_nothing_of_a_failed_update():
    def update(content):
        return derived.update(
            lambda source: source.adopt(new_rows(None, content)[1].view()),
            lambda _, value: b"%d" % int(value),
            print,
        )

    derived = DerivedRows(None)
    update([(b"a", b"1")])
    with pytest.raises(ValueError, match="no number"):
        update([(b"a", b"2"), (b"b", b"no number")])
    assert flat(update([(b"a", b"1")]).batches()) == [(b"a", b"1")]


def test_an_update_of_derived_rows_reads_only_what_has_changed(tmp_path):
    (_, rows), derived = new_rows(tmp_path, MANY), DerivedRows(tmp_path)

    def update():
        return derived.update(
            lambda source: load_saved(saved(rows), source), lambda _, value: value * 2, print
        )

    update()
    for key, _ in MANY[::500]:
        rows.put(key, b"new")
    with patch.object(RecordFile, "read", autospec=True, side_effect=RecordFile.read) as read:
        view = update()
    assert read.call_count < 100 < len(view.index.starts) / 5


@pytest.mark.parametrize("pattern", ["updates", "removals", "quiet"])
def test_the_files_stay_near_the_size_of_the_rows(tmp_path, pattern):
    rng, (files, rows) = random.Random(1), new_rows(tmp_path, MANY)
    keys = rng.sample([key for key, _ in MANY], len(MANY))
    for step, key in enumerate(keys[:4900]):
        rows.put(b"z%05d" % step if pattern == "quiet" else key, None if pattern == "removals" else b"other")
        if step % 20 == 0:
            saved(rows)
            live = sum(rows.view().index.live.values())
            index = sum(file.size for base in rows.view().index.bases for file in base.files)
            assert bytes_in(tmp_path) - index < 1.7 * live + 3 * record_index.MAX_FILE_BYTES
            assert len(list(tmp_path.iterdir())) < 8 * live / record_index.MAX_FILE_BYTES + 70
    assert not files.failure


def test_successive_snapshots_share_their_files(tmp_path):
    _, rows = new_rows(tmp_path, MANY)
    before = {each.checksum for each in saved(rows) if not isinstance(each, bytes)}
    for key, _ in MANY[::500]:
        rows.put(key, b"new")
    new = [each for each in saved(rows) if not isinstance(each, bytes) and each.checksum not in before]
    assert 0 < sum(map(len, new)) < bytes_in(tmp_path) / 30


def test_the_live_rows_have_no_trace_of_a_removed_row(tmp_path):
    _, rows = new_rows(tmp_path, CONTENT)
    for key, _ in CONTENT[1::2]:
        rows.put(key, None)
    content = b"".join(with_only_live_rows(saved(rows)))
    assert [key for key, _ in CONTENT if key in content] == [key for key, _ in CONTENT[::2]]


def test_a_removed_file_that_is_still_open_gives_right_answers_and_fails_the_next_snapshot(tmp_path):
    _, rows = new_rows(tmp_path, CONTENT)
    assert list(rows.scan(FIRST, END)) == CONTENT
    for path in tmp_path.iterdir():
        path.unlink()
    assert list(rows.scan(FIRST, END)) == CONTENT
    with pytest.raises(LocalFailure):
        saved(rows)


@pytest.mark.parametrize("how", ["flip", "cut", "remove"])
def test_no_damage_gives_a_wrong_answer(tmp_path, how, monkeypatch):
    monkeypatch.setattr(record_file, "MAX_READERS", 1)  # an open file outlasts its removal
    rng, detected = random.Random(1), 0
    for number in range(40):
        files, rows = new_rows(folder := tmp_path / str(number), CONTENT)
        data = bytearray((path := rng.choice(sorted(folder.iterdir()))).read_bytes())
        data[at := rng.randrange(len(data))] ^= 1 << rng.randrange(8)
        path.unlink() if how == "remove" else path.write_bytes(data[: at if how == "cut" else None])
        try:
            assert [(key, rows.get(key)) for key, _ in CONTENT] == CONTENT
            assert list(rows.scan(FIRST, END, reverse=True)) == CONTENT[::-1]
            assert flat(rows.view().batches()) == CONTENT
        except LocalFailure:
            detected += 1
            assert files.failure
        with pytest.raises(LocalFailure):  # also if only dead bytes are damaged
            saved(rows)
    assert detected > 20


def test_a_full_disk_is_a_local_failure_beyond_the_limit_for_overflow(tmp_path):
    files, rows = new_rows(tmp_path, CONTENT)
    with (
        patch.object(scratch_space, "MAX_OVERFLOW_BYTES", 40_000),
        patch("builtins.open", side_effect=OSError(errno.ENOSPC, "No space left")),
        pytest.raises(LocalFailure, match="No space left"),
    ):
        rows.put(b"large", bytes(50_000))
    with pytest.raises(LocalFailure):
        rows.get(CONTENT[50][0])
    assert files.failure


def test_files_last_only_as_long_as_they_are_needed(tmp_path):
    _, rows = new_rows(tmp_path, CONTENT[:3])
    assert not list(tmp_path.iterdir())
    rows.put(b"a", bytes(1000))
    view = rows.view()
    rows.put(b"a", b"x" * 5000)
    rows.release()
    assert flat(view.batches()) == [(b"a", bytes(1000)), *CONTENT[:3]]
    del view
    assert not list(tmp_path.iterdir())


def test_a_fork_does_not_remove_the_files_of_its_parent(tmp_path):
    _, rows = new_rows(tmp_path, CONTENT)
    assert (paths := set(tmp_path.iterdir()))
    with patch("os.getpid", return_value=os.getpid() + 1):
        rows.release()
    assert set(tmp_path.iterdir()) == paths


def test_rows_outlast_the_folder_from_which_they_were_adopted(tmp_path):
    (_, first), (_, second) = new_rows(tmp_path / "first", CONTENT), new_rows(tmp_path / "second")
    second.adopt(first.view())
    first.put(b"a", bytes(1000))
    for path in (tmp_path / "first").iterdir():
        path.unlink()
    assert list(second.scan(FIRST, END)) == CONTENT
    assert all(Path(file.path).parent.name == "second" for file in second.view().index.files.values())


@pytest.mark.parametrize("code", [errno.EMFILE, errno.ENFILE, errno.ENOMEM])
def test_a_shortage_fails_only_a_view_and_lets_a_write_wait_in_memory(tmp_path, code):
    files, rows = new_rows(tmp_path, CONTENT)
    rows.get(b"large")
    error = OSError(code, os.strerror(code))
    with (
        patch("builtins.open", side_effect=error),
        patch.object(Path, "touch", side_effect=error),
        patch.object(record_file, "_Reader", side_effect=error),
    ):
        rows.put(b"large", bytes(50_000))
        with pytest.raises(LocalFailure, match="limits on open files"):
            saved(rows)
        with pytest.raises(LocalFailure, match="limits on open files"):
            flat(rows.view().batches())
    assert not files.failure
    assert flat(rows.view().batches()) == sorted([*CONTENT, (b"large", bytes(50_000))])


def test_only_a_few_files_stay_open_and_none_after_its_removal(tmp_path, monkeypatch):
    monkeypatch.setattr(record_file, "MAX_READERS", 3)
    files = [record_file.RecordFile.begin(tmp_path, bytes([number])) for number in range(10)]
    assert [file.read(0, 1) for file in files * 2] == [bytes([number]) for number in range(10)] * 2
    descriptors = [file._reader.fileno() for file in files if file._reader is not None]
    assert len(descriptors) == 3
    with patch.object(record_file, "_Reader", side_effect=AssertionError):
        assert files[-1].read(0, 1) == b"\x09"
    files.clear()
    for descriptor in descriptors:
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.fstat(descriptor)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_fork_reads_its_files_after_closing_what_it_has_inherited(tmp_path):
    file = record_file.RecordFile.begin(tmp_path, b"a")
    assert file.read(0, 1) == b"a"
    descriptor = file._reader.fileno()
    if not (child := os.fork()):
        code = 1
        try:
            os.closerange(descriptor, descriptor + 1)
            code = int(file.read(0, 1) != b"a")
        finally:
            os._exit(code)
    assert os.waitpid(child, 0)[1] == 0
    assert file.read(0, 1) == b"a"
