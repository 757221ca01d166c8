"""Declaring an index, and searching it on a plain instance."""

import copy
import datetime as dt
import math
from dataclasses import dataclass, field
from decimal import Decimal
from enum import Enum
from itertools import islice
from typing import Annotated, Literal, NamedTuple, NotRequired, TypedDict
from unittest.mock import patch
from uuid import UUID

import msgspec
import pytest
from pydantic import BaseModel, Field

from raftlog import (
    ByKey,
    Context,
    Copied,
    Index,
    Machine,
    MachineRefused,
    Table,
    TableLimitExceeded,
    UniqueViolation,
    check_machine,
    command,
    encode_call,
    query,
)
from raftlog.admin.reports.table_sizes import TABLE_SIZES
from raftlog.admin.values import TableStatus
from raftlog.checks.detectors.key_access import watching_keys
from raftlog.cli.reload.reloader import _remedy_for
from raftlog.client.cluster_file import ClusterFailed
from raftlog.machine.applying.faults import error_in
from raftlog.machine.applying.state_parts import digest_attributes, digest_of_state
from raftlog.machine.atomic import limits
from raftlog.machine.atomic.indexes.index_type import IndexType
from raftlog.machine.atomic.paging import PageQuery, TablePage
from raftlog.machine.builtin.shard_identity import restrict_lookups
from raftlog.machine.calls import decode_result
from raftlog.machine.guards.class_check import check_class
from raftlog.machine.routing.sharding import why_breaks_shards, why_not_shardable
from raftlog.machine.shard_key import ShardNumbers
from raftlog.machine.state_kinds import access_to
from statemachines.kv import KeyValue
from statemachines.lock import Locks
from tests.support.split_bank import HERE, THERE


class Status(Enum):
    OPEN = "open"
    DONE = "done"


@dataclass
class User:
    email: str | None = None
    age: int = 0
    status: Status = Status.OPEN
    tags: list[str] = field(default_factory=list)


class Users(Machine):
    users: Table[int, User]
    by_email = Index[str | None, int, User]("users", "email", unique=True)
    by_age = Index[int, int, User]("users", "age")
    by_status = Index[tuple[Status, str | None], int, User]("users", "status", "email")

    @command
    def put(self, id: int, email: str | None, age: int) -> None:
        self.users[id % 1000] = User(email, age % 100)

    @command
    def grow(self, age: int) -> None:
        for _, user in self.by_age.find(age):
            user.age += 1
            user.tags.append("older")

    @query
    def aged(self, age: int) -> list[int]:
        return keys(self.by_age.find(age))


class Scripted(Users):
    @command
    def run(self, work: int) -> None:
        WORK[work](self)


WORK = []


def in_command(machine, work):
    WORK.append(work)
    machine.run(len(WORK) - 1)


def keys(rows):
    return [key for key, _ in rows]


def filled(count=5):
    machine = Scripted()
    machine.users.update({id: User(f"u{id}", id) for id in range(count)})
    return machine


def indexed(row, *fields, key=int, **options):
    members = {"__annotations__": {"rows": Table[key, row]}, "index": Index("rows", *fields, **options)}
    return type("Rows", (Machine,), members)


# -- declarations


@pytest.mark.parametrize(
    "members, problem",
    [
        ({"x": Index("users", "emial")}, "'emial', which is no field of User: choose from email, age"),
        ({"x": Index("user", "email")}, "not the name of a Table of this class: it has 'users'"),
        ({"x": Index("users")}, "one or more distinct fields"),
        ({"x": Index("users", "age", "age")}, "one or more distinct fields"),
        ({"x": Index("users", "tags")}, "cannot sort 'tags'"),
        ({"x": Index("users", 0)}, "part 0 of the keys"),
        ({"x": Index("users", "age")}, "the same as by_age"),
        ({"x": Index[str, int, User]("users", "email")}, r"write Index\[str \| None, int, User\]"),
        ({"x": Index[Status, str, User]("users", "status")}, r"write Index\[Status, int, User\]"),
        ({"x": Index("users", "status"), "__annotations__": {"x": Index}}, "takes no annotation"),
        ({"check": Index("users", "status")}, "part of every state machine"),
        ({"x": Users.by_age}, "an index has one name"),
        ({"__annotations__": {"users": dict[int, User]}}, "not the name of a Table"),
    ],
)
def test_a_mistake_is_rejected_when_the_class_is_defined(members, problem):
    with pytest.raises(MachineRefused, match=problem):
        type("Wrong", (Users,), members)


def test_rows_without_fields_and_rival_bases_are_rejected():
    for row in (int, User | None):
        with pytest.raises(MachineRefused, match="needs rows of one dataclass"):
            indexed(row, "age")
    with pytest.raises(MachineRefused, match="both have 'index'"):
        type("Both", (indexed(User, "age"), indexed(User, "email")), {})


def test_a_subclass_may_remove_an_index_and_extend_a_ready_made_class():
    lenient = type("Lenient", (Users, Locks), {"by_email": None})()
    lenient.put(1, "a", 1)
    lenient.put(2, "a", 1)
    assert lenient.aged(1) == [1, 2]
    with pytest.raises(MachineRefused, match="cannot have a Table"):
        type("Store", (indexed(User, "age"), KeyValue), {})


def test_an_index_cannot_be_assigned_or_searched_on_the_class():
    with pytest.raises(AttributeError, match="change the rows instead"):
        Users().by_age = {}
    with pytest.raises(TypeError, match="only the commands and queries"):
        Users.by_age.count(1)


@pytest.mark.medium
def test_the_checks_accept_changes_through_an_index():
    check_class(Users)
    check_machine(Users)


# -- types


class Model(BaseModel):
    name: str | None = Field(default=None, alias="other")
    other_name: int = 0


class Struct(msgspec.Struct, omit_defaults=True, rename="upper"):
    name: str | None = None


class Array(msgspec.Struct, array_like=True):
    name: Literal["a", "b", "c"] | None = None


class Tuple(NamedTuple):
    name: str | None = None


class Dictionary(TypedDict):
    name: NotRequired[str]


@dataclass(frozen=True)
class Frozen:
    name: str = None


@pytest.mark.parametrize("row", [Model, Struct, Array, Tuple, Dictionary, Frozen])
def test_every_kind_of_row_can_be_indexed(row):
    machine, argument = indexed(row, "name")(), "other" if row is Model else "name"
    machine.rows = {1: row(**{argument: "b"}), 2: row(), 3: row(**{argument: "a"})}
    for each in (machine, copy.copy(machine), machine):
        assert (keys(each.index.range()), keys(each.index.range(stop="b"))) == ([2, 3, 1], [3])
    machine.rows[3] = row(**{argument: "c"})
    assert keys(copy.copy(machine).index.range()) == [2, 1, 3]


@pytest.mark.parametrize(
    "values",
    [
        [b"", b"\0", b"\0\1", b"\0\xff", b"\1", b"\xff", b"\xff\xff"],
        [-math.inf, -0.5, 0.0, 2.0],
        [Decimal(-10), Decimal("0.1"), Decimal(10)],
        [False, True],
        [UUID(int=0), UUID(int=1), UUID(int=256)],
        [dt.date.min, dt.date(2020, 1, 1)],
        [dt.datetime(2020, 1, 1, tzinfo=dt.timezone.max), dt.datetime(2020, 1, 1, tzinfo=dt.UTC)],
    ],
)
def test_values_sort_as_in_python(values):
    row = msgspec.defstruct("Row", [("value", type(values[0]))])
    machine = indexed(row, "value", unique=True)()
    machine.rows = {-at: row(value) for at, value in enumerate(values)}
    machine = copy.copy(machine)
    assert [each.value for _, each in machine.index.range()] == values
    assert [machine.index.get(value).value for value in values] == values
    for prefix in (value for value in values if isinstance(value, bytes)):
        assert machine.index.count_range(prefix=prefix) == sum(each.startswith(prefix) for each in values)


def test_a_search_that_cannot_be_meant_raises():
    machine = filled()
    for search, problem in [
        (lambda: machine.by_age.find("1"), "type int for 'age', not the str '1'"),
        (lambda: machine.by_status.find((Status.OPEN,)), "pass `prefix=`"),
        (lambda: machine.by_age.range(prefix=1), "have no prefixes"),
        (lambda: machine.by_age.range(after=1), "the value and the key"),
        (lambda: machine.by_age.range(after=[1, 1]), "a tuple .* not the list"),
        (lambda: list(machine.by_age), r"`range\(\)`"),
        (lambda: len(machine.by_age), "count_range"),
        (lambda: machine.by_email["u1"], r"`get\(value\)`"),
        (lambda: machine.by_age.get(1), "is not unique"),
    ]:
        with pytest.raises(TypeError, match=problem):
            search()
    row = msgspec.defstruct("Row", [("at", dt.datetime)])
    (times := indexed(row, "at")()).rows[1] = row(dt.datetime(2020, 1, 1, tzinfo=dt.UTC))
    with pytest.raises(TypeError, match=r"with and without a time zone.* the key 1\. Give"):
        times.index.range(dt.datetime(2020, 1, 1))  # noqa: DTZ001


def test_a_value_that_storing_converts_is_found_before_and_after():
    def work(self):
        self.users[1].status = "done"
        self.users[9] = {"email": "x", "age": 0, "status": "done", "tags": []}
        assert keys(self.by_status.range(prefix=(Status.DONE,))) == [1, 9]

    in_command(machine := filled(), work)
    assert keys(machine.by_status.range(prefix=(Status.DONE,))) == [1, 9]


def test_a_value_that_no_index_can_hold_fails_the_command():
    with pytest.raises(TableLimitExceeded, match=r"a value in the index Scripted\.by_"):
        (machine := filled()).put(1, "x" * 5000, 7)
    assert machine.aged(1) == [1]
    row = msgspec.defstruct("Row", [("value", float)])
    (numbers := indexed(row, "value")()).rows[7] = row(math.nan)
    with pytest.raises(MachineRefused, match="the row with the key 7: its field 'value' is NaN"):
        numbers.capture()


def test_entries_count_towards_the_limit_for_a_full_disk():
    machine = filled()
    machine.capture()
    context = Context()
    context.table_limit = sum(size for _, size in access_to(machine).table_sizes().values()) + 60
    with pytest.raises(TableLimitExceeded, match="nearly full"):
        decode_result(Users.put, machine.apply(encode_call(Users.put, 9, "a" * 10, 9), context))


def test_a_replay_with_other_indexes_has_the_recorded_digest_but_replicas_compare_their_indexes():
    def release(*fields):
        index = Index("users", *fields)
        machine = type("Users", (Machine,), {"__annotations__": {"users": Table[int, User]}, "by": index})()
        machine.users[1] = User("ann", 30)
        return machine

    old, new = release("age"), release("email", "age")
    assert digest_attributes(old) == digest_attributes(new)
    assert digest_of_state(old, 0) != digest_of_state(new, 0)
    new.users[1].tags.append("changed")
    assert digest_attributes(old) != digest_attributes(new)


# -- uniqueness


def test_a_duplicate_changes_nothing_and_a_swap_works():
    def swap(self):
        first, second = self.by_email.get("u1"), self.by_email.get("u2")
        first.email = "u2"
        assert self.by_email.count("u2") == 2
        second.email = "u1"

    machine = filled()
    with pytest.raises(UniqueViolation) as caught:
        machine.put(9, "u1", 9)
    assert (caught.value.index, caught.value.value, machine.aged(9)) == ("by_email", "'u1'", [])
    in_command(machine, swap)
    assert (machine.by_email.key_of("u1"), machine.by_email.key_of("u2")) == (2, 1)


def test_the_report_of_a_failed_timer_names_the_index_but_not_the_value():
    error = error_in(filled().apply(encode_call(Users.put, 9, "u1", 9), Context()))
    assert str(error) == "UniqueViolation in by_email"


@dataclass
class Login:
    site: str
    token: str = field(repr=False)
    _pin: str = ""


@pytest.mark.parametrize("secret", ["token", "_pin"])
def test_no_error_and_no_page_shows_a_secret_field(secret):
    class Logins(indexed(Login, "site", secret, unique=True)):
        @command
        def add(self, id: int) -> None:
            self.rows[id] = Login("shop", "hunter2", "hunter2")

    (machine := Logins()).add(1)
    with pytest.raises(UniqueViolation, match=r"\('shop', '\*+'\)"):
        machine.add(2)
    with pytest.raises(TypeError, match=r"not the bytes \*+$"):
        machine.index.get(("shop", b"hunter2"))
    for as_json in (False, True):
        body = machine.query(PageQuery("rows", as_json=as_json).encode_call()).body
        assert (b"shop" in body, b"hunter2" in body, TablePage.decode_result(body).indexes) == (
            True,
            False,
            {},
        )


def test_a_duplicate_from_direct_edits_says_that_they_were_undone():
    (machine := filled()).put(7, "u7", 7)
    machine.users[8], machine.users[9] = User("u8"), User("u1")
    with pytest.raises(MachineRefused, match=r"direct edits.*All of those edits were undone") as caught:
        machine.put(6, "u6", 6)
    assert list(machine.users) == [0, 1, 2, 3, 4, 7]
    assert "--fresh" not in _remedy_for(ClusterFailed(str(caught.value)))


def test_none_is_no_duplicate_and_identifies_no_row():
    machine = filled()
    machine.put(1, None, 1)
    machine.put(2, None, 1)
    assert (keys(machine.by_email.find(None)), machine.by_email.get(None)) == ([1, 2], None)


@pytest.mark.parametrize("count", [2, 300])
def test_the_rows_of_a_constructor_are_indexed_and_checked(count):
    class Seeded(Users):
        def __init__(self, last="other"):
            self.users = {id: User(f"u{id}") for id in range(count)}
            self.users[0].email = "last"
            self.users[1].email = "first"
            self.users[count] = User(last)
            assert self.by_email.key_of("first") == 1

    assert len(Seeded().aged(0)) == len(copy.copy(Seeded()).aged(0)) == count + 1
    with pytest.raises(MachineRefused, match=f"the keys 0 and {count}"):
        Seeded("last").capture()


# -- loops and costs


@pytest.mark.parametrize("how", ["command", "directly", "with commands"])
def test_a_loop_visits_each_row_once_although_the_rows_move_ahead(how):
    def work(self):
        visited = []
        for id, user in islice(self.by_age.range(), 200):
            visited.append(id)
            if how == "with commands":
                self.put(id, user.email, user.age + 30)
            else:
                user.age += 30
            if id % 7 == 0:
                assert id in keys(self.by_age.find(id + 30))
        assert visited == list(range(60))

    machine = filled(60)
    in_command(machine, work) if how == "command" else work(machine)
    assert [user.age for _, user in copy.copy(machine).by_age.range()] == list(range(30, 90))


def test_a_loop_skips_the_rows_that_no_longer_match():
    def work(self):
        rows = self.by_status.range(prefix=(Status.OPEN,))
        assert next(rows)[0] == 0
        self.users[1].status = Status.DONE
        del self.users[2]
        self.users[9] = User("u9")
        assert keys(rows) == [3, 4]

    in_command(filled(), work)


def test_a_row_that_is_kept_through_a_long_call_still_counts():
    def work(self):
        kept, members = self.users[3], vars(self.users[4])
        assert sum(user.age in self.by_age for user in self.users.values()) == 200
        kept.age = members["age"] = 999
        assert keys(self.by_age.find(999)) == [3, 4]

    in_command(filled(200), work)


def test_a_query_that_has_lost_its_changes_cannot_search():
    def work():
        for user in machine.users.values():
            user.age = 999
        return machine.by_age.count(999)

    machine = filled(200)
    with patch.object(limits, "MAX_CHANGED_BYTES", 3000), pytest.raises(TypeError, match="cannot search"):
        access_to(machine).read(work)


def test_a_count_decodes_no_row():
    (machine := filled(200)).capture()
    with patch.object(Scripted._state.tables["users"].values, "decode", side_effect=AssertionError):
        assert (machine.by_age.count_range(50), machine.by_age.count(7), 7 in machine.by_age) == (
            150,
            1,
            True,
        )
        assert machine.by_email.key_of("u7") == 7


def test_lookups_between_insertions_examine_each_row_only_a_few_times():
    def work(self):
        for id in range(500):
            assert f"u{id}" not in self.by_email
            self.users[id] = User(f"u{id}")
        assert len(self._raftlog_store.transaction._open(self.users._parts[1]).pending.exposed) < 20

    entry, examined = IndexType.entry, []
    with patch.object(
        IndexType, "entry", lambda self, key, row: examined.append(key) or entry(self, key, row)
    ):
        in_command(Scripted(), work)
    assert len(examined) <= 2 * 3 * 500


# -- watches and pages


def test_a_watch_is_outdated_only_by_its_own_rows():
    class Counting(Users):
        @query
        def count(self, age: int) -> int:
            return self.by_age.count(age)

    (machine := Counting()).put(1, "a", 1)
    tracker = access_to(machine).track_reads()

    def outdated_by(*row):
        for method in (Counting.aged, Counting.count):
            tracker.run(method.name, lambda method=method: machine.query(encode_call(method, 1)), 1 << 20)
        machine.put(*row)
        return sorted(tracker.pop_outdated())

    assert outdated_by(2, "b", 2) == []
    assert outdated_by(1, "c", 1) == ["aged"]
    assert outdated_by(2, "b", 1) == outdated_by(1, "c", 0) == ["aged", "count"]


def test_pages_follow_an_index():
    def page(name, **options):
        return TablePage.decode_result(machine.query(PageQuery(name, **options).encode_call()).body)

    def listed(name, **options):
        found = page(name, limit=2, **options)
        rest = listed(name, **{**options, "cursor": found.next}) if found.next else []
        return [row[0] for row in found.rows] + rest

    (machine := filled(12)).put(5, None, 99)
    assert listed("by_email", prefix="u1") == [1, 10, 11]
    assert (listed("by_email", prefix='["u1"]'), listed("by_email", prefix="[null]")) == ([1], [5])
    assert listed("by_age", start="10") == [10, 11, 5]
    assert listed("by_status", prefix="open", stop='["open", "u10"]') == [5, 0, 1]
    assert page("by_age", start="x").problem.startswith("this is no value of by_age")
    assert (list(page("").sizes), str(page("").indexes["by_email"])) == (["users"], "users by email (unique)")


def test_the_status_names_an_index_as_such():
    tables = [
        TableStatus(
            group=0,
            machine="m",
            name=name,
            rows=1,
            bytes=1,
            is_index=name in access_to(Users()).index_names(),
        )
        for name in ("users", "by_age")
    ]
    assert [line.partition(" of")[0] for line in TABLE_SIZES.describe(tables)] == [
        "table users",
        "index by_age",
    ]


# -- shards


class Teams(Machine):
    members: Annotated[Table[tuple[str, int], User], ByKey]
    admins: Annotated[Table[int, User], Copied]
    by_email = Index("members", 0, "email", unique=True)
    by_age = Index("members", "age")
    admins_by_email = Index("admins", "email", unique=True)

    @command(shard_by="team")
    def join(self, team: str, email: str) -> None:
        self.members[team, len(email)] = User(email)

    @query(shard_by="team")
    def has(self, team: str, other: str) -> bool:
        return (other, "a") in self.by_email


class OneEmail(Teams):
    by_email = Index("members", "email", unique=True)


def test_shards_reject_a_unique_index_without_their_key():
    assert why_not_shardable(Teams) is None
    assert "OneEmail.by_email is unique" in why_not_shardable(OneEmail) == why_breaks_shards(OneEmail, {})
    context = Context()
    context._shard = ShardNumbers(0, 2)
    with pytest.raises(TypeError, match="cannot see the rows of other shards"):
        OneEmail().apply(encode_call(Teams.join, HERE, "a"), context)


def test_a_part_of_the_key_is_no_shard_key_without_the_mark():
    class Unmarked(Teams):
        guests: Table[tuple[str, int], User]
        guests_by_email = Index("guests", 0, "email", unique=True)

    assert "Unmarked.guests_by_email is unique" in why_breaks_shards(Unmarked, {})


def test_a_search_for_the_key_of_another_shard_fails():
    restrict_lookups(machine := Teams(), ShardNumbers(0, 2))
    assert decode_result(Teams.has, machine.query(encode_call(Teams.has, HERE, HERE))) is False
    with pytest.raises(TypeError, match="cannot know whether that key exists"):
        machine.query(encode_call(Teams.has, HERE, THERE))


def test_the_check_of_a_split_sees_searches():
    with watching_keys(machine := Teams(), ["members"]) as access:
        machine.has("a", "b")
        assert (access.keys, access.scanned) == ([("members", ("b", "a"))], {})
        machine.by_age.count(1)
        assert list(access.scanned) == ["members"]
