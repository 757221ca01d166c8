"""`raftlog backup verify` and `raftlog restore`: their output, and their errors for unusable files."""

import json
from pathlib import Path

import pytest

from tests.raftlog.recovery.backup import samples
from tests.raftlog.recovery.backup.samples import write
from tests.support.processes import raftlog, succeed

DAMAGED, FAILED, USAGE = 5, 1, 2


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    write(tmp_path / "b")
    return tmp_path / "b"


def test_a_sound_backup_is_described(backup: Path) -> None:
    output = succeed("backup", "verify", backup)
    assert "cluster 0000000000c0ffee, 2023-11-14T22:13:20Z" in output
    assert "group 7: Counter at 2@1" in output
    assert output.splitlines()[-1] == "sound"
    found = json.loads(raftlog("backup", "verify", backup, "--json").out)
    assert (found["sound"], found["cluster"]) == (True, "0000000000c0ffee")
    assert [(each["group"], each["index"], each["term"]) for each in found["groups"]] == [
        (0, 2, 1),
        (7, 2, 1),
    ]


def test_a_damaged_backup_and_another_file_are_refused(backup: Path) -> None:
    content = backup.read_bytes()
    for spoilt, code, reason in (
        (content[:-100], DAMAGED, "of group 7, at byte"),
        (content[:-1], DAMAGED, "the end, at byte"),
        (content[:900] + bytes([content[900] ^ 8]) + content[901:], DAMAGED, "does not match its checksum"),
        (b"PK\x03\x04" + content, FAILED, "is not a raftlog backup"),
        (content[:8] + b"\x09" + content[9:], FAILED, "has format version 9"),
    ):
        backup.write_bytes(spoilt)
        done = raftlog("backup", "verify", backup)
        assert (done.code, done.out, reason in done.error) == (code, "", True), done
        assert json.loads(raftlog("backup", "verify", backup, "--json").out)["exit"] == code


def test_a_node_is_restored_once(backup: Path, tmp_path: Path) -> None:
    found = json.loads(raftlog("restore", backup, "--data-dir", tmp_path / "n1", "--json").out)
    assert (found["source"], found["machine"], len(found["nodes"])) == ("0000000000c0ffee", "Counter", 1)
    assert [each["index"] for each in found["groups"]] == [2, 2]
    again = raftlog("restore", backup, "--data-dir", tmp_path / "n1")
    assert (again.code, "n1 is not empty: a restore makes a new node, and never" in again.error) == (
        FAILED,
        True,
    )
    assert "waits to be initialised" in raftlog("log", "verify", tmp_path / "n1").out


def test_every_command_refuses_a_directory_whose_restore_was_cut_short(backup: Path, tmp_path: Path) -> None:
    directory = tmp_path / "n1"
    directory.mkdir()
    (directory / "restoring").write_bytes(bytes(512))
    for arguments in (
        ("restore", backup, "--data-dir", directory),
        ("log", "verify", directory),
        ("serve", "--data-dir", directory, "--listen", "127.0.0.1:0"),
    ):
        done = raftlog(*arguments)
        assert done.code == FAILED
        assert "was cut short: empty the directory and run `raftlog restore` again" in done.err
    assert "identity" not in [path.name for path in directory.iterdir()]


def test_a_cluster_is_restored_once(backup: Path, tmp_path: Path) -> None:
    arguments = (backup, "--dir", tmp_path / "c", "--machine", "statemachines.counter:Counter")
    done = raftlog("restore", *arguments, "--nodes", "5")
    assert (
        "made 5 nodes that wait with the state of cluster 0000000000c0ffee of 2023-11-14T22:13:20Z"
        in done.out
    )
    found = json.loads((tmp_path / "c" / "cluster.json").read_bytes())
    assert [each["name"] for each in found["nodes"]] == ["n1", "n2", "n3", "n4", "n5"]
    assert found["machine"] == "statemachines.counter:Counter"
    assert len({(tmp_path / "c" / f"n{n}" / "identity").read_bytes() for n in range(1, 6)}) == 5
    again = raftlog("restore", *arguments)
    assert (again.code, "holds a cluster: a restore makes a new one, in another" in again.error) == (
        FAILED,
        True,
    )


@pytest.mark.parametrize(
    "arguments, code, reason",
    [
        ("B", USAGE, "specify one target: --data-dir for one node, or --dir for a cluster"),
        ("B --data-dir D --dir D", USAGE, "specify one target"),
        ("B --data-dir D --nodes 3", USAGE, "--nodes and --machine go with --dir"),
        ("B --dir D", FAILED, "is of the state machine 'Counter', not 'KeyValue': name it with --machine"),
        ("B --dir D --machine absent:X", USAGE, "there is no module 'absent'"),
        (
            "B --dir F --machine statemachines.counter:Counter",
            FAILED,
            "is not empty and holds no cluster.json",
        ),
        ("B --dir D --nodes 0", USAGE, "0 is not in the range"),
        ("D --data-dir D", FAILED, "cannot be read: No such file or directory"),
        ("F/poem.txt --data-dir D", FAILED, "is not a raftlog backup"),
        ("F/cut --data-dir D", DAMAGED, "is cut off: the file ends after"),
        ("B --data-dir F", FAILED, "is not empty"),
    ],
)
def test_a_restore_that_makes_no_sense_writes_nothing(
    arguments: str, code: int, reason: str, backup: Path, tmp_path: Path
) -> None:
    full = tmp_path / "full"
    full.mkdir()
    (full / "poem.txt").write_text("Roses are red")
    (full / "cut").write_bytes(backup.read_bytes()[:-9])
    paths = {"B": backup, "D": tmp_path / "absent", "F": full}
    words = (word.replace("F/", f"{full}/") for word in arguments.split())
    done = raftlog("restore", *(paths.get(word, word) for word in words))
    assert (done.code, reason in done.error) == (code, True), done
    assert not (tmp_path / "absent").exists()
    assert len(list(full.iterdir())) == 2


def test_a_restore_names_the_flag_of_a_built_in_state_machine(tmp_path, monkeypatch):
    class Queue(samples.Counter):
        name = "Queue"

    monkeypatch.setattr(samples, "Counter", Queue)
    write(backup := tmp_path / "b")
    advice = "For raftlog's own Queue, write --machine queue"
    assert advice in raftlog("restore", backup, "--dir", tmp_path / "cluster").error
    assert advice in " ".join(succeed("restore", backup, "--data-dir", tmp_path / "node").split())


def test_a_restore_does_not_call_a_users_state_machine_built_in(backup: Path, tmp_path: Path) -> None:
    error = raftlog("restore", backup, "--dir", tmp_path / "cluster").error
    assert "name it with --machine" in error
    assert "raftlog's own" not in error
