"""Mistakes on the command line and in files: each gives a one-sentence error and the right exit code."""

import asyncio
import json
import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import process, raftlog
from tests.support.servers import create_log

DAMAGED, FAILED, USAGE, UNREACHABLE = 5, 1, 2, 4


# -- told by the command line itself: in this process, for speed


@pytest.mark.medium
@pytest.mark.parametrize(
    "arguments, code, expected",
    [
        ("--nonsense", USAGE, "No such option '--nonsense'"),
        ("nonsense", USAGE, "No such command 'nonsense'"),
        ("serve", USAGE, "Missing option '--data-dir'"),
        ("serve --data-dir D --nonsense", USAGE, "No such option '--nonsense'"),
        ("serve --data-dir D --listen here", USAGE, "'here' is not a valid address: write host:port"),
        (
            "serve --data-dir D --listen 10.0.0.1:7001",
            USAGE,
            "--tls-ca, --tls-cert and --tls-key, or --insecure",
        ),
        ("serve --data-dir D --listen 0.0.0.0:7001 --insecure", USAGE, "say with --advertise"),
        ("serve --data-dir D --machine kw", USAGE, "machine 'kw' is not written as module:Class"),
        ("serve --data-dir D --machine statemachines.kv:Absent", USAGE, "has no 'Absent'; it has: KeyValue"),
        ("serve --data-dir D --machine absent.module:Store", USAGE, "there is no module 'absent'"),
        ("serve --data-dir D --tls-cert c.pem --tls-key k.pem", USAGE, "give --tls-ca too"),
        ("serve --data-dir D --election-timeout 50ms", USAGE, "at most a third of the election timeout"),
        ("serve --data-dir D --election-timeout 500", USAGE, "500 has no unit: write 500ms"),
        ("serve --data-dir D --name a/b", USAGE, "the name 'a/b' is not usable"),
        (
            "serve --data-dir D --keep-bytes lots",
            USAGE,
            "'lots' is not a size: write bytes, or a number with a unit",
        ),
        ("serve --data-dir D --snapshot-bytes 3ZiB", USAGE, "'3ZiB' is not a size"),
        ("serve --data-dir D --snapshot-bytes 0", USAGE, "'--snapshot-bytes': '0' is too small"),
        ("backup keep A:1 --in D --every 6x", USAGE, "'6x' is not a duration: write a number with"),
        ("serve --data-dir D --snapshot-age 0", USAGE, "0.0 is not in the range"),
        ("snapshot 127.0.0.1:1", UNREACHABLE, "no node responds at 127.0.0.1:1"),
        ("snapshot 127.0.0.1:1 --patience nan", USAGE, "'nan' is not a duration"),
        ("kv get a --timeout inf", USAGE, "'inf' is not a finite duration"),
        ("snapshot --dir D", USAGE, "holds no cluster"),
        ("init", USAGE, "Missing argument 'ADDR...'"),
        ("init 127.0.0.1", USAGE, "is not a valid address"),
        ("init 127.0.0.1:1", FAILED, "Every node of the new cluster must respond; nothing was changed"),
        ("status 127.0.0.1:1", UNREACHABLE, "none of the nodes responds: 127.0.0.1:1"),
        ("status --dir D", USAGE, "holds no cluster"),
        ("status --dir D 127.0.0.1:1", USAGE, "not both"),
        ("status --tls-ca D 127.0.0.1:1", FAILED, "cannot be read"),
        ("status --watch --json", USAGE, "--watch cannot be combined with --json"),
        ("cluster", USAGE, "Missing option '--dir'"),
        (
            "cluster --dir D --machine tests.raftlog.checks.careless:Unannotated",
            USAGE,
            "Unannotated.total is set but not annotated in the class body",
        ),
        (
            "cluster --dir D --machine tests.raftlog.checks.careless:ClassBody",
            USAGE,
            "ClassBody.texts belongs to the class",
        ),
        (
            "serve --data-dir D --machine tests.raftlog.checks.careless:ClassBody",
            USAGE,
            "ClassBody.texts belongs to the class",
        ),
        ("cluster --dir D --nodes 0", USAGE, "0 is not in the range 1<=x<=32"),
        ("kv get a --level", USAGE, "Option '--level' requires an argument"),
        ("kv put a --json", USAGE, "write -- before one that looks like a flag"),
        ("kv get a\udcff", USAGE, "keys are text, and b'a\\xff' is not UTF-8"),
        ("member update n1 --name \x1b[2J", USAGE, "is not usable: use 1 to 64 letters"),
        ("kv get a --node 127.0.0.1:1", UNREACHABLE, "no node responds at 127.0.0.1:1"),
        ("log verify D", USAGE, "does not exist"),
        ("log dump D", USAGE, "does not exist"),
        ("backup 127.0.0.1:1", USAGE, "Missing option '--to'"),
        ("backup --to D", FAILED, "no node responds at 127.0.0.1:2"),
        ("backup 127.0.0.1:1 --to D", FAILED, "there is no cluster to take a backup of: no node responds"),
        ("backup take 127.0.0.1:1 --to D", FAILED, "no node responds at 127.0.0.1:1"),
        ("backup here --to D", USAGE, "'here' is not a valid address"),
        ("backup verify", USAGE, "Missing argument 'FILE'"),
        ("backup verify D", FAILED, "cannot be read: No such file or directory"),
        ("backup --dir D --to D", USAGE, "holds no cluster"),
        ("member list --node 127.0.0.1:1", UNREACHABLE, "no node responds at 127.0.0.1:1"),
        ("serve --data-dir D --replace n1", USAGE, "name one of its members with --join"),
    ],
)
def test_a_mistaken_command_line_is_refused_in_one_sentence(
    arguments: str, code: int, expected: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = tmp_path / "absent"
    monkeypatch.setenv("RAFTLOG_NODES", "127.0.0.1:2")
    done = raftlog(*(directory if word == "D" else word for word in arguments.split()))
    assert done.code == code
    assert expected in " ".join(done.err.split())
    assert done.err.startswith("raftlog: "), "a blank line of a progress bar, say"
    assert "Traceback" not in done.err + done.out
    assert not directory.exists()


@pytest.mark.parametrize(
    "text, expected",
    [
        ("data-dri = 'x'", "has the unknown setting 'data-dri'; did you mean 'data-dir'?"),
        ("zzz = 1", "has the unknown setting 'zzz'; valid settings: accept-code, access, advertise"),
        ("[serve]\nname = 'n1'", "has a section [serve]: put all settings at the top level"),
        ("insecure = 'yes'", "insecure is true or false, not 'yes'"),
        ("listen = ['a']", "listen takes one string or number"),
        ("listen = 'here'", "'here' is not a valid address"),
        ("heartbeat = 50", "50 has no unit: write 50ms"),
        ("heartbeat = 'soon'", "'soon' is not a duration"),
        ("config = 'other.toml'", "has the unknown setting 'config'"),
        ("= 3", "is not valid TOML"),
        ("name = '\N{LATIN SMALL LETTER U WITH DIAERESIS}'", "line 1 has bytes that are not UTF-8 (0xfc)"),
        ("join = ['127.0.0.1:1', 7]", "'7' is not a valid address"),
        ('data-dir = "a\\u0000b"', "is not a valid path"),
        ("data-dir = '~nobody-of-that-name/n1'", "the home directory of"),
        ("a = " + "[" * 100_000, "nests too deeply"),
    ],
)
def test_a_toml_file_with_a_mistake_is_refused(text: str, expected: str, tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text(text, "latin-1")
    flags = [] if text.startswith("data-dir") else ["--data-dir", str(tmp_path / "n1")]
    done = raftlog("serve", "--config", file, *flags)
    assert (done.code, expected in " ".join(done.err.split())) == (USAGE, True), done
    assert not (tmp_path / "n1").exists()


def test_no_command_at_all_shows_the_usage() -> None:
    done = raftlog()
    assert (done.code, done.err.startswith("Usage: raftlog [OPTIONS] COMMAND")) == (USAGE, True)


@pytest.mark.parametrize("command", ["dump", "verify"])
def test_a_directory_without_a_node_is_refused(command: str, tmp_path: Path) -> None:
    (tmp_path / "poem.txt").write_text("")
    done = raftlog("log", command, tmp_path)
    assert (done.code, "is not a node's data directory" in done.error) == (FAILED, True)


def test_with_json_an_error_is_a_document_too() -> None:
    found = json.loads(raftlog("status", "--json", "127.0.0.1:1").out)
    assert (found["nodes"][0]["role"], found["exit"]) == ("unreachable", UNREACHABLE)


@pytest.mark.parametrize(
    "arguments", ["status --json --nonsense", "snapshot --json 127.0.0.1:1", "log verify . --json"]
)
def test_with_json_there_is_one_document(arguments: str) -> None:
    done = raftlog(*arguments.split())
    assert json.loads(done.out)["exit"] == done.code != 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments, code", [("version", 0), ("--help", 0), ("kv --help", 0), ("status 127.0.0.1:1", UNREACHABLE)]
)
def test_a_closed_pipe_changes_no_exit_code(arguments: str, code: int) -> None:
    read, write = os.pipe()
    os.close(read)
    with os.fdopen(write, "wb") as gone:
        done = subprocess.run(
            [sys.executable, "-m", "raftlog", *arguments.split()], stdout=gone, stderr=gone, check=False
        )
    assert done.returncode == code


@pytest.mark.medium
@pytest.mark.linux
def test_a_full_disk_under_the_output_is_one_sentence() -> None:
    with Path("/dev/full").open("wb") as full:
        command = [sys.executable, "-m", "raftlog", "version"]
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    assert done.returncode == FAILED
    assert done.stderr == "raftlog: standard output: No space left on device\n"


def test_control_characters_in_names_of_files_are_escaped(tmp_path: Path) -> None:
    done = raftlog("backup", "verify", tmp_path / "a\x1b[2J\udcff", "--json")
    assert json.loads(done.out)["exit"] == FAILED
    assert r"a\x1b[2J\udcff cannot be read" in done.error


def test_a_traceback_is_shown_on_request_only() -> None:
    assert "Traceback" in raftlog("--debug", "init", "127.0.0.1:1").err


# -- told by a server: processes of their own


@pytest.mark.slow
@pytest.mark.real
def test_python_without_assertions_does_not_serve(tmp_path: Path) -> None:
    done = process("serve", "--data-dir", tmp_path / "n1", python=("-O",))
    assert done.code == FAILED
    assert "does not serve under python -O" in done.error
    assert not (tmp_path / "n1").exists()


@pytest.mark.medium
@pytest.mark.real
def test_serve_refuses_a_port_in_use(tmp_path: Path) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        done = process("serve", "--data-dir", tmp_path / "n1", "--listen", address)
    assert done.code == FAILED
    assert done.error == f"cannot listen at {address}: Address already in use; choose another --listen"
    assert done.err.count("\n") == 1, "gRPC's own log says it again"


@pytest.mark.medium
@pytest.mark.real
def test_serve_refuses_a_path_below_a_file(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    done = process("serve", "--data-dir", tmp_path / "file" / "n1")
    assert done.code == FAILED
    assert f"{tmp_path}/file/n1 cannot be used: Not a directory" in done.error


@pytest.mark.medium
@pytest.mark.real
def test_serve_refuses_malformed_tls_files(tmp_path: Path) -> None:
    for name in ("ca.pem", "cert.pem", "key.pem"):
        (tmp_path / name).write_text("nonsense")
    flags = [f"--tls-{kind}={tmp_path}/{kind}.pem" for kind in ("ca", "cert", "key")]
    done = process("serve", "--data-dir", tmp_path / "n1", *flags)
    assert done.code == FAILED
    assert "is not the unencrypted key of" in done.error


@pytest.mark.medium
@pytest.mark.real
def test_commands_name_the_damaged_place_of_a_log(tmp_path: Path) -> None:
    asyncio.run(create_log(tmp_path))
    segment = tmp_path / "0000000000000001.seg"
    content = bytearray(segment.read_bytes())
    content[700] ^= 4
    segment.write_bytes(content)
    for command in ("log verify", "skip", "readdress", "serve --listen 127.0.0.1:0 --data-dir"):
        done = raftlog(*command.split(), tmp_path)
        assert (done.code, f"{segment.name} at byte 512" in done.out + done.err) == (DAMAGED, True), done
    assert raftlog("log", "dump", tmp_path).code == DAMAGED
