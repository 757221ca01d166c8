"""Which witnesses a leader accepts for a read, and when a follower confirms its leader."""

from itertools import combinations_with_replacement

import pytest
from msgspec.structs import replace

from jepsen_like.sim.notation import changes
from raftlog.core.ids import EntryId, NodeId
from raftlog.core.message import AppendAccepted, AppendRequest, Heartbeat
from raftlog.core.raft import Raft
from raftlog.core.witnesses import Witnesses
from tests.raftlog.core.core_factory import GROUP, N1, N2, N3, node

HEARTBEAT = Heartbeat(group=GROUP, sender=N2, to=N1, term=2, commit=2, round=1, vote_span=0)


def named(*nodes: int) -> Witnesses:
    return Witnesses(2, N1, tuple(map(NodeId, nodes)))


def commit_log(core: Raft) -> None:
    ready, last = core.ready(), core.state.log.last
    core.storage_done(ready.hard_state, last, 0)
    for peer in core.state.peers:
        core.step(AppendAccepted(group=GROUP, sender=peer, to=N1, term=2, match=last.index), 0)
    assert core.state.committed == last.index


def leader(*committed_changes: str) -> Raft:
    """Return the leader n1 after the first commit of its term."""
    core = node(leads=True)
    core.role.enter()
    commit_log(core)
    for change in committed_changes:
        core.propose_membership(changes([change]), 0, force=True)
        while core.state.committed < core.state.log.last.index:
            commit_log(core)
    return core


def follower() -> Raft:
    core = node()
    core.step(HEARTBEAT, 0)
    return core


def test_witnesses_count_if_they_complete_a_majority_of_a_committed_membership() -> None:
    core = leader("add=n4", "add=n5", "add=n6")
    steps = (
        "promote=n4",
        "promote=n5",
        "promote=n6 remove=n2",
        "remove=n3 remove=n4",
        "remove=n5",
        "remove=n6",
    )
    for words in steps:
        core.propose_membership(changes(words.split()), 0, force=True)
        while core.state.committed < core.state.log.last.index:
            assert core.role.offer_witnesses() is core.role.witnessed_index(named(*range(7))) is None
            commit_log(core)
        voters, committed = core.state.membership.voters, core.state.committed
        core.propose_no_op(b"", 0)
        assert core.role.offer_witnesses() == (named(*voters[1:]) if voters[1:] else None)
        for nodes in combinations_with_replacement(range(1, 8), 3):
            is_majority = 2 * len({N1, *nodes} & {*voters}) > len(voters)
            assert core.role.witnessed_index(named(*nodes)) == (committed if is_majority else None)


@pytest.mark.parametrize(
    "witnesses", [Witnesses(1, N1, (N3,)), Witnesses(3, N1, (N3,)), Witnesses(2, N2, (N3,))]
)
def test_witnesses_of_another_leadership_do_not_count(witnesses: Witnesses) -> None:
    assert leader().role.witnessed_index(witnesses) is None


def test_no_witnesses_count_before_the_first_commit_of_the_term() -> None:
    core = node(leads=True)
    core.role.enter()
    assert core.role.offer_witnesses() is None
    assert core.role.witnessed_index(named(2, 3)) is None


def test_no_witnesses_count_in_a_committed_joint_membership() -> None:
    core = leader()
    core.propose_membership(changes(["remove=n2", "remove=n3"]), 0, force=True)
    core.state.committed = core.state.log.last.index
    assert core.role.offer_witnesses() is core.role.witnessed_index(named(2, 3)) is None


def test_only_a_follower_with_a_leader_confirms() -> None:
    assert follower().role.confirmation() == Witnesses(2, N2, (N1,)).confirmation_by(N1, GROUP)
    assert node().role.confirmation() is None
    (core := follower()).step(AppendAccepted(group=GROUP, sender=N3, to=N1, term=3, match=0), 0)
    assert (core.state.term, core.role.confirmation()) == (3, None)
    assert leader().role.confirmation() is None


@pytest.mark.parametrize(
    "field, value", [("impaired", True), ("hole", 3), ("removed", True), ("floor", EntryId(2, 4))]
)
def test_an_incomplete_or_removed_replica_confirms_nothing(field: str, value: object) -> None:
    core = follower()
    setattr(core.state, field, value)
    assert core.role.confirmation() is None


def test_an_older_copy_of_a_data_directory_confirms_nothing() -> None:
    """The node acknowledged 9@2, and may have voted in term 3. Only a heartbeat reveals the loss."""
    core, lost = node(), EntryId(2, 9)
    core.step(AppendRequest(group=GROUP, sender=N2, to=N1, term=2, prev=lost, entries=(), commit=9), 0)
    assert core.leader == N2
    assert core.role.confirmation() is None
    core.step(replace(HEARTBEAT, match=lost), 0)
    assert core.state.impaired
    assert core.role.confirmation() is None
