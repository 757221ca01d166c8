"""Calls of a later class of a state machine, reduced to the arguments that nodes with the earlier class know."""

from dataclasses import dataclass

import msgspec
import pytest

from raftlog import Machine, MachineError, command, encode_call, query
from raftlog.core.entry import Command
from raftlog.core.versions import LEVEL
from raftlog.machine.applying.applier import Applier
from raftlog.machine.errors import encode_error, error_decoder, sent_values
from raftlog.machine.releases.command_catalog import downgrade_call, encode_catalog, unknown_part
from raftlog.machine.result import UnknownCallRefusal


@dataclass(frozen=True)
class Plain:
    id: int


@dataclass(frozen=True)
class Coloured:
    id: int
    colour: str = "red"


class Before(Machine):
    name = "Shop"

    @command
    def put(self, items: list[Plain]) -> None: ...

    @query
    def look(self) -> None: ...


class After(Machine):
    name = "Shop"
    version = 2

    @command(aliases=["put"])
    def store(self, items: list[Coloured], note: str = "") -> None: ...

    @command
    def clear(self) -> None: ...

    @query
    def look(self, most: int = 9) -> None: ...


def refusal_by_earlier_class(body: bytes) -> UnknownCallRefusal:
    """What a node with the earlier class says of a command."""
    result = Applier(Before).checks.explain_rejection(Command(0, 0, 0, 1, 2, body))
    return msgspec.msgpack.decode(result.body, type=UnknownCallRefusal)


def test_defaults_that_earlier_nodes_do_not_know_are_left_out() -> None:
    call, body = After.store.call, encode_call(After.store, [Coloured(1)])
    known = refusal_by_earlier_class(body).known
    assert known == {}
    renamed = downgrade_call(call, body, known)
    known = refusal_by_earlier_class(renamed).known
    assert downgrade_call(call, renamed, known) == encode_call(Before.put, [Plain(1)])
    assert downgrade_call(call, encode_call(Before.put, [Plain(1)]), known) is None, (
        "nothing is left to leave out"
    )


@pytest.mark.parametrize(
    "body",
    [
        b"\x93\xa3put\x91\x82\xa2id\x01\xa6colour\xa4blue\xa0",
        b"\x93\xa3put\x91\x82\xa2id\x01\xa6colour\xa3red\xa1!",
    ],
)
def test_calls_with_new_values_wait_for_the_upgrade(body: bytes) -> None:
    refusal = refusal_by_earlier_class(body)
    assert refusal.retry_after
    assert refusal.known is not None
    assert downgrade_call(After.store.call, body, refusal.known) is None
    assert downgrade_call(After.clear.call, encode_call(After.clear), {}) is None


def test_a_new_argument_of_a_query_is_left_out_too() -> None:
    body = encode_call(After.look)
    refusal = msgspec.msgpack.decode(Applier(Before).query(body).body, type=UnknownCallRefusal)
    assert refusal.known is not None
    assert downgrade_call(After.look.call, body, refusal.known) == encode_call(Before.look)


def test_an_error_of_an_earlier_class_lacks_a_new_field() -> None:
    def full(**fields: type) -> type[MachineError]:
        defaults = {name: 5 for name in fields if name == "most"}
        return type("Full", (MachineError,), {"__annotations__": fields, **defaults})

    earlier, later = full(n=int), full(n=int, most=int)
    read = error_decoder([later], "Shop.put")(encode_error(earlier(3), LEVEL))
    assert sent_values(read) == (3, 5)
    again = error_decoder([earlier], "Shop.put")(encode_error(later(3, 7), LEVEL))
    assert sent_values(again) == (3,)


class Add(msgspec.Struct, tag=True):
    n: int


class Take(msgspec.Struct, tag=True, tag_field="kind"):
    n: int
    note: str = ""


def test_the_tag_of_an_object_is_no_new_field() -> None:
    class Till(Machine):
        @command
        def do(self, changes: list[Add], last: Take) -> None: ...

    known = msgspec.msgpack.decode(encode_catalog(Till))
    body = encode_call(Till.do, [Add(1)], Take(2, "x"))
    assert unknown_part(known, body) is None
    del known["do"][1]["note"]  # as an earlier class has it
    assert unknown_part(known, body) == "the field 'note' in an argument of do"
    assert downgrade_call(Till.do.call, encode_call(Till.do, [], Take(2)), known) == msgspec.msgpack.encode(
        ["do", [], {"kind": "Take", "n": 2}]
    )
