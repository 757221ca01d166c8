"""`RaftCluster.deploy` with a migration."""

import pytest

from raftlog import Machine, command, query

pytestmark = [pytest.mark.real, pytest.mark.slow]


class Euros(Machine):
    euros: int = 0

    @command
    def add(self, euros: int) -> None:
        self.euros += euros


class Cents(Machine, predecessor=Euros):
    name = "Euros"
    version = 2
    cents: int = 0

    def migrate(self, old: Euros) -> None:
        self.cents = 100 * old.euros

    @command
    def add(self, euros: int) -> None:
        self.cents += 100 * euros

    @query
    def read(self) -> int:
        return self.cents


@pytest.mark.raft_cluster(machine=Euros)
def test_deploy_returns_after_the_migration(raft_cluster):
    with raft_cluster.client(deadline="1min") as client:
        client.call(Euros.add, 2)
        raft_cluster.deploy(Cents)
        statuses = raft_cluster._wait(raft_cluster._cluster.statuses())
        assert {status.groups[0].does.vocabulary for status in statuses.values()} == {2}
        assert client.call(Cents.read) == 200
