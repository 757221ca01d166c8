"""`TableReadTracker`, against a model that runs every query after every command."""

from functools import partial
from itertools import islice
from random import Random

import pytest

from raftlog import Machine, Table, command, encode_call, query
from raftlog.machine.atomic import read_tracker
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


class Watched:
    def __init__(self):
        self.replica = Replica(Shelf)
        self.tracker = self.replica.applier.track_reads()

    def ask(self, reader):
        return self.replica.applier.query(encode_call(Shelf.read, *reader))

    def run(self, reader):
        return self.tracker.run(reader, partial(self.ask, reader))

    def change(self, how, key, other="", value=1):
        self.replica.call(Shelf.change, how, key, other, value)
        return self.tracker.pop_outdated()


@pytest.mark.parametrize("seed", range(8))
def test_every_changed_result_is_outdated(seed, monkeypatch):
    random, shelf = Random(seed), Watched()
    monkeypatch.setattr(read_tracker, "_MAX_RANGES", random.choice((1, 1024)))
    readers = [(how, random.choice(KEYS), random.choice(KEYS)) for how in READS for _ in range(3)]
    results = {reader: shelf.run(reader) for reader in readers}
    assert {result.kind.name for result in results.values()} == {"OK"}
    changes = [*["put"] * 8, *["remove"] * 4, "link", "link", "choose", "clear", "replace", "fail"]
    for _ in range(60):
        step = random.choice(changes), random.choice(KEYS), random.choice(KEYS), random.randrange(3)
        results |= {reader: shelf.run(reader) for reader in shelf.change(*step)}
        assert results == {reader: shelf.ask(reader) for reader in readers}, step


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


def test_too_many_ranges_become_one_that_contains_them_all(monkeypatch):
    monkeypatch.setattr(read_tracker, "_MAX_RANGES", 1)
    shelf = Watched()
    shelf.run(("nested", "a", ""))
    assert shelf.change("put", "c") == [("nested", "a", "")]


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
    shelf.tracker.run(reader, partial(shelf.run, reader))  # the outer run reads nothing, and ends last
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
    shelf.tracker.run("stuck", stuck)
