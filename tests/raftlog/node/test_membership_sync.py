"""How a group follows the members of the cluster, and a leader that has left hands its group over."""

from types import SimpleNamespace as Stub

from raftlog.core.membership import MembershipAt
from raftlog.core.membership_change import Remove
from raftlog.node.membership_sync import MembershipFollower, steps_towards
from tests.raftlog.storage.tracked_storage import membership


def leading_replica(request_transfer):
    raft = Stub(
        leads=True,
        set_leaving=lambda is_leaving: None,
        state=Stub(membership=membership(1, 2, 4)),
        role=Stub(peers=[Stub(id=each, match=9, silent=False) for each in (1, 4)]),
    )
    return Stub(
        raft=raft,
        transfer=Stub(request=request_transfer),
        context=Stub(schedule_full_run=lambda: None),
    )


def test_a_removed_leader_asks_another_voter_after_a_refusal() -> None:
    """Node 2 was removed first, and so never learns that node 4, its favourite, was removed too."""
    asked = []
    replica = leading_replica(lambda target, done, now: (asked.append(target), done(None)))
    removal = MembershipAt(5, membership(1, 4))
    state = Stub(node=2, is_member=False, membership=removal.membership, announced=None, committed=5)
    state.membership_at = lambda index: removal
    first = Stub(raft=Stub(state=state))
    follower = MembershipFollower(replica, first)
    for second in range(3):
        follower.follow(second * 1_000_000)
    assert asked == [4, 1, 4]


def test_a_removed_leader_skips_a_voter_whose_removal_is_uncommitted() -> None:
    """Nodes 2 and 4 never learn that their removal is committed, and must not hand the group back and forth."""
    asked = []
    replica = leading_replica(lambda target, done, now: asked.append(target))
    state = Stub(node=2, is_member=False, membership=membership(1), announced=None, committed=5)
    state.membership_at = lambda index: MembershipAt(5, membership(1, 2, 4))
    MembershipFollower(replica, Stub(raft=Stub(state=state))).follow(0)
    assert asked == [1]


def test_surplus_voters_leave_together_so_that_the_group_depends_on_neither() -> None:
    assert next(steps_towards(membership(1, 2, 3), membership(1))) == [Remove(2), Remove(3)]
