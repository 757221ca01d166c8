"""The steps by which a group's membership follows the cluster's membership."""

from raftlog.core.membership import Member, Membership
from raftlog.core.membership_change import Remove
from raftlog.node.membership_sync import steps_towards


def voters(*ids):
    return Membership.of_voters(
        [Member(id=id, name=f"n{id}", peer_address=f"n{id}:1", client_address=f"n{id}:2") for id in ids]
    )


def test_surplus_voters_leave_together_so_that_the_group_depends_on_neither():
    assert next(steps_towards(voters(1, 2, 3), voters(1))) == [Remove(2), Remove(3)]
