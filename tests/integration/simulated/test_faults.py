"""A command that fails with an operating system error: the caller gets the outcome of a quorum, not of one node."""

import errno

from raftlog import command, encode_call
from raftlog.core.entry import Command
from raftlog.core.versions import LEVEL
from raftlog.machine.result import Kind
from tests.support.cluster import (
    cluster_test,
    machine_of,
    node_of,
    submit,
    wait_for_leader,
    wait_for_log_line,
)
from tests.support.polling import until
from tests.support.tally import Tally


class Reader(Tally):
    """Reads a file, which fails on some replicas."""

    @command
    def read_file(self) -> int:
        if id(self) in OUT_OF_FILES:
            raise OSError(errno.EMFILE, "Too many open files")
        return 7


OUT_OF_FILES: set[int] = set()
"""Ids of machines."""
READ = Command(0, 0, 0, 1, 1, encode_call(Reader.read_file))


@cluster_test(machine=Reader)
async def test_an_error_is_returned_if_a_quorum_got_it(world):
    leader = await wait_for_leader(world)
    # The rise of the feature level replaces each instance.
    await until(lambda: all(node_of(host).replica(0).applier.versions.level == LEVEL for host in world.hosts))
    machines = {host.name: machine_of(host) for host in world.hosts}
    OUT_OF_FILES.update(map(id, machines.values()))
    assert [each.kind for each in await submit(node_of(leader), [READ]).wait()] == [Kind.FAULT]
    # The result waits only for a quorum, and the last follower must fail too.
    await until(lambda: len({node_of(host).applied(0) for host in world.hosts}) == 1)
    OUT_OF_FILES.clear()
    OUT_OF_FILES.add(id(machines[leader.name]))
    assert [each.kind for each in await submit(node_of(leader), [READ]).wait()] == [Kind.UNKNOWN]
    await wait_for_log_line(world, "fence")
    OUT_OF_FILES.clear()
    assert [each.kind for each in await submit(node_of(await wait_for_leader(world)), [READ]).wait()] == [
        Kind.OK
    ]
