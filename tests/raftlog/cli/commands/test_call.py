"""`raftlog call`, against a node whose class the command never imports."""

import json
import subprocess
import sys

import pytest

from tests.support.processes import initialise_cluster, raftlog, running_node

pytestmark = [pytest.mark.real, pytest.mark.medium]


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    flags = ("--machine", "kv", "--machine", "tests.support.varied:Store")
    with running_node(tmp_path_factory.mktemp("node"), *flags) as server:
        initialise_cluster(server)
        address = str(server.event("listening")["address"])
        assert raftlog("call", "--node", address, "--timeout", "60", "order", "1").code == 0
        yield address


@pytest.fixture
def call(address):
    return lambda *words: raftlog("call", "--node", address, *words)


def test_a_watch_prints_each_result_on_a_line(address, call):
    words = [
        sys.executable,
        "-m",
        "raftlog",
        "call",
        "--node",
        address,
        "get",
        "watched",
        "--watch",
        "--json",
    ]
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as watch:
        try:
            assert json.loads(watch.stdout.readline()) == {"result": None}
            for value in ("one", "two\nlines"):
                call("put", "watched", value)
                assert json.loads(watch.stdout.readline())["result"]["value"] == value
            watch.stdout.close()
            assert watch.wait(60) == 0
        finally:
            watch.terminate()
    assert "only a query" in call("put", "watched", "three", "--watch").error
    assert json.loads(call("get", "watched").out)["value"] == "two\nlines"


def test_arguments_are_read_by_the_annotations(call):
    version = int(call("put", "greeting", "hello").out)
    assert json.loads(call("get", "key=greeting").out) == {"value": "hello", "version": version}
    assert call("put", "dashes", "--", "--json").code == 0
    assert json.loads(call("--machine", "kv", "get", "dashes", "--json").out)["result"]["value"] == "--json"
    assert call("get", "absent").out == ""


def test_an_idempotency_key_applies_a_command_once(call):
    assert [call("add", "3", "--idempotency-key", "k").out for _ in range(2)] == ["3\n"] * 2
    assert "already used" in call("add", "4", "--idempotency-key", "k").error
    assert call("add", "-1").out == "2\n"


def test_errors_have_their_exit_codes(call):
    result = call("set_if_version", "nothing", "7", "v", "--json")
    assert result.code == 1
    assert json.loads(result.out).items() >= {"type": "Mismatch", "applied": "no"}.items()
    for words, text in [
        (("add", "three"), "amount: expected an integer"),
        (("add", "1", "--jsno"), "--jsno"),
        (("subtract",), "subtract"),
        (("add", "1", "--idempotency-key", ""), "not empty"),
    ]:
        result = call(*words)
        assert (result.code, text in result.error) == (2, True), result


def test_without_a_method_the_methods_are_listed(call):
    listing = call().out
    assert "place(order: Order, rush: bool = false) -> int" in listing
    assert "put(key: str, value: bytes) -> int" in listing
    assert {
        method["machine"] for method in json.loads(call("--machine", "store", "--json").out)["methods"]
    } == {"store"}
