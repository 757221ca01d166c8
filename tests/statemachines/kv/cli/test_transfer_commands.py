"""`raftlog kv export` and `import` on a real node, also with the data of a real etcd."""

import base64
import json
import shutil
import subprocess
from pathlib import Path

import pytest

from bench.peers.etcd import EtcdNodes
from raftlog import BlockingClient, encode_call
from statemachines.kv import KeyValue
from statemachines.kv.cli.export_file import Record, own_lines
from tests.statemachines.kv.cli.support import FAILED, kv
from tests.statemachines.kv.cli.support import node as node

pytestmark = [pytest.mark.real, pytest.mark.medium]


def contents(address: str, prefix: str) -> dict[str, bytes]:
    with BlockingClient([address]) as client:
        return {item.key: item.value for item in client.call(KeyValue.scan, prefix).items}


def test_an_export_restores_values_and_ttls(node: str, tmp_path: Path) -> None:
    largest = bytes((1 << 20) - len(encode_call(KeyValue.put, "own/z", bytes(1 << 19))) + (1 << 19))
    with BlockingClient([node]) as client:
        client.call_many(KeyValue.put, [("own/a", b"\xff"), ("own/ü", b""), ("own/z", largest)])
        client.call(KeyValue.put_with_ttl, "own/b", b"brief", "1h")
    before, file = contents(node, "own/"), tmp_path / "own.jsonl.gz"
    assert json.loads(kv(node, "export", "own/", "-o", file, "--json").out)["keys"] == 4
    assert list(tmp_path.iterdir()) == [file]
    assert kv(node, "delete", "--prefix", "own/").out == "deleted 4 keys\n"
    assert kv(node, "import", file, "--dry-run").out == "would import 4 keys\n"
    assert not contents(node, "own/")
    for _ in range(2):
        assert kv(node, "import", file).out == "imported 4 keys\n"
        assert contents(node, "own/") == before
    assert 0 < json.loads(kv(node, "ttl", "own/b", "--json").out)["ttl_ms"] <= 3_600_000


def test_a_failed_export_keeps_the_old_file(tmp_path: Path) -> None:
    (file := tmp_path / "old").write_text("old")
    assert kv("127.0.0.1:1", "export", "-o", file, "--timeout", "0.1").code != 0
    assert (list(tmp_path.iterdir()), file.read_text()) == ([file], "old")


def test_keys_that_do_not_fit_are_named_and_change_nothing(node: str, tmp_path: Path) -> None:
    pairs = {b"bad/fine": b"1", b"bad/\xff": b"1", b"bad/" + b"k" * 2000: b"1", b"bad/large": bytes(1 << 20)}
    kvs = [
        {"key": base64.b64encode(key).decode(), "value": base64.b64encode(value).decode()}
        for key, value in pairs.items()
    ]
    (file := tmp_path / "etcd.json").write_text(json.dumps({"header": {}, "kvs": kvs}))
    rejected = kv(node, "import", file)
    assert (rejected.code, contents(node, "bad/")) == (FAILED, {})
    assert all(words in rejected.error for words in ("not UTF-8", "1,024 bytes", "'bad/large'"))
    summary = json.loads(kv(node, "import", file, "--skip-invalid", "--json").out)
    assert summary["counts"] == {"key_not_utf8": 1, "key_too_long": 1, "value_too_large": 1}
    file.write_text('[{"key":"bad/x","value":"MQ=="},{"key":"bad/x","value":"Mg=="}]')
    assert "twice" in kv(node, "import", file, "--base64").error
    assert contents(node, "bad/") == {"bad/fine": b"1"}


@pytest.mark.parametrize("mark", ["leased", "expiry_unknown"])
def test_an_import_guesses_no_lifetime(node: str, tmp_path: Path, mark: str) -> None:
    records = [Record(f"{mark}/a", b"1"), Record(f"{mark}/b", b"2", **{mark: True})]
    (file := tmp_path / "keys.jsonl").write_bytes(b"".join(own_lines(records, "", "1.0.0")))
    rejected = kv(node, "import", file, "--skip-invalid")
    assert (rejected.code, contents(node, mark)) == (FAILED, {})
    assert all(words in rejected.error for words in (f"'{mark}/b'", "--lease-ttl", "--skip-leased"))
    assert (kv(node, "import", file, "--skip-leased").code, contents(node, mark)) == (0, {f"{mark}/a": b"1"})
    assert kv(node, "import", file, "--lease-ttl", "1h").code == 0
    assert 0 < json.loads(kv(node, "ttl", f"{mark}/b", "--json").out)["ttl_ms"] <= 3_600_000


def test_consuls_format_loses_no_ttls_or_flags_unasked(node: str, tmp_path: Path) -> None:
    with BlockingClient([node]) as client:
        client.call(KeyValue.put, "consul/a", b"1")
        client.call(KeyValue.put_with_ttl, "consul/b", b"2", "1h")
    rejected = kv(node, "export", "consul/", "--format", "consul")
    assert (rejected.code, rejected.out, "--drop-ttls" in rejected.error) == (FAILED, "", True)
    assert len(json.loads(kv(node, "export", "consul/a", "--format", "consul").out)) == 1
    assert len(json.loads(kv(node, "export", "consul/", "--format", "consul", "--drop-ttls").out)) == 2

    (file := tmp_path / "consul.json").write_text('[{"key":"flags/x","flags":7,"value":"MQ=="}]')
    assert (kv(node, "import", file).code, contents(node, "flags/")) == (FAILED, {})
    assert (kv(node, "import", file, "--drop-flags").code, contents(node, "flags/")) == (0, {"flags/x": b"1"})


@pytest.mark.medium
def test_a_bare_list_is_read_as_the_caller_says(node: str, tmp_path: Path) -> None:
    (file := tmp_path / "list.json").write_text('[{"key":"bare/x","value":"ZERO"}]')
    assert (kv(node, "import", file).code, contents(node, "bare/")) == (FAILED, {})
    for flag, value in (("--plain", b"ZERO"), ("--base64", b"dDN")):
        assert (kv(node, "import", file, flag).code, contents(node, "bare/")) == (0, {"bare/x": value})


@pytest.mark.slow
@pytest.mark.skipif(not (shutil.which("etcd") and shutil.which("etcdctl")), reason="needs etcd and etcdctl")
def test_the_data_of_a_real_etcd_compares_equal(node: str, tmp_path: Path) -> None:
    data = {"etcd/bytes": bytes(range(256)), "etcd/größe 1": "wörld".encode(), "etcd/large": b"x" * 900_000}
    with EtcdNodes(tmp_path) as etcd:

        def etcdctl(*arguments: str, value: bytes = b"") -> bytes:
            command = ["etcdctl", f"--endpoints={etcd.addresses[0]}", "--command-timeout=60s", *arguments]
            return subprocess.run(command, input=value, capture_output=True, check=True).stdout

        for key, value in data.items():
            etcdctl("put", key, value=value)
        etcdctl("put", "etcd/empty/", "")
        etcdctl("put", "etcd/leased", "up", "--lease", etcdctl("lease", "grant", "600").split()[1].decode())
        (file := tmp_path / "etcd.json").write_bytes(etcdctl("get", "", "--prefix", "-w", "json"))
    assert "'etcd/leased'" in kv(node, "import", file, "--skip-leased").err
    assert contents(node, "etcd/") == {**data, "etcd/empty/": b""}
    assert kv(node, "import", file, "--lease-ttl", "inf").code == 0
    assert contents(node, "etcd/") == {**data, "etcd/empty/": b"", "etcd/leased": b"up"}
