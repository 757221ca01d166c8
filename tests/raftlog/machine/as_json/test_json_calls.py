"""Arguments from the words of a command line, and signatures."""

import pytest

from raftlog.machine.as_json.json_calls import read_arguments, read_words, signature_of
from raftlog.machine.as_json.json_form import BadJson
from statemachines.kv import KeyValue
from tests.support.varied import Store


@pytest.mark.parametrize(
    "method, words, arguments",
    [
        (KeyValue.put, [b"007", b"true"], ("007", b"true")),
        (KeyValue.put, [b"null", b'{"base64": "/w=="}'], ("null", b'{"base64": "/w=="}')),
        (KeyValue.put, [b"k", b'value:={"base64": "/w=="}'], ("k", b"\xff")),
        (KeyValue.put, [b"\xff\xfe", b"key=k"], ("k", b"\xff\xfe")),
        (KeyValue.put, [b"k", b"value=debug=1"], ("k", b"debug=1")),
        (KeyValue.put, [b"a/b=c", b"where a=1"], ("a/b=c", b"where a=1")),
        (KeyValue.put, [b"k", b"value=key=1"], ("k", b"key=1")),
        (KeyValue.put, [b"k", b""], ("k", b"")),
        (KeyValue.compare_and_set, [b"k", b"null", b"12"], ("k", None, b"12")),
        (KeyValue.put_with_ttl, [b"k", b"v", b"if-version=3", b"500ms"], ("k", b"v", 500, 3)),
        (KeyValue.scan, [b"limit=5"], ("", None, 5)),
        (Store.add, [b"-3"], (-3,)),
        (Store.weigh, [b'{"a": 1}'], ({"a": 1},)),
    ],
)
def test_words_are_read_by_the_annotations(method, words, arguments):
    assert read_words(method, words) == arguments


@pytest.mark.parametrize(
    "method, words, message",
    [
        (KeyValue.scan, [b"prefx=a"], "prefx: unknown parameter; the method has prefix, after, limit"),
        (KeyValue.scan, [b"x=1"], "x: unknown parameter.* as in PARAMETER=a=b"),
        (KeyValue.put, [b"k", b"x:=1"], "x: unknown parameter"),
        (KeyValue.put, [b"k", b"dry-run="], "dry_run: unknown parameter"),
        (KeyValue.get, [b"a", b"b"], "at most 1 argument"),
        (KeyValue.get, [b"key=a", b"key=b"], "key: given twice"),
        (KeyValue.put, [b"k"], "value: missing"),
        (Store.add, [b"three"], 'amount: expected an integer, got "three"'),
        (Store.weigh, [b"{a: 1}"], "weights: not JSON"),
    ],
)
def test_wrong_words_are_explained(method, words, message):
    with pytest.raises(BadJson, match=message):
        read_words(method, words)


def test_arguments_are_an_object_or_nothing():
    assert read_arguments(KeyValue.count, b" ") == ("",)
    with pytest.raises(BadJson, match="must be a JSON object"):
        read_arguments(KeyValue.put, b'["dark", "true"]')


def test_a_signature_has_its_defaults_as_json():
    assert (
        signature_of(KeyValue.scan)
        == 'scan(prefix: str = "", after: str | None = null, limit: int = 1000) -> Page'
    )
