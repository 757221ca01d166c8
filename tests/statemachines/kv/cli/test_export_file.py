"""The file formats of export and import, as their programs write them and as people save them."""

import gzip
import io
import json

import pytest

from statemachines.kv.cli import export_file
from statemachines.kv.cli.export_file import BadFile, FileReader, Record, consul_lines, own_lines

RECORDS = [Record("app/", b""), Record("bin", b"\xff\0\n"), Record("größe", "wörld".encode())]
OWN = b"".join(own_lines(RECORDS, "", "1.0.0")).decode()
ETCD = (
    '{"header":{"revision":6},"kvs":[{"key":"YXBwLw==","version":1},{"key":"Ymlu","value":"/wAK"},'
    '{"key":"Z3LDtsOfZQ==","value":"d8O2cmxk"}],"count":12345}\n'
)
CONSUL = b"".join(consul_lines(RECORDS)).decode().replace('"value":""', '"value":null')


def read(content: str | bytes) -> list[Record]:
    return list(FileReader(io.BytesIO(content.encode() if isinstance(content, str) else content)))


@pytest.mark.parametrize("chunk", [1, 7, 1 << 18])
@pytest.mark.parametrize("text", [OWN, ETCD, CONSUL], ids=["own", "etcd", "consul"])
def test_layout_encoding_and_compression_do_not_matter(text: str, chunk: int, monkeypatch) -> None:
    monkeypatch.setattr(export_file, "_CHUNK_CHARACTERS", chunk)
    documents = text.splitlines() if text is OWN else [text]
    pretty = "\n".join(
        json.dumps(json.loads(each), indent=2, sort_keys=True, ensure_ascii=False) for each in documents
    )
    for layout in (text, pretty, pretty.replace("\n", "\r\n")):
        for encoding in ("utf-8", "utf-8-sig", "utf-16"):
            assert read(layout.encode(encoding)) == read(gzip.compress(layout.encode(encoding))) == RECORDS


@pytest.mark.parametrize(
    "content",
    [OWN.encode(), ETCD.encode(), CONSUL.encode(), gzip.compress(OWN.encode(), mtime=0)],
    ids=range(4),
)
def test_every_truncation_is_detected(content: bytes) -> None:
    for length in range(len(content) - 1):
        with pytest.raises(BadFile):
            read(content[:length])


def test_expiry_survives_in_ascii() -> None:
    records = [Record("ä", b"", ttl=5), Record("b", b"", leased=True)]
    assert read(b"".join(own_lines(records, "", "")).decode("ascii")) == records


def test_escapes_large_numbers_and_concatenated_files() -> None:
    records = [Record("\U0001f600\\ud800\0{", '\ufeffä{"a":{'.encode())]
    own = b"".join(own_lines(records, "", "")).decode()
    assert read(f"\ufeff{own}\ufeff{own}") == records * 2
    for flags in (2**64 - 1, 1.8e19):
        assert read(json.dumps([{"key": "a", "flags": flags, "value": ""}])) == [Record("a", b"", flags=1)]


@pytest.mark.parametrize("filler", ["1,", "1,\n"])
def test_only_a_single_value_is_limited_in_size(filler: str, monkeypatch) -> None:
    monkeypatch.setattr(export_file, "_CHUNK_CHARACTERS", 50)
    monkeypatch.setattr(export_file, "MAX_RECORD_CHARACTERS", 200)
    assert len(read(json.dumps([{"key": "a", "flags": 0, "value": ""}] * 100))) == 100
    with pytest.raises(BadFile, match="more than 200 characters"):
        read('{"data":[' + filler * 200)


def test_an_empty_result_has_no_keys() -> None:
    assert read('{"header":{"revision":1}}') == read("[]") == []


@pytest.mark.parametrize(
    "content, cause",
    [
        (ETCD.replace('"count"', '"more":true,"count"'), "without --limit"),
        ('{"header":{},"count":5}', "without --count-only"),
        ('{"header":{},"kvs":[{"key":"YQ=="}],"count":1}', "without --keys-only"),
        ('[{"key":"a","value":"true"}]', "--plain or --base64"),
        ('{"kvs":[{"key":"name","value":"blue"}]}', "--plain or --base64"),
        ('[{"key":"a","flags":0,"value":"plain text"}]', "the value of 'a' is not in base64"),
        (OWN.replace('"keys":3', '"keys":4'), "line 5, column 1: the export has 3 keys"),
        (OWN.replace("value_base64", "valeu"), "line 3, column 1: .* unknown field `valeu`"),
        (OWN.replace('"version":1', '"version":2'), "upgrade raftlog"),
        (OWN.replace('"version":1', '"version":"1"'), "must be an integer"),
        (OWN.partition("\n")[2], "header line before it is missing"),
        (OWN.replace("app/", r"app/\ud800x"), "line 2, column 1: .* half of a surrogate pair"),
        (OWN.replace("app/", r"app/\\\uDCFF"), "line 2, column 1: .* half of a surrogate pair"),
        (OWN.replace("/wAK", "/w\nAK"), "line 3, column 1: .* wrapped the lines"),
        (ETCD.replace('"Ymlu"', "ä" * 41), "line 1, column 64: .* not valid JSON"),
        (CONSUL + '[{"key":', "truncated"),
        (CONSUL + "[", "truncated"),
        ("app/a\nhello\n", "-w json"),
        pytest.param("[" * 100_000, "not an export", id="nested"),
    ],
)
def test_a_bad_file_is_rejected_with_its_cause(content: str, cause: str) -> None:
    with pytest.raises(BadFile, match=cause):
        read(content)


@pytest.mark.parametrize("text", [ETCD, CONSUL], ids=["etcd", "consul"])
def test_an_export_is_never_read_as_plain_text(text: str) -> None:
    with pytest.raises(BadFile, match="leave out --plain"):
        list(FileReader(io.BytesIO(text.encode()), is_base64=False))
