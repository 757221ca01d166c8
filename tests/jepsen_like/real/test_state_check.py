"""`RaftCluster.check` compares the states of all replicas."""

import os
import re
from collections.abc import Iterable, Iterator

import pytest

from jepsen_like import HostFailed, RaftCluster
from jepsen_like.real.raft_cluster import NotEqual
from raftlog import Machine, Table, command
from tests.support.processes import raftlog

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.filterwarnings("ignore")]


class Notes(Machine):
    text: str = ""
    writer: int = 0

    @command
    def put(self, text: str) -> None:
        self.text, self.writer = text, os.getpid()

    @command
    def put_except_in(self, text: str, process: int) -> None:
        self.text = "" if os.getpid() == process else text


class Owners(Machine):
    processes: Table[str, int]

    @command(shard_by="key")
    def put(self, key: str) -> None:
        self.processes[key] = os.getpid()


class Unwritable(Machine):
    is_broken: bool = False

    @command
    def fail(self) -> None:
        self.is_broken = True

    def capture(self) -> bool:
        if self.is_broken:
            raise OSError("no way to capture")
        return False

    def write(self, view: bool) -> Iterator[bytes]:
        yield b"-"

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        list(chunks)


@pytest.mark.raft_cluster(machine=[Notes, Owners, "sql"], shards={"owners": 2})
def test_the_state_machines_that_differ_are_named(raft_cluster: RaftCluster) -> None:
    with raft_cluster.client(deadline=60) as client:
        client.call(Notes.put, "hello")
        client.call(Owners.put, "key")
    with pytest.raises(NotEqual, match="states differ") as raised:
        raft_cluster.check()
    cause = raised.value.args[0]
    assert re.search(r"differed from .*since .*\(state machine notes\)", cause), cause
    assert re.search(r"differed from .*since .*\(state machine owners\.\d\)", cause), cause
    assert "'text'" not in cause
    assert "sql" not in cause


@pytest.mark.raft_cluster(machine=Notes)
def test_a_difference_that_the_nodes_have_repaired_fails_too(raft_cluster: RaftCluster) -> None:
    name = next(name for name in raft_cluster.names if name != raft_cluster.leader())
    process = raft_cluster._wait(raft_cluster._cluster.statuses())[name].pid
    with raft_cluster.client(deadline=60) as client:
        client.call(Notes.put_except_in, "hello", process)
    assert [raftlog("compare", "--node", raft_cluster.addresses[0]).code for _ in range(2)][-1] == 0
    with pytest.raises(NotEqual, match=f"{name} differed from a majority"):
        raft_cluster.check()


@pytest.mark.raft_cluster(machine=Unwritable)
def test_a_comparison_that_cannot_run_has_not_passed(raft_cluster: RaftCluster) -> None:
    with raft_cluster.client(deadline=60) as client:
        client.call(Unwritable.fail)
    with pytest.raises(HostFailed, match=r"(?s)could not be compared:.*no way to capture"):
        raft_cluster.check()
