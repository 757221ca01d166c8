"""History files as editors, shells and spreadsheets save them are read, or refused with the reason."""

import gzip
import json

import pytest

from jepsen_like.check import History, Unreadable, read_edn_history, read_jepsen_log
from jepsen_like.check.formats import FORMATS, files
from tests.support import ROOT

SAMPLES = ROOT / "tests/jepsen_like/check/samples"
LINES = (SAMPLES / "register.jsonl").read_bytes()
EVENTS = [json.loads(line) for line in LINES.splitlines()]
TEXT = LINES.decode()


def _fields(history: History) -> list[tuple[object, ...]]:
    return [(event.process, event.type.value, event.f, event.value, event.time) for event in history]


CLEAN = _fields(FORMATS["jsonl"](LINES))


@pytest.mark.parametrize(
    "content",
    [
        TEXT.encode("utf-8-sig"),
        TEXT.encode("utf-16"),
        gzip.compress(LINES),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("\n", "\r").encode(),
        json.dumps(EVENTS).encode(),
        json.dumps(EVENTS, indent=2).encode(),
        "\n".join(json.dumps(event, indent=2) for event in EVENTS).encode(),
        TEXT.replace("}\n", "},\n").encode(),
        TEXT.replace('"ok"', '"OK "').encode(),
        "\n".join(json.dumps(event | {"process": float(event["process"])}) for event in EVENTS).encode(),
    ],
    ids=[
        "mark",
        "utf-16",
        "gzip",
        "crlf",
        "cr",
        "array",
        "tall",
        "objects",
        "commas",
        "case",
        "floats",
    ],
)
def test_json_is_read_in_every_encoding_and_layout(content: bytes) -> None:
    assert _fields(FORMATS["jsonl"](content)) == CLEAN
    assert files.detect_format(files.to_utf8(content)) == "jsonl"


@pytest.mark.parametrize(
    "content, place, found",
    [
        ('{"process": "Zoë"}'.encode("latin-1"), "line 1", r"UTF-8 \(0xeb\): save it as UTF-8"),
        (LINES + b"\0", f"line {len(EVENTS) + 1}", "a zero byte"),
        (TEXT.encode("utf-16-le"), "line 1", "UTF-16 without a byte-order mark"),
        (gzip.compress(LINES)[:-20], "the file", "a damaged one"),
        (b'[{"process": 0,\n "type": }]', "line 2", "Expecting value"),
        (b"[" * 100_000, "the file", "Stack overflow"),
    ],
)
def test_unreadable_json_is_refused_with_the_place_and_the_reason(
    content: bytes, place: str, found: str
) -> None:
    with pytest.raises(Unreadable, match=found) as refused:
        FORMATS["jsonl"](content)
    assert refused.value.place == place


def test_a_small_file_that_unpacks_to_a_huge_one_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files, "MAX_BYTES", 1000)
    with pytest.raises(Unreadable, match="at most 1000 bytes"):
        FORMATS["jsonl"](gzip.compress(b" " * 1001))


@pytest.mark.parametrize(
    "name, found",
    [
        ("stale-read.edn", "edn"),
        ("lines.edn", "edn"),
        ("append.kv-edn", "edn"),
        ("etcd-style.log", "jepsen-log"),
    ],
)
def test_the_format_of_a_file_is_detected(name: str, found: str) -> None:
    assert files.detect_format((SAMPLES / name).read_bytes()) == found


def test_edn_is_detected_after_a_comment() -> None:
    assert files.detect_format(b"; of today\n[#jepsen.history.Op{:index 0") == "edn"
    with pytest.raises(Unreadable, match="found 'index,process'"):
        files.detect_format(b"index,process\n0,1\n")


def test_logs_of_all_jepsen_versions_are_read() -> None:
    log = (
        b"2022-11-11 15:14:20,037{GMT}\tINFO\t[jepsen worker 0] jepsen.util: 0\t:invoke\t:cas\t[6 [0 1]]\n"
        b"2022-11-11 15:14:20,038{GMT}\tINFO\t[jepsen worker 0] jepsen.util: 0\t:fail\t:cas\t[6 [0 1]]\t:conn-closed\n"
        b"INFO [2017-07-14 07:00:58,463] jepsen worker 1 - jepsen.util 1\t:invoke\t:read\tnil\n"
        b"INFO [2017-07-14 07:00:58,464] jepsen worker 1 - jepsen.util 1\t:info\t:read\tnil\t#object[Gone 0x1f]\n"
    )
    assert _fields(read_jepsen_log(log)) == [
        (0, "invoke", "cas", [6, [0, 1]], None),
        (0, "fail", "cas", [6, [0, 1]], None),
        (1, "invoke", "read", None, None),
        (1, "info", "read", None, None),
    ]


def test_a_log_may_contain_bytes_that_are_no_text() -> None:
    log = b"caf\xe9 \0\njepsen.util: 0\t:invoke\t:write\t1\n"
    assert _fields(read_jepsen_log(log)) == [(0, "invoke", "write", 1, None)]
    assert files.detect_format(files.to_utf8(log)) == "jepsen-log"


def test_events_without_f_are_transactions_or_have_that_of_their_invocation() -> None:
    lines = (
        b"{:process 0 :type :invoke :value [[:append 4 1]]}\n{:process 0 :type :ok :value [[:append 4 1]]}\n"
        b"{:process 1 :type :invoke :f :read}\n{:process 1 :type :ok :value 3}\n"
    )
    assert [event.f for event in read_edn_history(lines)] == ["txn", "txn", "read", "read"]


def test_surrogate_pairs_become_one_character() -> None:
    (event,) = read_edn_history(rb'{:process 0 :type :invoke :f :write :value "\ud83d\ude00 \ud83d"}')
    assert event.value == "😀 \ud83d"
