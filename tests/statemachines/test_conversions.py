"""Text and `timedelta`s as arguments of the ready-made state machines, and values as text and JSON."""

from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from functools import partial

import msgspec
import pytest

from raftlog import Context, Machine, command, encode_call
from raftlog.machine.as_json.json_calls import read_arguments
from raftlog.machine.as_json.json_form import BadJson, form_of, read_word
from raftlog.machine.result import Kind
from statemachines.kv import Changed, Entry, Got, HistoryLimits, IfValue, Item, KeyValue, Put, Ttl, Versioned
from statemachines.lock import Locks
from statemachines.queue import Queue

MINUTE = timedelta(minutes=1)


@pytest.mark.parametrize(
    "method, pythonic, encoded",
    [
        (KeyValue.put, ("k", "é"), ("k", "é".encode())),
        (KeyValue.put_with_ttl, ("k", "v", MINUTE, 3), ("k", b"v", 60_000, 3)),
        (KeyValue.put_with_ttl, ("k", "", MINUTE, 0), ("k", b"", 60_000, 0)),
        (KeyValue.compare_and_set, ("k", "", None), ("k", b"", None)),
        (KeyValue.set_ttl, ("k", timedelta(microseconds=1_000_001)), ("k", 1001)),
        (KeyValue.set_ttl, ("k", "1.009s"), ("k", 1009)),
        (KeyValue.set_ttl, ("k", None), ("k", None)),
        (KeyValue.compare_and_set, ("k", "a", "b"), ("k", b"a", b"b")),
        (KeyValue.set_if_version, ("k", 2, "b"), ("k", 2, b"b")),
        (
            KeyValue.txn,
            ([IfValue("k", "==", "a")], [Put("k", "b")], (Put("k", b"c", MINUTE),)),
            ([IfValue("k", "==", b"a")], [Put("k", b"b")], [Put("k", b"c", 60_000)]),
        ),
        (KeyValue.put_many, ([Put("k", "v", ttl=MINUTE)],), ([Put("k", b"v", 60_000)],)),
        (KeyValue.grant_lease, (MINUTE,), (60_000,)),
        (KeyValue.keep_history, (HistoryLimits(age=MINUTE),), (HistoryLimits(age=60_000),)),
        (Locks.acquire, ("n", "h", MINUTE, True, True), ("n", "h", 60_000, True, True)),
        (Locks.renew, ("n", 7, MINUTE), ("n", 7, 60_000)),
        (Queue.enqueue_later, (b"v", MINUTE), (b"v", 60_000)),
        (Queue.claim, (MINUTE,), (60_000,)),
        (Queue.put_back_later, (7, MINUTE), (7, 60_000)),
        (Queue.extend, (7, MINUTE), (7, 60_000)),
    ],
)
def test_a_call_is_encoded_as_with_bytes_and_milliseconds(method, pythonic, encoded):
    expected = msgspec.msgpack.encode(method.call.shapes[0](*encoded))
    assert encode_call(method, *pythonic) == method.call.encode_decoded(*encoded) == expected
    assert encode_call(method, **dict(zip(method.call.names, pythonic, strict=True))) == expected


@pytest.mark.parametrize("machine", [KeyValue, Locks, Queue])
def test_each_conversion_has_the_parameters_and_defaults_of_its_command(machine):
    from inspect import signature

    for method in vars(machine).values():
        if getattr(method, "convert", None):
            own, converted = method.call.signature.parameters, signature(method.convert).parameters
            assert [(p.name, p.default) for p in converted.values()] == [
                (p.name, p.default) for p in own.values()
            ]


def test_a_subclass_may_pass_text_too_and_old_entries_keep_their_results():
    class Greeter(KeyValue):
        @command
        def greet(self, context: Context) -> None:
            self.put(context, "greeting", "hello")

    for level, value in ((11, b"hello"), (10, "hello")):
        store = Greeter()
        store.greet(Context(level=level))
        assert store.get("greeting").value == value


def calls_with(ttl):
    return [
        (KeyValue.put_with_ttl, "k", b"v", ttl),
        (KeyValue.set_ttl, "k", ttl),
        (KeyValue.txn, [], [], [Put("k", b"v", ttl)]),
        (KeyValue.put_many, (Put("a", b"v"), Put("k", b"v", ttl))),
        (KeyValue.grant_lease, ttl),
        (KeyValue.keep_history, HistoryLimits(age=ttl)),
        (Locks.acquire, "n", "h", ttl),
        (Locks.renew, "n", 1, ttl),
        (Queue.enqueue_later, b"v", ttl),
        (Queue.claim, ttl),
        (Queue.put_back_later, 1, ttl),
        (Queue.extend, 1, ttl),
    ]


@pytest.mark.parametrize("number", [60, 86_400, 1.5])
def test_a_client_a_plain_instance_and_a_timer_reject_a_bare_number(number):
    for method, *arguments in calls_with(number):
        machine = {"KeyValue": KeyValue, "Locks": Locks, "Queue": Queue}[method.call.owner]()
        for call in (
            partial(encode_call, method),
            partial(method, machine, Context()),
            partial(Context().call_after, "1s", method),
        ):
            with pytest.raises(TypeError, match=rf"timedelta\(seconds={number}\)"):
                call(*arguments)


@dataclass
class Retry:
    pauses: list[timedelta]


class Reminders(Machine):
    @command
    def remind(self, after: timedelta, retry: Retry | None = None) -> None: ...


def test_a_timedelta_parameter_takes_text_in_json():
    content = b'{"after": "10min", "retry": {"pauses": ["1min", "PT2M"]}}'
    assert read_arguments(Reminders.remind, content) == (10 * MINUTE, Retry([MINUTE, 2 * MINUTE]))
    with pytest.raises(BadJson, match="after"):
        read_arguments(Reminders.remind, b'{"after": 600}')


def test_limits_that_json_returns_can_be_sent_again():
    written = form_of(HistoryLimits).write(HistoryLimits(age=90_000))
    assert written["age"] == "90s"
    content = msgspec.json.encode({"limits": written})
    assert read_arguments(KeyValue.keep_history, content) == (HistoryLimits(age=90_000),)


class Logins(KeyValue):
    allow_bypass = True

    @command
    def put_with_ttl(
        self, context: Context, key: str, value: bytes, ttl: int, if_version: int | None = None
    ) -> int:
        return super().put_with_ttl(context, key.lower(), value, ttl, if_version)

    @command
    def log_in(self, context: Context, user: str, ttl: Ttl) -> None:
        self.put_many(context, [Put(user, b"", ttl)])

    @command
    def block(self, context: Context, user: str) -> None:
        self.put_with_ttl(context, user, b"", 60)


@pytest.mark.parametrize(
    "method, arguments", [(Logins.put_with_ttl, ("Ann", b"")), (Logins.log_in, ("ann",))]
)
def test_a_subclass_passes_on_the_duration_that_it_has_received(method, arguments):
    plain, replicated = Logins(), Logins()
    method(plain, Context(), *arguments, "1min")
    assert replicated.apply(encode_call(method, *arguments, MINUTE), Context()).kind is Kind.OK
    assert plain.get_entry("ann").ttl == replicated.get_entry("ann").ttl == 60_000
    with pytest.raises(TypeError, match="bare number 60"):
        encode_call(method, *arguments, 60)


def test_an_override_with_an_optional_int_inherits_the_unit():
    class Lowered(KeyValue):
        @command
        def set_ttl(self, context: Context, key: str, ttl: int | None) -> bool:
            return super().set_ttl(context, key.lower(), ttl)

    with pytest.raises(TypeError, match="bare number 60"):
        encode_call(Lowered.set_ttl, "Ann", 60)
    store = Lowered()
    store.put(Context(), "ann", b"")
    for ttl, milliseconds in ((MINUTE, 60_000), (None, None)):
        assert store.apply(encode_call(Lowered.set_ttl, "Ann", ttl), Context()).kind is Kind.OK
        assert store.get_entry("ann").ttl == milliseconds


def test_a_subclass_cannot_pass_a_bare_number_and_old_entries_keep_their_milliseconds():
    store = Logins()
    with pytest.raises(TypeError, match="bare number 60"):
        store.block(Context(), "ann")
    store.block(Context(level=11), "ann")
    store.set_ttl(Context(level=11), "bob", MINUTE)
    assert store.get_entry("ann").ttl == 60


@pytest.mark.parametrize("word, milliseconds", [("60s", 60_000), ("1h30m", 5_400_000), ("9ms", 9)])
def test_json_and_the_shell_take_a_unit(word, milliseconds):
    for form in (form_of(Ttl), form_of(Ttl | None)):
        assert form.read(read_word(form, word)) == milliseconds
    assert form_of(Put).read({"type": "put", "key": "k", "value": "v", "ttl": word}).ttl == milliseconds


@pytest.mark.parametrize("word", ["soon", "0s", "100y", "60", 90, Decimal("1.5"), 60_000])
def test_a_bad_duration_is_rejected(word):
    with pytest.raises(BadJson):
        form_of(Ttl).read(word)


def test_values_read_as_text_or_json():
    @dataclass
    class Limits:
        rate: int

    value = '\ufeff{"rate": 3}'.encode()
    for result in (
        Versioned(value, 1),
        Item("k", value, 1),
        Entry("k", value, 1, 1),
        Got("k", value, 1),
        Changed("k", value, 1),
    ):
        assert result.text == '\ufeff{"rate": 3}'
        assert (result.json(), result.json(Limits)) == ({"rate": 3}, Limits(3))
    assert (Changed("k", None, 1).text, Changed("k", None, 1).json()) == (None, None)
    with pytest.raises(ValueError, match="JSON is malformed"):
        Versioned(b"red", 1).json()
