"""A default that its annotation forbids works, and logs replay as they always did."""

# ruff: noqa: RUF013 - implicit Optional is what is tested

from dataclasses import dataclass
from typing import Any, NamedTuple

import msgspec
import pytest

from raftlog import Context, Machine, MachineError, MachineRefused, check_machine, command, encode_call, query
from raftlog.core.entry import Command
from raftlog.core.versions import LEVEL
from raftlog.extend import decode_result
from raftlog.machine.applying.applier import Applier
from raftlog.machine.method import Method
from raftlog.machine.state_machine import MACHINE
from raftlog.machine.timer_requests import encode_timer_call
from raftlog.machine.typed_machine import NO_MATCHING_METHOD
from raftlog.past.levels import RELEASE_0_3

MISSING: Any = object()


@dataclass
class Item:
    note: str = None
    count: int = 1


class Point(NamedTuple):
    x: int
    y: int = None


class Cat(msgspec.Struct, tag=True):
    age: int = None


class Dog(msgspec.Struct, tag=True):
    age: int | None = 3


class Full(MachineError):
    limit: int = None


class Notes(Machine):
    last: int = None

    @command
    def note(self, text: str, priority: int = None, label: str = "") -> str:
        self.last = priority
        return repr((text, priority, label))

    @query
    def find(self, *, label: str = 0, limit: int = MISSING) -> str:
        return repr((label, limit is MISSING))

    @command
    def echo(
        self, items: dict[str, list[Item]], at: Point, pets: list[Cat | Dog]
    ) -> tuple[dict[str, list[Item]], Point, list[Cat | Dog]]:
        return items, at, pets

    @query
    def pick(self, first: int = MISSING, second: int = 0) -> str:
        return repr((first is MISSING, second))

    @command(errors=[Full])
    def fill(self) -> None:
        raise Full


def call(method: Method[..., ..., Any], *args: Any, **kwargs: Any) -> Any:
    body = encode_call(method, *args, **kwargs)
    return decode_result(
        method, Notes().query(body) if method.call.is_query else Notes().apply(body, Context())
    )


def test_an_omitted_argument_gets_its_default() -> None:
    assert call(Notes.note, "a") == call(Notes.note, "a", None) == "('a', None, '')"
    assert call(Notes.note, "a", 2) == "('a', 2, '')"
    assert call(Notes.find) == "(0, True)"
    assert call(Notes.find, label="x") == "('x', True)"
    assert call(Notes.find, label="x", limit=1) == "('x', False)"


def test_fields_of_arguments_and_results_keep_their_defaults() -> None:
    values = {"a": [Item(), Item("b"), Item(count=2)]}, Point(1), [Cat(), Dog(None), Dog()]
    assert call(Notes.echo, *values) == values


def test_a_field_of_an_error_keeps_its_default() -> None:
    with pytest.raises(Full) as raised:
        call(Notes.fill)
    assert raised.value.limit is None


def test_an_argument_may_follow_a_forbidden_default() -> None:
    assert call(Notes.note, "a", label="x") == "('a', None, 'x')"
    assert call(Notes.find, limit=1) == "(0, False)"
    assert call(Notes.pick, second=2) == "(True, 2)"


@pytest.mark.parametrize("arguments", [[None], ["a", "high"], ["a", None, None], ["a", None, "", 1], []])
def test_other_wrong_arguments_are_still_rejected(arguments: list[object]) -> None:
    assert Notes().apply(msgspec.msgpack.encode(["note", *arguments]), Context()) == NO_MATCHING_METHOD


def test_logs_of_earlier_releases_replay_unchanged() -> None:
    earlier, body = Context(level=RELEASE_0_3 - 1), msgspec.msgpack.encode(["note", "a", None, ""])
    results = [Notes().apply(body, earlier)]
    Notes().apply_run([Command(0, 0, 0, MACHINE, 1, body)] * 2, earlier, results, 2)
    assert results == [NO_MATCHING_METHOD] * 2
    with pytest.raises(TypeError, match="Expected `int`"):
        encode_timer_call(Notes.note, ["a"], LEVEL)


def test_the_leader_does_not_mark_such_a_call_as_unfit() -> None:
    commands = [
        Command(0, 0, 0, MACHINE, 1, encode_call(Notes.note, text, label="x")) for text in ("a", "a" * 999)
    ]
    checks = Applier(Notes).checks
    assert checks.find_malformed(commands) == []


def test_omitted_last_arguments_need_no_feature_level() -> None:
    assert encode_call(Notes.note, "a") == msgspec.msgpack.encode(["note", "a"])


def test_a_forbidden_initial_value_is_named_as_the_cause() -> None:
    class Labels(Machine):
        label: str = 0

    with pytest.raises(
        MachineRefused, match=r"\$.label`: the attribute's annotation does not allow its initial"
    ):
        check_machine(Labels, [], hash_seeds=())


def test_the_class_passes_the_check() -> None:
    check_machine(
        Notes, [encode_call(Notes.note, "a", label="x"), encode_call(Notes.note, "a")], hash_seeds=()
    )
