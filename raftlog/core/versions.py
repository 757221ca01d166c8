"""Feature levels and command versions, which make rolling upgrades safe.

Each node reports the `Versions` that it supports. The leader records the minimum over all members in the
membership, and a feature is used only once the membership has reached its level. Each constant below is the first
level with a feature.
"""

from collections.abc import Iterable

import msgspec

LEVEL = 12
"""The highest feature level that this release supports.

- Level 2: any ordinary exception in a command is returned as a fault; at level 1 some stopped the state machine.
- Level 3: snapshots may share files (`SHARES_FILES`), and results may use objects as dict keys.
- Level 4: declared errors and private fields of results are serialized in full (`SENDS_WHOLE`). State machines have
  a clock for durations, and clients learn that they lost something with a session (`KEEPS_TIME`). SQL scripts run
  in order.
- Level 5: `Sql` has interactive transactions (`TRANSACTIONS`).
- Level 6: a cluster may have many groups (`MANY_GROUPS`), and state machines have timers (`HAS_TIMERS`).
- Level 7: in `Sql`, dropping a table runs the foreign key actions of the tables that refer to it. Also
  `FILLS_DEFAULTS`, `BEGINS_HISTORY`, `REPORTS_CLOCK`, `SETS_SQL_HEADER`, `TYPES_OF_RETURNING`,
  `DJANGO_6_FUNCTIONS`, `SQL_TRANSACTION_OPTIONS`, `PROGRAM_FUNCTIONS`, `KNOWS_CALLERS` and `PLACES_GROUPS`.
- Level 8: `SHARES_KEYS`, `RECORDS_RESULTS` and `MARKS_BACKUPS`.
- Level 9: `ANNOUNCES_MEMBERS`, `STEERS_MOVES`, `FINDS_TABLE_COPIES`, `RELOADS_VIEWS`, `TOKENIZES_SQL`,
  `ANSWERS_INTERRUPTS`, `ENCODES_MORE_TYPES`, `HAS_HANDLERS`, `FAILS_OVER_FAST`, `SPLITS_SHARDS` and
  `ATTACHES_GROUPS`. SQL commits validate the order of rows.
- Level 10: `DROPS_EXPIRED_DATA`, `KEEPS_EFFECTS`, `LOGS_CODE`, `MIGRATES_ATOMICALLY`, `LIMITS_CACHES`,
  `CHECKS_UPDATES`, `IGNORES_STATEMENT_CACHE` and `DROPS_DATE_TRIGGERS`.
  Topics call a batch a duplicate only with proof, and erase deleted records.
  `Sql` drops the last change that its subscribers have confirmed, and `OBEYS_KEY_PRAGMAS`.
  Its change data capture covers the cascades of drops, and cascades within a table. The check of references
  accepts binary keys.
- Level 11: `JUDGES_FINAL_STATE`, `STORES_WHOLE_ROWS`, `KEEPS_REBUILT_TABLES` and `NAMES_ENVIRONMENT`.
  Change data capture covers `raise(fail)` in cascades, and `before` triggers that change their own row.
- Level 12: `COMMANDS_ARE_ATOMIC`, `CHECKS_SHARD_KEYS`, `SANDBOXES_COMMANDS`, `LOGS_SECRETS`, `DIGESTS_WRITES`,
  `KEEPS_VALUES`, `REQUIRES_UNITS`, `HOLDS_RESTORED_TIMERS`, `KEEPS_DATES`, `GUARDS_SQL_ROWS` and `LIMITS_RESULTS`.

A new kind of entry or message, a field that must not be ignored, or a new command of the session table needs a
higher level. Code that uses the feature checks `Membership.versions` first.
"""
OLDEST_LEVEL = 11
"""The feature level of the previous release, and the lowest at which a group serves (see `LevelGate`)."""

SHARES_FILES = 3
"""The first level at which snapshots share files."""
COMPARES_MIGRATIONS = 4
"""The first level at which the digest covers whether a migration failed."""
SENDS_WHOLE = 4
"""The first level at which errors with their own `__init__` and objects with private fields are serialized in full."""
COMPOSES_STATE = 4
"""The first level at which a snapshot stores the state of several base classes and their subclass as one map."""
KEEPS_TIME = 4
"""The first level at which `Context.monotonic` excludes the time between leaders, and lost sessions are remembered."""

TRANSACTIONS = 5
"""The first level at which `Sql` has the command `transact`."""
MANY_GROUPS = 6
"""The first level at which a cluster may have several groups, and their heartbeats may be coalesced."""
HAS_TIMERS = 6
"""The first level at which commands may set timers."""

SEEDS_BY_TIME = 4
"""The first level at which the random seed of a command also depends on log time."""
FILLS_DEFAULTS = 7
"""The first level at which a command may contain a default that its annotation forbids, as in `x: int = None`."""
REPORTS_CLOCK = 7
"""The first level at which a node reports its wall clock in votes and heartbeats."""
SETS_SQL_HEADER = 7
"""The first level at which SQL statements may use the pragmas `user_version` and `application_id`."""
TYPES_OF_RETURNING = 7
"""The first level at which the result of a `returning` clause has the declared types of its columns."""
DJANGO_6_FUNCTIONS = 7
"""The first level at which SQL has the functions that Django 6 adds to SQLite, such as `any_value` and `uuidv4`."""
SQL_TRANSACTION_OPTIONS = 7
"""The first level at which SQL transactions have their own pragmas and limits, and a command's growth is limited."""
PROGRAM_FUNCTIONS = 7
"""The first level at which SQL has a class's `sql_functions`, and the functions of Airflow, MLflow and peewee."""
KNOWS_CALLERS = 7
"""The first level at which a session belongs to its caller, and commands may have idempotency keys."""
PLACES_GROUPS = 7
"""The first level at which a state machine may be sharded, and live on only some of the nodes."""
BEGINS_HISTORY = 7
"""The first level at which `StateMachine.begin_history` is called, so that ids of a lost history are skipped."""
SHARES_KEYS = 8
"""The first level at which a command with an idempotency key is recognized across HTTP and the other entrances."""
MARKS_BACKUPS = 8
"""The first level at which backups have format 2."""
RECORDS_RESULTS = 8
"""The first level at which every node records the results of the entries that it applies, to check its replay."""
ANNOUNCES_MEMBERS = 9
"""The first level at which members send the cluster's membership to removed nodes."""
STEERS_MOVES = 9
"""The first level at which operators may pin a placed group to its nodes, and limit the rate of moves."""
FINDS_TABLE_COPIES = 9
"""The first level at which `Sql` runs no foreign key actions when it drops a table that has a copy."""
RELOADS_VIEWS = 9
"""The first level at which a change of SQL views reloads the schema, whose order in memory some pragmas reveal."""
TOKENIZES_SQL = 9
"""The first level at which commands split and classify SQL statements by SQLite's tokens."""
ANSWERS_INTERRUPTS = 9
"""The first level at which a `KeyboardInterrupt` that a command raises itself is an ordinary fault."""
HAS_UNIQUE_IDS = 9
"""The first level at which commands may read `Context.unique_id`."""
ENCODES_MORE_TYPES = 9
"""The first level at which a subclass of a declared error may contain the types that msgspec lacks."""
HAS_HANDLERS = 9
"""The first level at which groups have an outbox, which keeps events for handlers."""
FAILS_OVER_FAST = 9
"""The first level at which followers campaign as soon as they have lost their connections to the leader."""
SPLITS_SHARDS = 9
"""The first level at which an existing state machine may be placed, and split into more shards."""
ATTACHES_GROUPS = 9
"""The first level at which a state machine may have attached groups."""
DROPS_EXPIRED_DATA = 10
"""The first level at which any entry removes expired idempotency keys, and `Sql` keeps no confirmed change."""
KEEPS_EFFECTS = 10
"""The first level at which the events and timers of ready-made state machines survive a subclass's declared error."""
LOGS_CODE = 10
"""The first level at which the log names the code that runs its commands, and holds digests of the state."""
MIGRATES_ATOMICALLY = 10
"""The first level at which a migration that fails leaves nothing changed."""
DECLARES_SHARDS = 10
"""The first level at which a shard's log has the shard's numbers, from which `KeyValue` derives its versions."""
LIMITS_CACHES = 10
"""The first level at which a command finds the cached properties and methods of the state empty."""
REPORTS_SERVING = 10
"""The first level at which leadership moves to the voters whose front ends can serve the group."""
OBEYS_KEY_PRAGMAS = 10
"""The first level at which `drop table` obeys `pragma foreign_keys`, and otherwise warns of lost rows."""
CHECKS_UPDATES = 10
"""The first level at which `model_copy`, `replace` and `setattr` in a command convert or reject mistyped values."""
IGNORES_STATEMENT_CACHE = 10
"""The first level at which SQL results do not depend on the statements that a connection has prepared or run."""
DROPS_DATE_TRIGGERS = 10
"""The first level at which SQL can drop or rename a table whose index or generated column has a date function."""
JUDGES_FINAL_STATE = 11
"""The first level at which a mistyped value fails a command only if the command leaves the value in the state."""
STORES_WHOLE_ROWS = 11
"""The first level at which a change of a row is stored, or lasts for the whole call, or fails the command."""
HAS_NOW = 11
"""The first level at which commands may read `Context.now`."""
REMEMBERS_ROLLBACKS = 11
"""The first level at which sessions and idempotency keys store whether a command with a fault was rolled back."""
CHECKS_MIGRATED_VALUES = 11
"""The first level at which a migration fails if it forgets a filled attribute, or leaves one that varies."""
KEEPS_REBUILT_TABLES = 11
"""The first level at which a table that a rename replaces keeps its referring rows, and all other drops warn."""
COPIES_TABLES = 11
"""The first level at which a command may use `copy` and `|` on a table."""
HAS_SAVEPOINTS = 11
"""The first level at which a command may use `Context.savepoint`."""
SHARES_TABLES = 11
"""The first level at which snapshots share the files of tables, instead of holding their rows."""
NAMES_ENVIRONMENT = 11
"""The first level at which a switch also names the libraries, the data files and the release of its code."""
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
KEEPS_DATES = 12
"""The first level at which time without a leader does not delay a timer for a date, by default."""
TIMERS_WAIT_FOR_SPACE = 12
"""The first level at which a timer that would grow the tables beyond their limit waits for space."""
LIMITS_ALL_STATES = 12
"""The first level at which scarce disk space also limits SQL databases, key-value stores and topics."""
GUARDS_SQL_ROWS = 12
"""The first level at which `or replace` and drops run no foreign key actions that a program has not asked for."""
LIMITS_RESULTS = 12
"""The first level at which a command whose result is too large to send fails, and is rolled back."""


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


def why_too_old(node: str, level: int) -> str:
    """Return why this release cannot work with a node that supports a feature level, or an empty string if it can."""
    if level >= OLDEST_LEVEL:
        return ""
    return (
        f"{node} runs too old a release: it offers feature level {level}, and this release works only with level "
        f"{OLDEST_LEVEL} or higher. Upgrade {node} (`raftlog docs upgrading`)"
    )


def common_versions(supported_versions: Iterable[Versions]) -> Versions:
    """Return the field-by-field minimum of one or more versions."""
    levels, command_versions = zip(
        *((versions.level, versions.command_version) for versions in supported_versions), strict=True
    )
    return Versions(min(levels), min(command_versions))


class OutdatedRelease(Exception):
    """A node cannot start because its group uses versions that this release does not support. No data was changed."""
