"""Feature levels and command versions, which make rolling upgrades safe.

Each node reports the `Versions` that it supports. The leader records the minimum over all members in the
membership, and a feature is used only once the membership has reached its level. The constants below name the
features of this release's level. `raftlog.past.levels` has the levels of earlier releases.
"""

from collections.abc import Iterable

import msgspec

from raftlog.past.levels import RELEASE_0_6

LEVEL = 12
"""The highest feature level that this release supports.

A new kind of entry or message, a field that must not be ignored, or a new command of the session table needs a
higher level. Code that uses the feature checks `Membership.versions` first.
"""
OLDEST_LEVEL = RELEASE_0_6
"""The feature level of the previous release, and the lowest at which a group serves (see `LevelGate`)."""


COMMANDS_ARE_ATOMIC = 12
"""The first level at which every call is a transaction, and a command may leave only what a restore brings back."""
CHECKS_SHARD_KEYS = 12
"""The first level at which a shard's state has its numbers, and a call fails if it stores or misses a foreign key."""
SANDBOXES_COMMANDS = 12
"""The first level at which a command's clocks and randomness come from the log, and its side effects are rejected."""
LOGS_SECRETS = 12
"""The first level at which leaders log the secret bytes behind random values, and nodes share a secret hash seed."""
DIGESTS_WRITES = 12
"""The first level at which the running digest covers what each command has written."""
KEEPS_VALUES = 12
"""The first level at which arguments, results, errors and events keep the order of dicts and the offsets of times."""
REQUIRES_UNITS = 12
"""The first level at which a command cannot pass a bare number as a duration or as the date of a timer."""
HOLDS_RESTORED_TIMERS = 12
"""The first level at which only the timers of a restored backup wait for the operator, and later timers run."""
HOLDS_FAILED_TIMERS = 12
"""The first level at which a timer from a lower level is held if its command fails, as a new rule may be the cause."""
SEPARATES_TIMER_NAMES = 12
"""The first level at which a command fails if one base class replaces or cancels the timer of an unrelated base."""
KEEPS_DATES = 12
"""The first level at which time without a leader does not delay a timer for a date, by default."""
TIMERS_WAIT_FOR_SPACE = 12
"""The first level at which a timer that would grow the tables beyond their limit waits for space."""
LIMITS_ALL_STATES = 12
"""The first level at which scarce disk space also limits SQL databases, key-value stores and topics."""
GUARDS_SQL_ROWS = 12
"""The first level at which `or replace` and drops run no foreign key actions that a program has not asked for."""
COMPARES_LAYOUTS = 12
"""The first level at which no remembered result or pending timer reaches a class that has replaced a field of it."""
SHARES_KEYS = 12
"""The first level at which an idempotency key from one entrance rejects a different call at another entrance."""
NAMES_DETAILS = 12
"""A switch also names the extras and builds of its libraries, and the libraries that raftlog needs too."""
LIMITS_RESULTS = 12
"""The first level at which a command whose result is too large to send fails, and is rolled back."""
REPAIRS_FIELDS = 12
"""The first level at which an approved repair resets a mistyped field without a default, and not its attribute."""
NAMES_DROPS = 12
"""The first level at which a migration fails for every filled attribute that it neither reads, keeps nor `drops`."""


class Versions(msgspec.Struct, frozen=True, array_like=True):
    """A feature level and a command version: those that a node supports, or those that a whole group may use."""

    level: int = 1
    """The feature level of raftlog itself."""
    command_version: int = 1
    """The state machine's `StateMachine.version`. Commands of a later version are kept out of the log."""

    def covers(self, other: Versions) -> bool:
        """Return whether a node with these versions supports everything that `other` requires."""
        return self.level >= other.level and self.command_version >= other.command_version

    def raised_to(self, other: Versions) -> Versions:
        """Return the field-by-field maximum of these versions and `other`."""
        return Versions(max(self.level, other.level), max(self.command_version, other.command_version))

    def why_unsupported(self, needs: Versions) -> str:
        """Return why a node with these versions cannot serve a group that `needs` others, or an empty string."""
        if self.level < needs.level:
            return (
                f"the group is at feature level {needs.level}, and this release can do {self.level}: run the release"
                " that does, or a later one"
            )
        if self.command_version < needs.command_version:
            return (
                f"the group runs version {needs.command_version} of its state machine, and this node's "
                f"class has version {self.command_version}: start it with the class of that version, or a "
                "later one"
            )
        return ""


FIRST_RELEASE = Versions()
"""The versions that every release supports."""


UPGRADE_ALL = "stop all nodes, and upgrade them"
"""The remedy for a group below `OLDEST_LEVEL` that has members of several releases."""


def why_too_old(node: str, level: int, *, group_level: int = OLDEST_LEVEL) -> str:
    """Return why this release cannot work with a node that supports a feature level, or an empty string if it can."""
    if level >= OLDEST_LEVEL:
        return ""
    remedy = (
        f"Upgrade {node}" if group_level >= OLDEST_LEVEL else f"No rolling upgrade is possible: {UPGRADE_ALL}"
    )
    return (
        f"{node} runs too old a release: it offers feature level {level}, and this release works only with level "
        f"{OLDEST_LEVEL} or higher. {remedy} (`raftlog docs upgrading`)"
    )


def common_versions(supported_versions: Iterable[Versions]) -> Versions:
    """Return the field-by-field minimum of one or more versions."""
    levels, command_versions = zip(
        *((versions.level, versions.command_version) for versions in supported_versions), strict=True
    )
    return Versions(min(levels), min(command_versions))


class OutdatedRelease(Exception):
    """A node cannot start because its group uses versions that this release does not support. No data was changed."""
