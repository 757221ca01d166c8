"""The table and the JSON of `raftlog member list`, from a leader's status."""

from raftlog.admin import GroupStatus, StatusReply
from raftlog.admin.members.view import MembersView
from raftlog.cli.commands.member import _as_table, _members_json


def test_a_dead_member_is_marked_although_it_is_not_behind() -> None:
    members = [{"id": id, "name": f"n{id}", "client_address": f"host:{id}"} for id in (1, 2, 3)]
    peers = [{"id": 2, "match": 9}, {"id": 3, "match": 9, "silent": True}]
    group = GroupStatus(role="leader", last=9, voters=[1, 2, 3], members=members, peers=peers)
    view = MembersView.of("host:1", StatusReply(node_id=1, cluster_id=7, groups=[group]))
    assert list(_as_table(view).columns[-1].cells) == ["leads", "", "does not respond to the leader"]
    assert [each["silent"] for each in _members_json(view)["members"]] == [False, False, True]
