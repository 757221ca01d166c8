"""A running cluster refuses new nodes whose release cannot read its data."""

import pytest

from raftlog.admin import GroupStatus, StatusReply
from raftlog.admin.members.joining import CannotJoin, NotYet, _check_compatible, _remove_node
from raftlog.admin.members.view import MembersView
from raftlog.core.versions import Versions
from raftlog.pb.admin_pb2 import Can, Member

HERE = {"SQLite": "3.40.1", "Python": "3.11.7"}


def view(can: Can | None, *, sqlite: str = "") -> MembersView:
    """A leader's answer."""
    members = [Member(id=node, name=f"n{node}", client_address=f"a:{node}") for node in (1, 2)]
    group = GroupStatus(role="leader", machine="M", voters=[1, 2], members=members, does=can)
    status = StatusReply(
        node_id=1, cluster_id=7, groups=[group], runtime={"SQLite": sqlite, "Python": "3.14.0"}
    )
    status.same_releases.extend(["SQLite"] if sqlite else [])
    found = MembersView.of("a:1", status)
    assert found is not None
    return found


def test_an_earlier_release_is_refused_before_it_is_added() -> None:
    with pytest.raises(CannotJoin, match="feature level 2, and this release can do 1"):
        _check_compatible(view(Can(level=2, vocabulary=1)), "M", Versions(), HERE)
    with pytest.raises(CannotJoin, match="runs version 3 of its state machine"):
        _check_compatible(view(Can(level=1, vocabulary=3)), "M", Versions(2, 2), HERE)


def test_a_node_with_the_same_or_later_versions_is_accepted() -> None:
    _check_compatible(view(Can(level=2, vocabulary=3)), "M", Versions(2, 4), HERE)
    _check_compatible(view(None), "M", Versions(), HERE)
    with pytest.raises(NotYet, match="upgrade the cluster's members first"):
        _check_compatible(view(Can(level=10, vocabulary=1)), "M", Versions(12), HERE)


def test_another_release_of_what_the_machine_depends_on_is_refused() -> None:
    _check_compatible(view(None, sqlite="3.40.1"), "M", Versions(), HERE)
    with pytest.raises(CannotJoin, match=r"runs with SQLite 3\.46\.0, and this node has 3\.40\.1"):
        _check_compatible(view(None, sqlite="3.46.0"), "M", Versions(), HERE)


def test_a_new_node_records_the_versions_of_its_cluster() -> None:
    begins = _remove_node(view(Can(level=2, vocabulary=3)).membership, view(None).leader)
    assert (begins.voters, begins.versions) == ((2,), Versions(2, 3))
