"""`Replicas`: the replicas of a node, by group."""

from raftlog.core.ids import GroupId
from raftlog.node.replica import Replica


class NoSuchGroup(KeyError):
    """This node does not have the group: it has ended, or was not born here yet."""

    def __str__(self) -> str:
        return f"this node has no group {self.args[0]}"


class Replicas(dict[GroupId, Replica]):
    """Group 0 is always there. Any other may be gone after any `await`, and asking for it raises `NoSuchGroup`."""

    def __missing__(self, group: GroupId) -> Replica:
        raise NoSuchGroup(group)
