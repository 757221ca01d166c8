"""The former path of `raftlog.util.failpoints`, for type checkers.

At run time, `raftlog.util.aliases` serves this path instead.
"""

from raftlog.util.failpoints import (
    ALL,
    INERT,
    Action,
    BadRule,
    Crash,
    Delay,
    Fail,
    Failpoint,
    FailpointCrash,
    FailpointError,
    Failpoints,
    OnHit,
    Rule,
    parse,
)

__all__ = [
    "ALL",
    "INERT",
    "Action",
    "BadRule",
    "Crash",
    "Delay",
    "Fail",
    "Failpoint",
    "FailpointCrash",
    "FailpointError",
    "Failpoints",
    "OnHit",
    "Rule",
    "parse",
]
