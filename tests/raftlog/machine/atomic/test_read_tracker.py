"""`TableReadTracker`, against a model that runs every query after every command."""

import gc
import tracemalloc
from functools import partial
from itertools import islice
from random import Random

import pytest

from raftlog import Machine, Table, command, encode_call, query
from raftlog.machine.atomic.records import rows as rows_module
from tests.support.logs import Replica, snapshot

KEYS = ["", "a", "a\0", "aa", "ab", "b", "ba", "bb", "c", "é"]
READS = {
    "get": lambda self, key, _: self.rows.get(key),
    "has": lambda self, key, _: key in self.rows,
    "len": lambda self, *_: len(self.rows),
    "empty": lambda self, *_: not self.rows,
    "range": lambda self, start, stop: list(self.rows.range(start, stop)),
    "prefix": lambda self, key, _: list(self.rows.range(prefix=key)),
    "first": lambda self, key, _: list(islice(self.rows.range(key), 2)),
    "last": lambda self, key, _: list(islice(self.rows.range(None, key, reverse=True), 2)),
    "least": lambda self, *_: next(iter(self.rows), None),
    "greatest": lambda self, *_: next(reversed(self.rows.values()), None),
    "copy": lambda self, *_: self.rows.copy(),
    "equal": lambda self, key, _: self.rows == {key: 1},
    "nested": lambda self, key, _: (list(self.rows.range("")), self.rows.get(key)),
    "many": lambda self, key, _: [self.rows.get(each) for each in KEYS if each != key],
    "scans": lambda self, key, _: [list(self.rows.range(prefix=each)) for each in KEYS[1:] if each != key],
    "chosen": lambda self, *_: self.rows.get(self.chosen),
    "joined": lambda self, key, other: [self.rows.get(self.links.get(each, "")) for each in (key, other)],
}


class Shelf(Machine):
    rows: Table[str, int]
    links: Table[str, str]
    chosen: str = "a"

    @command
    def change(self, how: str, key: str, other: str, value: int) -> None:
        match how:
            case "put":
                self.rows[key] = value
            case "remove":
                self.rows.pop(key, None)
            case "move":
                self.rows[other] = self.rows.pop(key)
            case "link":
                self.links[key] = other
            case "choose":
                self.chosen = key
            case "clear":
                self.rows.clear()
            case "replace":
                self.rows = {key: value}
            case _:
                self.rows[key] = value
                raise ValueError

    @query
    def read(self, how: str, key: str, other: str) -> str:
        return repr(READS[how](self, key, other))

    @query
    def count(self, prefixes: list[str], lookups: int, scans: bool = False) -> int:
        keys = [f"{prefix}{number:04}" for prefix in prefixes for number in range(lookups)]
        return sum(len(list(self.rows.range(prefix=key))) if scans else key in self.rows for key in keys)


ROOMY = 1 << 20


class Watched:
    def __init__(self):
        self.replica = Replica(Shelf)
        self.tracker = self.replica.applier.track_reads()

    def ask(self, reader):
        return self.replica.applier.query(encode_call(Shelf.read, *reader))

    def run(self, reader, max_bytes=ROOMY):
        return self.tracker.run(reader, partial(self.ask, reader), max_bytes)

    def count(self, reader, max_bytes, *arguments):
        body = encode_call(Shelf.count, *arguments)
        assert (
            self.tracker.run(reader, partial(self.replica.applier.query, body), max_bytes).kind.name == "OK"
        )
        return self.tracker.tracks(reader)

    def change(self, how, key, other="", value=1):
        self.replica.call(Shelf.change, how, key, other, value)
        return self.tracker.pop_outdated()


@pytest.mark.parametrize("seed", range(8))
def test_every_changed_result_is_outdated_however_coarse_its_record(seed, monkeypatch):
    def run(reader):
        return shelf.run(reader, random.choice(sizes))

    random, shelf = Random(seed), Watched()
    sizes = (ROOMY,) if seed == 0 else (0, 610, 950, 1300, 2048, ROOMY)
    monkeypatch.setattr(rows_module, "_MAX_READS", (8192, 1, 3)[seed % 3])
    readers = [(how, random.choice(KEYS), random.choice(KEYS)) for how in READS for _ in range(3)]
    results = {reader: run(reader) for reader in readers}
    assert {result.kind.name for result in results.values()} == {"OK"}
    changes = [*["put"] * 8, *["remove"] * 4, "link", "link", "choose", "clear", "replace", "fail"]
    for _ in range(50):
        untracked = [reader for reader in readers if not shelf.tracker.tracks(reader)]
        assert seed or not untracked
        step = random.choice(changes), random.choice(KEYS), random.choice(KEYS), random.randrange(3)
        shelf.replica.call(Shelf.change, *step)
        outdated = shelf.tracker.pop_outdated(matches_keys=random.random() < 0.9)
        results |= {reader: run(reader) for reader in outdated + untracked}
        assert results == {reader: shelf.ask(reader) for reader in readers}, step
    for reader in readers:
        shelf.tracker.forget(reader)
    assert shelf.tracker.size == 0


def test_a_query_is_not_outdated_by_rows_that_it_has_not_read():
    shelf = Watched()
    for key in ("a", "aa", "ba", "c"):
        shelf.change("put", key)
    for reader in [
        ("get", "a", ""),
        ("range", "b", "c"),
        ("first", "a", ""),
        ("last", "é", ""),
        ("len", "", ""),
    ]:
        shelf.run(reader)
    assert shelf.change("link", "a") == shelf.change("choose", "b") == shelf.change("fail", "a") == []
    assert shelf.change("put", "ab") == [("len", "", "")]
    assert shelf.change("put", "b") == [("range", "b", "c")]
    assert shelf.change("put", "c", value=2) == [("last", "é", "")]
    assert shelf.change("put", "a\0") == [("first", "a", "")]
    assert shelf.change("remove", "a") == [("get", "a", "")]
    assert shelf.tracker._records == shelf.tracker._values == {}


def test_the_reads_of_a_run_that_raises_do_not_count_for_the_next_run():
    def read_and_raise():
        shelf.ask(("get", "a", ""))
        raise KeyError

    shelf = Watched()
    with pytest.raises(KeyError):
        shelf.tracker.run("failed", read_and_raise, ROOMY)
    shelf.run(("get", "b", ""))
    assert shelf.change("put", "a") == []
    assert shelf.change("put", "b") == [("get", "b", "")]


def test_a_restore_outdates_every_query():
    shelf, other = Watched(), Watched()
    other.change("put", "a")
    shelf.run(("get", "a", ""))
    machine = shelf.replica.state
    machine.restore(iter(snapshot(other.replica.state)), machine.version)
    assert shelf.tracker.pop_outdated() == [("get", "a", "")]


def test_rows_log_no_keys_after_the_last_watch():
    shelf = Watched()
    shelf.tracker.close()
    shelf.replica.call(Shelf.change, "put", "a", "", 1)
    assert shelf.replica.state._raftlog_store.tables["rows"].rows.changed_keys is None


def test_a_coarse_record_leaves_out_the_widest_gaps():
    shelf = Watched()
    assert shelf.count("reader", 1300, ["ann/", "max/", "zoe/"], 300)
    assert shelf.tracker.size <= 1300
    assert shelf.change("put", "bob/0001") == shelf.change("put", "max/0300") == []
    assert shelf.change("put", "max/0150") == ["reader"]


def test_without_matching_a_write_concerns_only_the_readers_of_its_table():
    shelf = Watched()
    shelf.run(("get", "a", ""))
    shelf.run(("joined", "a", "a"))
    shelf.replica.call(Shelf.change, "link", "c", "", 1)
    assert shelf.tracker.pop_outdated(matches_keys=False) == [("joined", "a", "a")]


@pytest.mark.parametrize(
    "lookups, scans, max_bytes",
    [(1, False, ROOMY), (40, False, ROOMY), (20, True, ROOMY), (40, False, 2048)],
)
def test_the_size_covers_the_real_memory(lookups, scans, max_bytes):
    shelf = Watched()
    shelf.count("first", max_bytes, ["first"], lookups, scans)
    tracemalloc.start()
    try:
        for reader in range(50):
            assert shelf.count(reader, max_bytes, [f"user-{reader}/"], lookups, scans)
        gc.collect(0)
        traces = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*/machine/atomic/*")])
    finally:
        tracemalloc.stop()
    assert 0 < sum(trace.size for trace in traces.traces) <= shelf.tracker.size <= 51 * max_bytes


def test_a_later_reader_of_an_attribute_does_not_hide_its_change():
    shelf = Watched()
    shelf.run(("chosen", "early", ""))
    shelf.replica.call(Shelf.change, "choose", "b", "", 1)
    shelf.run(("chosen", "late", ""))
    assert ("chosen", "early", "") in shelf.tracker.pop_outdated()


def test_a_half_stored_command_does_not_hide_a_changed_count(monkeypatch):
    def put_and_check(key, value):
        put(key, value)
        if value is None:  # the table has no rows for a moment, as when the query ran
            outdated.extend(shelf.tracker.pop_outdated())

    shelf, outdated = Watched(), []
    shelf.run(("len", "", ""))
    shelf.replica.call(Shelf.change, "put", "a", "", 1)
    rows = shelf.replica.state._raftlog_store.tables["rows"].rows
    put = rows.put
    monkeypatch.setattr(rows, "put", put_and_check)
    shelf.replica.call(Shelf.change, "move", "a", "b", 1)
    assert outdated == [("len", "", "")]


def test_an_abandoned_query_does_not_replace_the_reads_of_a_later_run():
    shelf, reader = Watched(), ("get", "a", "")
    shelf.tracker.run(reader, partial(shelf.run, reader), ROOMY)  # the outer run reads nothing, and ends last
    assert shelf.change("put", "a") == [reader]


@pytest.mark.parametrize("closes_first", [False, True])
def test_commands_record_no_reads_while_an_abandoned_query_is_stuck(closes_first):
    def stuck():
        if not closes_first:
            shelf.tracker.close()
        assert (store.tables["rows"].rows.reads, store.read_attributes) == (None, None)

    shelf = Watched()
    store = shelf.replica.state._raftlog_store
    if closes_first:
        shelf.tracker.close()
    shelf.tracker.run("stuck", stuck, ROOMY)
