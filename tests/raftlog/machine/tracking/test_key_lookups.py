"""A call in a shard fails if it misses a key of another shard."""

from collections import Counter, OrderedDict, defaultdict
from contextlib import suppress
from typing import Annotated

import pytest
from sortedcontainers import SortedDict

from raftlog import ByKey, Context, Kind, Machine, Table, command, encode_call, query
from raftlog.core.versions import CHECKS_SHARD_KEYS
from raftlog.extend import decode_result
from raftlog.machine.builtin.shard_identity import SHARD_IDENTITY, ShardIdentity
from raftlog.machine.tracking.containers import TrackedDict
from statemachines.kv import HistoryLimits, KeyValue, Scan
from tests.support.logs import Replica, sessionless, snapshot
from tests.support.split_bank import HERE, THERE

LOOKUPS = {
    f"{name} {how}": lambda machine, key, name=name, lookup=lookup: lookup(getattr(machine, name), key)
    for name in ("plain", "counts", "defaults", "ordered", "by_order", "table")
    for how, lookup in {
        "[]": lambda mapping, key: mapping[key],
        "get": lambda mapping, key: mapping.get(key),
        "in": lambda mapping, key: key in mapping,
        "keys": lambda mapping, key: key in mapping.keys(),  # noqa: SIM118
        "pop": lambda mapping, key: mapping.pop(key, None),
        "del": lambda mapping, key: mapping.__delitem__(key),
    }.items()
} | {
    "set in": lambda machine, key: key in machine.members,
    "set discard": lambda machine, key: machine.members.discard(key),
    "set remove": lambda machine, key: machine.members.remove(key),
    "set &": lambda machine, key: {key} & machine.members,
    "set -": lambda machine, key: {key} - machine.members,
    "set <=": lambda machine, key: {key} <= machine.members,
    "set isdisjoint": lambda machine, key: machine.members.isdisjoint(iter([key])),
    "range": lambda machine, key: list(machine.pairs.range(prefix=(key,))),
    "range between": lambda machine, key: list(machine.pairs.range((key, 0), (key, 9))),
}


class Dicts(Machine):
    plain: Annotated[dict[str, int], ByKey]
    archive: dict[str, int]
    counts: Annotated[dict[str, int], ByKey]
    defaults: Annotated[dict[str, int], ByKey]
    ordered: Annotated[dict[str, int], ByKey]
    by_order: Annotated[dict[str, int], ByKey]
    members: Annotated[set[str], ByKey]
    varies_with_shards = ("has_nearby",)

    def __init__(self) -> None:
        self.plain, self.archive, self.members = {}, {}, set()
        self.counts, self.defaults = Counter(), defaultdict(int)
        self.ordered, self.by_order = OrderedDict(), SortedDict()

    @command(shard_by="user")
    def store(self, user: str, key: str) -> None:
        for mapping in self.plain, self.counts, self.defaults, self.ordered, self.by_order:
            mapping[key] = 1
        self.members.add(key)

    @command(shard_by="user")
    def use(self, user: str, key: str, how: str) -> None:
        with suppress(KeyError):
            LOOKUPS[how](self, key)

    @query(shard_by="user")
    def read(self, user: str, key: str, how: str) -> None:
        with suppress(KeyError):
            LOOKUPS[how](self, key)

    @command(shard_by="user")
    def undo_removal(self, context: Context, user: str, key: str) -> int:
        with suppress(ZeroDivisionError), context.savepoint():
            del self.by_order[key], self.ordered[key], self.plain[key]
            raise ZeroDivisionError
        return self.by_order[key] + self.ordered[key] + self.plain[key]

    @command(shard_by="user")
    def start_over(self, user: str) -> None:
        self.archive, self.plain = self.plain, {}

    @query(shard_by="user")
    def is_archived(self, user: str, key: str) -> bool:
        return key in self.archive

    @query(shard_by="user")
    def has_nearby(self, user: str, key: str) -> bool:
        return key in self.plain

    @query(merge=lambda call, results: any(results))
    def has_anywhere(self, key: str) -> bool:
        return key in self.plain

    @command
    def drop_everywhere(self, key: str) -> None:
        self.plain.pop(key, None)

    @command(shard_by="user")
    def drop_later(self, context: Context, user: str, key: str) -> None:
        context.call_after(0, self.drop_soon, key)

    @command
    def drop_soon(self, context: Context, key: str) -> None:
        context.call_after(0, self.drop_everywhere, key)


class Tables(Dicts):
    table: Annotated[Table[str, int], ByKey]
    pairs: Annotated[Table[tuple[str, int], int], ByKey]

    @command(shard_by="user")
    def store(self, user: str, key: str) -> None:
        super().store(user, key)
        self.table[key] = self.pairs[key, 1] = 1


SCANS = {
    "scan": lambda store, context, prefix: store.scan(prefix),
    "list": lambda store, context, prefix: store.list_keys(prefix),
    "count": lambda store, context, prefix: store.count(prefix),
    "preview": lambda store, context, prefix: store.preview_deletion(prefix),
    "delete": lambda store, context, prefix: store.delete_prefix(context, prefix),
    "txn": lambda store, context, prefix: store.txn(context, [], [Scan(prefix)]),
    "past": lambda store, context, prefix: store.list_as_of(prefix),
    "changes": lambda store, context, prefix: store.changes_since(prefix, store.store_version()),
    "rollback": lambda store, context, prefix: store.roll_back_keys(context, prefix, store.store_version()),
}


class Friends(KeyValue):
    _reclaimed_per_command = 1

    @query(shard_by="key")
    def has_friend(self, key: str, friend: str) -> bool:
        return self.get(friend) is not None

    @command(shard_by="key")
    def visit(self, context: Context, key: str, prefix: str, how: str) -> None:
        SCANS[how](self, context, prefix)


CASES = [(Tables, how) for how in LOOKUPS] + [
    (Dicts, how) for how in LOOKUPS if not how.startswith(("table", "range"))
]


def as_shard(replica):
    replica.applier.apply(
        replica.log.entry(sessionless(ShardIdentity.record.call.encode(0, 2), machine=SHARD_IDENTITY))
    )
    return replica


def ask(replica, method, *args):
    return replica.applier.query(encode_call(method, *args))


@pytest.mark.parametrize("machine, how", CASES)
def test_only_the_miss_of_a_foreign_key_fails(machine, how):
    replica = as_shard(Replica(machine))
    assert replica.call(machine.use, HERE, THERE, how).kind is Kind.FAULT
    assert ask(replica, machine.read, HERE, THERE, how).kind is Kind.FAULT
    assert ask(replica, machine.read, HERE, HERE, how).kind is Kind.OK
    assert replica.call(machine.use, HERE, HERE, how).kind is Kind.OK


@pytest.mark.parametrize("machine, how", CASES)
def test_a_misplaced_key_can_be_read_and_removed(machine, how):
    (replica := Replica(machine)).call(machine.store, HERE, THERE)
    as_shard(replica)
    assert decode_result(Dicts.undo_removal, replica.call(Dicts.undo_removal, HERE, THERE)) == 3
    assert ask(replica, machine.read, HERE, THERE, how).kind is Kind.OK
    assert replica.call(machine.use, HERE, THERE, how).kind is Kind.OK


def test_the_error_names_the_place_and_the_remedies():
    replica = as_shard(Replica(Dicts))
    replica.applier.queries.explains_faults = True
    with pytest.raises(Exception, match=rf"Dicts.plain .*'{THERE}' .* shard 1, .* shard 0 of 2.*tag"):
        decode_result(Dicts.read, ask(replica, Dicts.read, HERE, THERE, "plain get"))


@pytest.mark.parametrize("machine", [Dicts, Tables])
def test_calls_that_expect_only_one_shards_keys_may_miss(machine):
    replica = as_shard(Replica(machine))
    assert ask(replica, Dicts.has_anywhere, THERE).kind is Kind.OK
    assert ask(replica, Dicts.has_nearby, HERE, THERE).kind is Kind.OK
    assert replica.call(Dicts.drop_everywhere, THERE).kind is Kind.OK


def test_the_check_follows_the_attribute_through_an_assignment_and_a_restore():
    replica = as_shard(Replica(Dicts))
    assert replica.call(Dicts.start_over, HERE).kind is Kind.OK
    for _ in range(2):
        assert ask(replica, Dicts.is_archived, HERE, THERE).kind is Kind.OK
        assert ask(replica, Dicts.read, HERE, THERE, "plain in").kind is Kind.FAULT
        replica.applier.restore(snapshot(replica.applier))


def test_a_subclass_of_the_store_is_checked():
    replica = as_shard(Replica(Friends))
    assert ask(replica, Friends.has_friend, HERE, THERE).kind is Kind.FAULT
    assert ask(replica, Friends.has_friend, HERE, HERE).kind is Kind.OK


@pytest.mark.parametrize("how", SCANS)
def test_a_subclass_of_the_store_cannot_scan_a_foreign_tag_unless_keys_are_misplaced(how):
    (replica := Replica(Friends)).call(KeyValue.keep_history, HistoryLimits())
    replica.call(KeyValue.put, f"old/{{{THERE}}}/1", b"")
    as_shard(replica)
    assert replica.call(Friends.visit, HERE, f"new/{{{THERE}}}/", how).kind is Kind.FAULT
    assert replica.call(Friends.visit, HERE, f"new/{{{HERE}}}/", how).kind is Kind.OK
    assert replica.call(Friends.visit, HERE, f"old/{{{THERE}}}/", how).kind is Kind.OK


def test_a_subclass_of_the_store_is_checked_while_it_reclaims_deleted_keys():
    replica = as_shard(Replica(Friends))
    for number in range(3):
        replica.call(KeyValue.put, f"{{{HERE}}}/{number}", b"")
    replica.call(KeyValue.delete_prefix, f"{{{HERE}}}/")
    assert len(replica.applier.timers) == 1
    assert ask(replica, Friends.has_friend, HERE, THERE).kind is Kind.FAULT
    assert ask(replica, Friends.has_friend, HERE, HERE).kind is Kind.OK


@pytest.mark.parametrize("machine", [Dicts, Tables])
@pytest.mark.parametrize(
    "call, is_split, faults",
    [
        ((Dicts.drop_later, HERE, THERE), False, 1),
        ((Dicts.drop_later, HERE, HERE), False, 0),
        ((Dicts.drop_later, HERE, THERE), True, 0),
        ((Dicts.drop_soon, THERE), False, 0),
    ],
)
def test_a_timer_without_a_key_is_checked_if_only_one_shard_has_it(machine, call, is_split, faults):
    replica, reports = as_shard(Replica(machine)), []
    replica.applier._runner.on_fault = reports.append
    assert replica.call(*call).kind is Kind.OK
    replica.applier.restore(snapshot(replica.applier))
    if is_split:
        replica.applier.timers.keep(lambda body: True)
    replica.pass_time(1)
    assert (len(reports), len(replica.applier.timers)) == (faults, 0)
    assert replica.call(Dicts.drop_everywhere, THERE).kind is Kind.OK


def test_an_earlier_level_replays_the_miss():
    replica = as_shard(Replica(Tables, level=CHECKS_SHARD_KEYS - 1))
    for how in "plain get", "table get":
        assert replica.call(Tables.use, HERE, THERE, how).kind is Kind.OK


def test_a_state_without_shards_keeps_its_native_reads():
    replica = Replica(Dicts)
    assert replica.call(Dicts.use, HERE, THERE, "plain get").kind is Kind.OK
    assert type(replica.state.plain) is TrackedDict
