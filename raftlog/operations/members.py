"""The former path of `raftlog.admin.members`, for type checkers.

At run time, `raftlog.util.aliases` serves this path instead.
"""

from raftlog.admin.members import (
    CannotJoin,
    ChangeNotDone,
    ChangeUnknown,
    Members,
    MembersView,
    NoSuchMember,
    Unled,
    is_done,
    join,
)
from raftlog.admin.members import MembersView as View

__all__ = [
    "CannotJoin",
    "ChangeNotDone",
    "ChangeUnknown",
    "Members",
    "MembersView",
    "NoSuchMember",
    "Unled",
    "View",
    "is_done",
    "join",
]
