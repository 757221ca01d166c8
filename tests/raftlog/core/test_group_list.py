"""The encoding of the group list."""

from hashlib import sha256

import msgspec

from raftlog.core.group_list import GroupList, ListedGroup
from raftlog.core.membership import Membership


def test_a_list_without_placement_has_the_bytes_of_the_release_before_placement():
    group = ListedGroup(id=1, name="a", spec="s", machine="m", membership=Membership(), slot=1)
    encoded = msgspec.msgpack.encode([GroupList(), GroupList(groups=(group,))])
    assert sha256(encoded).hexdigest().startswith("fd1110f8db606413")
