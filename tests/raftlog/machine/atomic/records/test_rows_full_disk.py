"""A table's rows on a disk that is short of space, or full."""

import os
import random

import pytest

from raftlog.machine.atomic.records.key_codec import END, FIRST
from raftlog.machine.atomic.table_stream import share_files
from raftlog.machine.saving import scratch_space
from raftlog.machine.saving.scratch_space import overflow_bytes, store_overflow
from tests.raftlog.machine.atomic.saved_rows import change, load_saved, new_rows, saved
from tests.support.small_disk import SmallDisk

CONTENT = [(b"%04d" % id, bytes(150)) for id in range(300)]


@pytest.fixture
def disk(tmp_path, monkeypatch):
    return SmallDisk(tmp_path, monkeypatch)


def overwrite(rows, count):
    rng = random.Random(1)
    for _ in range(count):
        rows.put(rng.choice(CONTENT)[0], rng.randbytes(150))


@pytest.mark.parametrize("seed", range(4))
def test_rows_and_their_views_match_a_dict_while_the_space_comes_and_goes(seed, disk):
    rng, model, views, overflowed = random.Random(seed), {}, [], 0
    _, rows = new_rows(disk.folder)
    for step in range(600):
        if step % 40 == 0:
            disk.capacity = rng.choice([0, disk.used + rng.randrange(2000), 1 << 30])
        change(rng, rows, model, 0.8)
        overflowed += bool(overflow_bytes(disk.folder))
        if rng.random() < 0.03:
            store_overflow(disk.folder)
        if rng.random() < 0.03:
            views.append((rows.view(), dict(model)))
        if views and rng.random() < 0.05:
            view, expected = views.pop(rng.randrange(len(views)))
            assert {
                key: value for batch in view.batches() for key, value in zip(*batch, strict=True)
            } == expected
            assert all(not file.path or file.path.stat().st_size == len(file) for file in share_files(view))
        if rng.random() < 0.02:
            load_saved(saved(rows), copy := new_rows(None)[1])
            assert dict(copy.scan(FIRST, END)) == model
    assert overflowed
    disk.capacity = 1 << 30
    store_overflow(disk.folder)
    assert not overflow_bytes(disk.folder)
    assert dict(rows.scan(FIRST, END)) == model


def test_overwrites_need_little_more_space_than_the_rows(disk, monkeypatch):
    monkeypatch.setattr(scratch_space, "MAX_OVERFLOW_BYTES", 10_000)
    _, rows = new_rows(disk.folder, CONTENT)
    disk.capacity = disk.used * 11 // 10
    overwrite(rows, 400)
    store_overflow(disk.folder)
    assert not overflow_bytes(disk.folder)


@pytest.mark.parametrize("keeper", ["view", "snapshot"])
def test_a_full_disk_moves_no_records_out_of_files_that_are_kept(keeper, disk):
    files, rows = new_rows(disk.folder, CONTENT)
    view = rows.view()
    if keeper == "snapshot":
        for file in share_files(view):
            os.link(file.path, file.path.with_suffix(".shared"))
        del view
    disk.capacity, before = disk.used, files.written
    overwrite(rows, 60)
    assert files.written - before < 60 * 200


def test_removed_rows_free_their_space_without_further_writes(disk, monkeypatch):
    monkeypatch.setattr("raftlog.machine.atomic.records.rows.BUFFER_BYTES", 6000)
    _, rows = new_rows(disk.folder, large := [(key, bytes(2000)) for key, _ in CONTENT[:100]])
    disk.capacity = disk.used
    for key, _ in large[1:]:
        rows.put(key, None)
    assert disk.used < disk.capacity / 2


def test_a_write_that_was_cut_short_leaves_nothing_in_the_file_of_a_snapshot(disk):
    _, rows = new_rows(disk.folder)
    rows.put(b"a", bytes(700))
    view = rows.view()
    disk.capacity = disk.used + 10
    rows.put(b"b", bytes(700))
    assert [file.path.stat().st_size - len(file) for file in share_files(view)] == [0]
