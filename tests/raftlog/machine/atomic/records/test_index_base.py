"""Snapshots share the base of a large index, and give back exactly that index."""

import errno
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest

from raftlog.extend import LocalFailure
from raftlog.machine.atomic.records.index_base import IndexBase
from raftlog.machine.atomic.records.key_codec import END, FIRST
from raftlog.machine.atomic.table_stream import read_saved
from tests.raftlog.machine.atomic.saved_rows import change, load_saved, new_rows, saved

CONTENT = [(b"k%04d" % number, bytes(40)) for number in range(600)]


def base_of(rows):
    [base] = rows.view().index.bases
    return base


@pytest.mark.parametrize("seed", range(5))
def test_a_restore_gives_the_same_index_whatever_has_changed_since_the_base(seed, tmp_path):
    random, model, bases = Random(seed), {}, []
    _, rows = new_rows(tmp_path)
    for _ in range(60):
        for _ in range(random.choice((0, 1, 5, 20, 100))):
            change(random, rows, model, random.choice((0.1, 0.1, 0.9)))
        load_saved(saved(rows), restored := new_rows(tmp_path)[1])
        ours, theirs = rows.view().index, restored.view().index
        assert (theirs.starts, theirs.slots) == (ours.starts, ours.slots)
        assert list(restored.scan(FIRST, END)) == sorted(model.items())
        bases += [base.checksum for base in ours.bases]
        rows = random.choice((rows, restored))
    assert 2 < len(set(bases)) < len(bases) - 10


def test_a_snapshot_after_a_restore_holds_only_the_changes_of_the_index(tmp_path):
    _, rows = new_rows(tmp_path, CONTENT)
    load_saved(saved(rows), restored := new_rows(tmp_path)[1])
    for number in range(0, 600, 100):
        restored.put(b"k%04d" % number, b"x" * 40)
    size = sum(len(chunk) for chunk in saved(restored) if isinstance(chunk, bytes))
    assert base_of(restored).checksum == base_of(rows).checksum
    assert size < sum(file.size for file in base_of(rows).files) / 4


def test_a_damaged_base_is_noticed(tmp_path):
    _, rows = new_rows(tmp_path, CONTENT)
    chunks = saved(rows)
    (path := Path(base_of(rows).files[1].path)).write_bytes(path.read_bytes().replace(b"k0", b"k1", 1))
    with pytest.raises(LocalFailure, match="the index is damaged"):
        load_saved(chunks, new_rows(tmp_path)[1])


def test_a_base_is_not_read_again_while_its_content_is_kept(tmp_path):
    _, rows = new_rows(tmp_path, CONTENT)
    kept = next(read_saved(chunks := saved(rows)).tables)[1].index_content
    with patch("raftlog.machine.atomic.records.record_file.RecordFile.read", side_effect=AssertionError):
        assert next(read_saved(chunks).tables)[1].index_content[0] is kept[0]


def test_without_space_for_a_base_the_snapshot_holds_the_whole_index(tmp_path):
    files, rows = new_rows(tmp_path, CONTENT)
    with patch.object(IndexBase, "write", side_effect=OSError(errno.ENOSPC, "full")):
        load_saved(saved(rows), restored := new_rows(tmp_path)[1])
    assert (list(restored.scan(FIRST, END)), files.failure) == (CONTENT, "")
