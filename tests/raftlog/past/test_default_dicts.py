"""Reading a `defaultdict` in a query leaves the replica equal to the others."""

from collections import defaultdict

from raftlog import Machine, command, encode_call, query
from tests.support.logs import Replica, value_of


class Votes(Machine):
    votes: dict[str, int]

    def __init__(self) -> None:
        self.votes = defaultdict(int)

    @command
    def vote(self, name: str) -> int:
        self.votes[name] += 1
        return len(self.votes)

    @query
    def count(self, name: str) -> int:
        return self.votes[name]


def test_a_query_adds_no_key():
    replica = Replica(Votes)
    replica.call(Votes.vote, "ann")
    for _ in range(2):
        assert [
            value_of(replica.applier.query(encode_call(Votes.count, name))) for name in ("bob", "ann")
        ] == [0, 1]
        assert replica.state.votes == {"ann": 1}
        replica.applier.restore(replica.applier.write(replica.applier.capture()))
    assert value_of(replica.call(Votes.vote, "eve")) == 2
