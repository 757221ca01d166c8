"""Text and `timedelta`s as arguments of the ready-made state machines, and values as text and JSON."""

import logging
from dataclasses import dataclass
from datetime import timedelta

import msgspec
import pytest

from raftlog import Context, command, encode_call
from raftlog.machine.json_form import BadJson, form_of, read_word
from statemachines import conversions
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
    assert encode_call(method, *pythonic) == encode_call(method, *encoded) == expected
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


def test_a_small_bare_number_keeps_its_meaning_with_one_warning(monkeypatch, caplog):
    monkeypatch.setattr(conversions, "_has_warned", False)
    with caplog.at_level(logging.WARNING):
        encode_call(KeyValue.grant_lease, 1000)
        assert not caplog.records
        assert encode_call(KeyValue.grant_lease, 60) == encode_call(
            KeyValue.grant_lease, timedelta(milliseconds=60)
        )
        encode_call(Queue.claim, 5)
    [record] = caplog.records
    assert record.getMessage().startswith(f"{__file__}, line ")
    assert "timedelta(seconds=60)" in record.getMessage()


@pytest.mark.parametrize(
    "word, milliseconds", [("60s", 60_000), ("1h30m", 5_400_000), ("60", 60), ("9ms", 9)]
)
def test_json_and_the_shell_take_a_unit(word, milliseconds):
    for form in (form_of(Ttl), form_of(Ttl | None)):
        assert form.read(read_word(form, word)) == milliseconds
    assert form_of(Put).read({"type": "put", "key": "k", "value": "v", "ttl": word}).ttl == milliseconds


@pytest.mark.parametrize("word", ["soon", "0s", "100y"])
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
