"""Calls of a client: results become values or exceptions."""

import msgspec
import pydantic
import pytest

from raftlog import InvalidArgument, Machine, command
from raftlog.machine.builtin.sessions import LOST
from raftlog.machine.call_errors import (
    SESSION_LOST,
    AnswerGone,
    ArgumentsRefused,
    BadCommand,
    CallError,
    CallFailed,
    CallUnknown,
    MachineFault,
    OutOfOrder,
    SessionExpired,
    SessionLost,
    Skipped,
)
from raftlog.machine.calls import decode_result, encode_call, method_named, version_of
from raftlog.machine.result import Kind, Result, refusal
from statemachines.counter import Counter
from statemachines.kv import KeyValue, Mismatch

MEANINGS = [
    (Result(Kind.FAULT), MachineFault, "Counter.add: the machine broke while running it"),
    (refusal(Kind.BAD_COMMAND, "no such method"), BadCommand, "Counter.add: no such method"),
    (Result(Kind.SESSION_EXPIRED), SessionExpired, "Counter.add: its session is gone"),
    (Result(Kind.ANSWER_GONE), AnswerGone, "Counter.add: its answer is no longer kept"),
    (Result(Kind.OUT_OF_ORDER, msgspec.msgpack.encode(7)), OutOfOrder, "Counter.add: .* sequence 7"),
    (Result(Kind.SKIPPED), Skipped, "Counter.add: operators voted it out"),
    (
        refusal(Kind.FAILED, "not the leader", leader="b:1", retry_after=5),
        CallFailed,
        "Counter.add: not the leader",
    ),
    (refusal(Kind.UNKNOWN, "the leader is gone"), CallUnknown, "Counter.add: the leader is gone"),
]


@pytest.mark.parametrize(
    "result,error,sentence", MEANINGS, ids=[result.kind.name for result, _, _ in MEANINGS]
)
def test_each_kind_of_result_raises_its_exception(
    result: Result, error: type[CallError], sentence: str
) -> None:
    with pytest.raises(error, match=sentence) as raised:
        decode_result(Counter.add, result)
    assert type(raised.value) is error


def test_every_kind_of_result_has_an_exception_or_a_value() -> None:
    assert {result.kind for result, _, _ in MEANINGS} | {Kind.OK, Kind.ERROR} == set(Kind)


def test_error_classes_say_whether_a_command_happened() -> None:
    for definite in (BadCommand, OutOfOrder, Skipped):
        assert issubclass(definite, CallFailed)
    for doubtful in (SessionExpired, AnswerGone):
        assert issubclass(doubtful, CallUnknown)
    assert not issubclass(MachineFault, CallFailed | CallUnknown)


def test_an_error_has_the_leader_and_retry_time_of_its_refusal() -> None:
    with pytest.raises(CallFailed) as raised:
        decode_result(Counter.add, refusal(Kind.FAILED, "not the leader", leader="b:1", retry_after=5))
    assert (raised.value.refusal.leader, raised.value.refusal.retry_after) == ("b:1", 5)


def test_a_body_that_does_not_fit_the_annotation_is_a_value_error() -> None:
    with pytest.raises(ValueError, match=r"Counter.add has run, and answered .*: Expected `int`"):
        decode_result(Counter.add, Result(Kind.OK, b"\xa1x"))
    with pytest.raises(ValueError, match=r"KeyValue\.set_if_version declares no error 'Strange'"):
        decode_result(KeyValue.set_if_version, Result(Kind.ERROR, msgspec.msgpack.encode(["Strange"])))


def test_a_declared_error_is_raised() -> None:
    mismatch = Result(Kind.ERROR, msgspec.msgpack.encode(["Mismatch", 4]))
    with pytest.raises(Mismatch):
        decode_result(KeyValue.set_if_version, mismatch)


def test_a_call_carries_the_version_of_the_class_that_defines_it() -> None:
    class Grown(Counter):
        version = 3

        @command
        def double(self) -> int:
            return self.add(self.value)

    assert (version_of(Grown.double), version_of(Grown.add), version_of(Counter.add)) == (3, 1, 1)


def test_methods_are_found_by_name() -> None:
    assert method_named(KeyValue, "get") is KeyValue.get
    with pytest.raises(ArgumentsRefused, match="Counter has no method 'sub'; it has: add, read"):
        method_named(Counter, "sub")
    assert repr(KeyValue.get) == "<QueryMethod KeyValue.get>"


def test_a_lone_surrogate_is_refused() -> None:
    with pytest.raises(TypeError, match=r"KeyValue\.get: .*surrogates not allowed"):
        encode_call(KeyValue.get, "\ud800")


def test_a_lost_session_is_a_certain_failure_only_for_a_command_sent_once() -> None:
    with pytest.raises(SessionExpired):
        decode_result(Counter.add, LOST)
    with pytest.raises(SessionLost, match="it has not happened"):
        decode_result(Counter.add, SESSION_LOST)


class Parcel(pydantic.BaseModel):
    weight: int
    label: str


class Post(Machine):
    @command
    def send(
        self, to: str, count: int = 0, parcel: Parcel | None = None, tags: frozenset[str] = frozenset()
    ) -> None: ...

    @command
    def insure(self, to: str, cents: pydantic.PositiveInt) -> None: ...


@pytest.mark.parametrize(
    "method, named",
    [
        (Post.send, {"to": "\ud800"}),
        (Post.send, {"count": 10**30}),
        (Post.send, {"count": -(2**63) - 1}),
        (Post.send, {"parcel": Parcel(weight=10**30, label="")}),
        (Post.send, {"tags": frozenset({"\udfff", "a"})}),
        (Post.insure, {"cents": 10**30}),
    ],
)
def test_a_value_that_cannot_be_sent_is_an_invalid_argument(method, named):
    with pytest.raises(InvalidArgument) as caught:
        encode_call(method, **{"to": "ada"} | named)
    assert [caught.value.path.partition(".")[0].partition("[")[0]] == list(named)
