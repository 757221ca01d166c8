"""`raftlog kv` on a real node: every command, its exit code, and texts that look like flags."""

import io
import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

import pytest

from tests.statemachines.kv.cli.support import FAILED, INTERRUPTED, USAGE, kv
from tests.statemachines.kv.cli.support import node as node
from tests.support import ROOT
from tests.support.processes import CommandResult, raftlog, serving_node

pytestmark = pytest.mark.real


@pytest.mark.medium
def test_every_command_and_its_exit_code(node: str, tmp_path: Path) -> None:
    picture = tmp_path / "picture"
    picture.write_bytes(b"\xff\x00\n")
    assert kv(node, "put", "all/picture", "--file", picture).code == 0
    shown = json.loads(kv(node, "get", "all/picture", "--json").out)
    assert (shown["key"], shown["value_base64"]) == ("all/picture", "/wAK")
    assert kv(node, "cas", "all/lock", "--if-absent", "--set", "me").code == 0
    version = json.loads(kv(node, "get", "all/lock", "--json").out)["version"]
    again = kv(node, "cas", "all/lock", "--if-absent", "--set", "you")
    assert (again.code, f"it is at version {version}; nothing was changed" in again.error) == (FAILED, True)
    assert kv(node, "cas", "all/lock", "--if-value", "you", "--delete").code == FAILED
    assert kv(node, "cas", "all/lock", "--if-version", str(version), "--delete").code == 0
    assert kv(node, "get", "all/lock") == CommandResult(FAILED, "", "raftlog: there is no key 'all/lock'\n")
    assert json.loads(kv(node, "get", "all/lock", "--json").out)["exit"] == FAILED
    assert kv(node, "delete", "all/lock").code == FAILED
    assert kv(node, "put", "all/b", "2").code == 0
    assert kv(node, "range", "all/", "--limit", "1").out == "all/b\t2\n"
    page = json.loads(kv(node, "range", "all/", "--limit", "1", "--json").out)
    assert ([item["value"] for item in page["items"]], page["after"]) == (["2"], "all/b")
    assert kv(node, "range", "all/picture").out == "all/picture\t\\xff\\x00\\n\n", (
        "one line, whatever it holds"
    )
    assert kv(node, "count", "all/").out == "2\n"


@pytest.mark.medium
def test_texts_may_begin_with_a_hyphen(node: str) -> None:
    for key, value in (("temperature", "-5"), ("-h2o", "-hello"), ("flags", "--verbose")):
        assert kv(node, "put", key, value).code == 0
        assert kv(node, "get", key).out == value
    assert kv(node, "cas", "-h2o", "--if-value", "-hello", "--set", "--json").code == 0
    assert raftlog("kv", "put", "--node", node, "--", "--json", "--dir").code == 0
    assert raftlog("kv", "range", "--node", node, "--", "--").out == "--json\t--dir\n"
    assert kv(node, "range", "-h").code == 0
    assert kv(node, "range", "-h2").out == "-h2o\t--json\n"


def test_a_hyphen_is_standard_input_only_as_a_file(node: str, tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "input").write_bytes(b"piped\n")
    for arguments, expected in (
        (["put", "--node", node, "piped", "--file", "-"], "piped\n"),
        (["put", "--node", node, "--", "piped", "-"], "-"),
        (["cas", "--node", node, "piped", "--if-value", "-", "--set", "x"], "x"),
        (["cas", "--node", node, "piped", "--if-value", "x", "--file", "-"], "piped\n"),
    ):
        with (tmp_path / "input").open() as file:
            monkeypatch.setattr("sys.stdin", file)
            assert raftlog("kv", *arguments).code == 0
        assert kv(node, "get", "piped").out == expected
    for arguments in (["put", "piped", "-"], ["cas", "piped", "--if-value", "piped\n", "--set", "-"]):
        done = kv(node, *arguments)
        assert (done.code, "use --file -" in done.error) == (2, True)
    assert kv(node, "get", "piped").out == "piped\n"


def pipe(monkeypatch, content: bytes) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(content)))


@pytest.mark.medium
def test_a_transaction_comes_from_flags_or_lines(node: str, monkeypatch) -> None:
    flags = (
        "--if",
        "version(t/a) = 0",
        "--then",
        "put t/a 'x y'",
        "--then",
        "incr t/n -5",
        "--else",
        "get t/a",
    )
    assert kv(node, "txn", *flags).code == 0
    assert kv(node, "txn", *flags) == CommandResult(FAILED, "failed\nt/a\tx y\n", "")
    pipe(monkeypatch, 'value("t/a") = "x y"\r\n\r\nincr t/n\r\ndel --prefix t/a\r\n\r\n'.encode("utf-16"))
    assert kv(node, "txn").out == "succeeded\n-4\ndeleted 1\n"
    assert kv(node, "txn", "--then", "del --prefix ''").code == USAGE
    assert "not an integer" in kv(node, "txn", "--then", "put t/n x", "--then", "incr t/n").error
    assert kv(node, "incr", "t/n", "-6").out == "-10\n"


@pytest.mark.medium
def test_ttls_leases_and_folders(node: str) -> None:
    lease = kv(node, "lease", "grant", "1h").out.strip()
    assert kv(node, "put", "f/web/1", "up", "--lease", lease).code == kv(node, "put", "f/a", "1").code == 0
    assert kv(node, "ttl", "f/web/1").out.endswith(f"(lease {lease})\n")
    assert kv(node, "ttl", "f/a", "10min").out == "10 minutes\n"
    assert kv(node, "ttl", "f/a", "--remove").out == kv(node, "ttl", "f/a").out == "permanent\n"
    assert kv(node, "range", "f/", "--folders", "--reverse").out == "f/web/\nf/a\t1\n"
    assert [kv(node, "lease", verb, lease).code for verb in ("renew", "revoke", "renew")] == [0, 0, FAILED]
    assert kv(node, "range", "f/", "--keys-only").out == "f/a\n"
    assert kv(node, "ttl", "f/web/1").code == FAILED


@pytest.mark.medium
def test_an_empty_prefix_needs_confirmation(node: str, monkeypatch) -> None:
    kv(node, "put", "--prefix", "a key like a flag")
    pipe(monkeypatch, b"")
    assert kv(node, "delete", "--prefix", "").code == INTERRUPTED
    assert kv(node, "delete", "--prefix").code == 0
    kv(node, "put", "k", "v")
    assert kv(node, "delete", "--prefix", "", "--yes").code == 0
    assert kv(node, "count").out == "0\n"


def test_what_the_store_refuses(node: str, tmp_path: Path) -> None:
    large = tmp_path / "large"
    large.write_bytes(bytes(2 << 20))
    over = kv(node, "put", "large", "--file", large)
    assert (over.code, "over the limit of" in over.error) == (FAILED, True)
    long = kv(node, "put", "k" * 2000, "v")
    assert (long.code, "rejected the request: KeyTooLong(size=2000" in long.error) == (FAILED, True)
    assert kv(node, "count", "large").out == kv(node, "count", "kk").out == "0\n"


@pytest.mark.parametrize(
    "arguments",
    [
        "put k",
        "put k v --file LICENSE",
        "cas k",
        "cas k --if-absent",
        "count --jsno",
        "range --limt=5",
        "put k v --jsno",
        "put k --flie f",
        "put k v --level",
        "watch --from yesterday",
        "watch --from 17",
        "delete",
        "delete --prefix --yes",
        "ttl k 5 --remove",
        "incr k 1.5",
        "txn --if value(k)>=1",
        "txn --if create(k)=5",
        "txn --then put",
    ],
)
def test_a_mistyped_command_is_not_sent(arguments: str) -> None:
    assert raftlog("kv", *arguments.split(), "--node", "127.0.0.1:1").code == USAGE


@pytest.mark.medium
def test_a_cluster_of_another_machine_is_refused(tmp_path: Path) -> None:
    with serving_node(tmp_path / "n1", "--machine", "statemachines.counter:Counter") as address:
        assert raftlog("init", address).code == 0
        done = kv(address, "put", "k", "v")
    assert (done.code, done.error) == (
        FAILED,
        (
            "this cluster runs Counter, not KeyValue; nothing was done. "
            'This command works with a subclass that sets name = "KeyValue"'
        ),
    )


@pytest.mark.medium
def test_a_watch_prints_present_values_then_changes_and_can_be_resumed(node: str) -> None:
    kv(node, "put", "a/1", "one")
    kv(node, "put", "b", "other")
    with watching(node, "a/") as lines:
        present = json.loads(lines.readline())
        assert (present["key"], present["value"], present["next"]) == ("a/1", "one", None)
        kv(node, "put", "a/2", "two")
        second = json.loads(lines.readline())
        assert (second["key"], second["value"]) == ("a/2", "two")
    kv(node, "delete", "a/1")
    with watching(node, "a/", "--from", second["next"]) as lines:
        removed = json.loads(lines.readline())
        assert (removed["key"], removed["removed"]) == ("a/1", True)


@contextmanager
def watching(node: str, *arguments: str) -> Iterator[IO[str]]:
    """The lines of a `raftlog kv watch` that runs until the block ends, as a user ends it."""
    command = [sys.executable, "-m", "raftlog", "kv", "watch", *arguments, "--json", "--node", node]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process.stdout
        finally:
            process.send_signal(signal.SIGINT)
    assert process.returncode == INTERRUPTED


@pytest.mark.medium
def test_a_number_without_a_unit_does_not_drop_past_versions(node: str) -> None:
    assert kv(node, "retention", "--age", "1h", "--bytes", "1MB").code == 0
    for flag, number in (("--age", "7"), ("--bytes", "2048")):
        rejected = kv(node, "retention", flag, number, "--yes")
        assert (rejected.code, "write a unit" in rejected.err) == (USAGE, True)
    assert "for 1 hour" in kv(node, "retention").out
    assert kv(node, "retention", "off", "--yes").code == 0
