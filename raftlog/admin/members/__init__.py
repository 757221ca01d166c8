"""Changes the membership of a running cluster from outside.

- `view`: the membership as the leader sees it.
- `changes`: `Members`, which finds the leader, proposes a change and waits for it.
- `commands`: the idempotent operations behind `raftlog member` and `raftlog transfer`.
- `placement`: draining members, and the other operations behind `raftlog placement`.
- `joining`: the steps that a new node takes to join.
- `discovery`, `succession`: how a node with `--cluster` decides whether to form, join or replace.
"""

from raftlog.admin.members.changes import ChangeNotDone, ChangeUnknown, Members, is_done
from raftlog.admin.members.joining import CannotJoin, join
from raftlog.admin.members.view import MembersView, NoSuchMember, Unled

__all__ = [
    "CannotJoin",
    "ChangeNotDone",
    "ChangeUnknown",
    "Members",
    "MembersView",
    "NoSuchMember",
    "Unled",
    "is_done",
    "join",
]
