"""`GroupList`: the groups that a cluster has beside group 0, as a value.

It is part of the state of group 0, whose machine `Groups` changes it. Each node keeps a copy in its directory.
"""

import msgspec

from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.membership import Membership

MOST_GROUPS = 256
"""Groups of one cluster, group 0 included."""


class ListedGroup(msgspec.Struct, frozen=True, kw_only=True):
    """One group, as it was born."""

    id: GroupId
    name: str
    """What clients and operators call its machine."""
    spec: str
    """`module:Class`, by which nodes load the machine."""
    machine: str
    """`StateMachine.name` of that class."""
    membership: Membership
    """The one that its log begins with."""
    slot: int
    """Decides which voter should lead it; see `Raft.place`. Group 0 has slot 0."""
    by_name_only: bool = False
    """Another machine had the same class when it was born: it gets no call that does not name it."""


class GroupList(msgspec.Struct, frozen=True, kw_only=True):
    """The further groups of a cluster.

    Invariants: `groups` are sorted by id; ids lie below `next_id` and are never used again; no two have one name or
    one slot.
    """

    changes: int = 0
    """How often it was changed: of two lists of one cluster, the later has more."""
    groups: tuple[ListedGroup, ...] = ()
    next_id: int = 1
    first_name: str = ""
    """The name of the machine of group 0; empty: that of its class."""
    removed_names: tuple[str, ...] = ()
    """Names of the machines that were removed last. A node's flags do not bring these back."""

    def find(self, group: GroupId) -> ListedGroup | None:
        """The group with this id, if it is listed."""
        return next((each for each in self.groups if each.id == group), None)

    def name_of(self, group: GroupId) -> str:
        """The name of a group's machine; empty: the list has none for it."""
        found = self.find(group)
        return self.first_name if group == META_GROUP else found.name if found else ""

    def has_ended(self, group: GroupId) -> bool:
        """Whether the group was listed once, and is no more."""
        return 0 < group < self.next_id and self.find(group) is None


NO_GROUPS = GroupList()
"""The list of a cluster that has only ever had group 0."""
