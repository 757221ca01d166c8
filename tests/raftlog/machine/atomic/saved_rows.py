"""Builds, changes, saves and loads the encoded rows of a table."""

from raftlog.machine.atomic.records.record_file import TableFiles
from raftlog.machine.atomic.records.rows import Rows
from raftlog.machine.atomic.table_stream import TableHead, read_saved, write_files


def new_rows(folder, content=()):
    rows = Rows(files := TableFiles(folder))
    for key, value in content:
        rows.put(key, value)
    return files, rows


def saved(rows):
    return list(write_files([TableHead("t", 0, rows.totals)], b"\x80", [rows.view()]))


def load_saved(chunks, rows):
    next(read_saved(chunks).tables)[1].load_into(rows)


def change(rng, rows, model, removes):
    key = b"k%d" % rng.randrange(200)
    if rng.random() < removes:
        rows.put(key, None)
        model.pop(key, None)
    else:
        model[key] = rng.randbytes(rng.choice((0, 1, 5, 20, 20, 20, 20, 900)))
        rows.put(key, model[key])
