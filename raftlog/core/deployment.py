"""What a group's log says about code: which code runs its commands, and which digests a replay must reproduce.

Three kinds of no-op carry this. A *switch* names the code of all later entries. A *mark* makes replicas digest their
state. A *record* follows a mark, and holds the digests on which the replicas agreed. Entries and messages name code
by hashes, and never contain any. A fourth kind limits the size of tables, until the next such entry or switch.

A replica whose node has other code than the last switch names is a *standby*. It votes and stores entries, while its
*helper*, a subprocess, applies them with the code in force. In a *crossing*, standbys restore the state at a mark with
their own class, and the switch follows. A *rehearsal* is a dry run of that restore.

A code's *environment* (libraries, data files, release name) is part of its identity. *Surroundings* also cover Python
and variables, and identify no code: they explain why digests differ.
"""

from collections.abc import Collection, Iterable, Sequence
from enum import IntEnum
from itertools import combinations
from typing import Final, TypeAlias

import msgspec

from raftlog.core.digests import have_same_results
from raftlog.core.entry import NEW_HISTORY, Entry, EntryKind
from raftlog.core.ids import EntryId, GroupId, Index, Micros, NodeId, Term
from raftlog.core.versions import NAMES_DETAILS
from raftlog.past.levels import RELEASE_0_6

MARK: Final = b"mark state"
"""The payload of a mark."""
_LOGGED: Final = b"code:"
"""The prefix of a switch's or a record's payload. `NEW_HISTORY` may precede it."""
_TABLE_LIMIT: Final = b"table limit:"
"""The prefix of a payload that limits the size of tables. Decimal digits follow."""
RELEASE: Final = "the release"
"""The item of an environment that holds the value of `--release`. It never belongs to a host."""
FILE_PREFIX: Final = "the file "
"""How the name of a data file begins in an environment. A library's item is its bare name, such as `lxml`."""
VERSION_PREFIX: Final = "the version of "
EXTRAS_PREFIX: Final = "the extras of "
BUILD_PREFIX: Final = "the build of "
DETAIL_PREFIXES: Final = VERSION_PREFIX, EXTRAS_PREFIX, BUILD_PREFIX
"""How the names of *details* begin, as in `the build of numpy for cp315-cp315-manylinux_2_28_x86_64`.

A detail is compared only if both environments have it: an older log names none, and another processor has other builds.
"""

Surroundings: TypeAlias = tuple[tuple[str, str], ...]
"""The names and versions of Python, and of the libraries, variables and data files that a class may use, sorted."""
StoredNames: TypeAlias = tuple[tuple[str, tuple[tuple[str, str], ...]], ...]
"""Labelled records of the names and defaults that a code's stored data omits. The core does not read them."""


class Code(msgspec.Struct, frozen=True, array_like=True):
    """The identity of a state machine's class, of the user's modules that it imports, and of what they run on.

    All ready-made classes are the same code, because feature levels cover their changes.
    """

    spec: str
    """The class, as `module:Class`."""
    id: str = ""
    """The fingerprint of the sources, by which people name the code; empty for a ready-made class."""
    logic: int = 0
    """A hash of the part that must be equal on all hosts: the class's own modules, and all functions and classes."""
    modules: tuple[tuple[str, int], ...] = ()
    """The name and hash of each module, sorted."""
    per_host: tuple[str, ...] = ()
    """The modules, libraries and files that differ between hosts. Only digests check those, as they check variables.

    In a node's own code, these are the parts that its operator has named.
    """
    environment: Surroundings | None = None
    """The libraries, the data files and the release's name. None below `RELEASE_0_6`, and outside a node."""
    former: Code | None = None
    """The identity that release 0.5.0 gives the same sources, if that is another. No log holds this field."""

    def __str__(self) -> str:
        return self.describe()

    def describe(self, package: str = "") -> str:
        """Name the class and its release: by the value of `--release`, or else by the `package` of the class."""
        text = f"{self.spec} ({self.id})" if self.id else self.spec
        name = dict(self.environment or ()).get(RELEASE) or package
        return f"{text} of release {name}" if name else text

    @property
    def id_of_all_hosts(self) -> str:
        """The name by which an operator approves this code once, whatever constants each host has."""
        return f"{self.logic:016x}"

    @property
    def parts(self) -> set[str]:
        """The names of the modules, and of the items of the environment."""
        return {name for name, _ in (*self.modules, *(self.environment or ()))}

    @property
    def details(self) -> set[str]:
        """The names of the environment's details."""
        return {name for name, _ in self.environment or () if name.startswith(DETAIL_PREFIXES)}

    def may_run(self, in_force: Code) -> bool:
        """Return whether a node with this code may run the entries of the code `in_force`."""
        if self.former is not None and in_force.environment is None and self.former.may_run(in_force):
            return True
        return self.logic == in_force.logic and self.differences(in_force) <= set(in_force.per_host)

    def differences(self, other: Code) -> set[str]:
        """Return the names of the parts that differ, or that only one of the two codes has."""
        return self.differing_modules(other) | self.differing_environment(other)

    def differing_modules(self, other: Code) -> set[str]:
        return {name for name, _ in set(self.modules) ^ set(other.modules)}

    def differing_environment(self, other: Code) -> set[str]:
        """Return the items that differ. An environment that is not named differs from none."""
        if self.environment is None or other.environment is None:
            return set()
        differing = {name for name, _ in set(self.environment) ^ set(other.environment)}
        return differing and differing - (self.details ^ other.details)

    def without(self, items: Collection[str]) -> Code:
        """Return this code without some items of its environment."""
        environment = self.environment and tuple(item for item in self.environment if item[0] not in items)
        return msgspec.structs.replace(self, environment=environment)

    def at_level(self, level: int) -> Code:
        """Return this code as the nodes of a feature level know it."""
        if level >= NAMES_DETAILS:
            return self
        if level >= RELEASE_0_6:
            return self.without(self.details)
        return msgspec.structs.replace(self.former or self, environment=None, per_host=self.per_host)


def common_code(codes: Sequence[Code], per_host: Iterable[str] = ()) -> Code:
    """Return a code that all `codes` may run. They have the same logic, and may also differ in `per_host`."""
    first = codes[0]
    assert all(code.logic == first.logic for code in codes), f"no code is common to {codes}"
    differing = {*per_host, *(name for code in codes for name in first.differences(code))}
    for one, other in combinations(codes[1:], 2):  # `first` may lack a detail in which two others differ
        differing |= one.differing_environment(other) & one.details
    return msgspec.structs.replace(first, per_host=tuple(sorted(differing)), former=None)


def short_name(part: str) -> str:
    """Return the module, library or file by which `--per-host` names a part of a code."""
    if part.startswith(DETAIL_PREFIXES):
        return part.partition(" of ")[2].partition(" ")[0]
    return part.removeprefix(FILE_PREFIX)


class Marked(msgspec.Struct, frozen=True, array_like=True):
    """The digests of a state right after the mark at `index`. A digest that is None is unknown."""

    index: Index
    results: int | None = None
    """The running digest. Its writes are not compared: `state` covers them, and other code may have replayed them."""
    state: int | None = None
    serializer: int = 0
    """A hash of the release, if the class has a ready-made base. States are comparable only if this is equal."""

    def difference(self, other: Marked) -> str:
        """Return "results" or "state" if these digests contradict those of the same mark in `other`, or else ""."""
        if self.index != other.index:
            return ""
        if self.results is not None and other.results is not None:
            if not have_same_results(self.results, other.results):
                return "results"
        return "state" if self.can_compare_state(other) and self.state != other.state else ""

    def can_compare_state(self, other: Marked) -> bool:
        """Return whether both have a digest of the state from the same serializer."""
        return self.serializer == other.serializer and None not in (self.state, other.state)


class Record(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """An entry that holds the digests of the last mark."""

    marked: Marked | None
    surroundings: Surroundings
    """Those of the leader, which may explain a difference."""


class Switch(Record, frozen=True, tag=1):
    """An entry from which on `code` runs. If the state has crossed to other code, a mark directly precedes it."""

    code: Code
    names: StoredNames = ()
    replayed: Marked | None = None
    """If `code` has run commands in place of the old code: the digests at the mark, as `code` holds the state."""


class Deployment(msgspec.Struct, frozen=True, array_like=True):
    """The code in force, as part of a group's replicated state."""

    code: Code
    since: Index
    """The index of the switch."""
    log_time: Micros
    """The time of the switch."""
    surroundings: Surroundings = ()
    """The surroundings in the last switch or record."""
    number: int = 1
    """The count of switches so far."""
    names: StoredNames = ()
    table_limit: int = 0
    """The bytes beyond which no command may grow the tables, because the disks are nearly full; 0 for no limit."""


def deployment_after(before: Deployment | None, entry: Entry, switch: Switch) -> Deployment:
    """Return the deployment that the switch in `entry` begins."""
    number = 1 if before is None else before.number + 1
    return Deployment(switch.code, entry.index, entry.log_time, switch.surroundings, number, switch.names)


def encode_record(record: Record) -> bytes:
    """Return the payload of a record or a switch."""
    return _LOGGED + msgspec.msgpack.encode(record)


def record_in(entry: Entry) -> Record | None:
    """Return the record or switch in an entry, or None for any other entry. Raises ValueError if it is malformed."""
    if entry.kind is not EntryKind.NO_OP:
        return None
    payload = entry.payload.removeprefix(NEW_HISTORY)
    return _decode_record(payload[len(_LOGGED) :]) if payload.startswith(_LOGGED) else None


def encode_table_limit(limit: int) -> bytes:
    """Return the payload that sets `Deployment.table_limit`."""
    return b"%s%d" % (_TABLE_LIMIT, limit)


def table_limit_in(entry: Entry) -> int | None:
    """Return the limit that an entry sets, or None for any other entry."""
    digits = entry.payload.removeprefix(_TABLE_LIMIT) if entry.kind is EntryKind.NO_OP else b""
    return int(digits) if digits.isdigit() and entry.payload.startswith(_TABLE_LIMIT) else None


_decode_record = msgspec.msgpack.Decoder(Record | Switch).decode


# -- messages between a group's leader and its followers


class Stage(IntEnum):
    """How far a replica's node is from running the group's commands."""

    RUNS = 0
    """The node has the code in force."""
    PREPARING = 1
    """The node has other code, and has yet to show that its class can take over the state."""
    READY = 2
    OUTDATED = 3
    """The node has other code, and was started before the last switch. It supports a switch, but never causes one."""
    FAILED = 4
    """The node's class cannot take over the state."""


class Evidence(msgspec.Struct, frozen=True):
    """What a node that does not run the code in force knows of the acknowledged state."""

    results_known_to: Index = 0
    """The last entry whose results the node has in its own records, or in a snapshot."""
    state_known_to: Index = 0
    """The last entry after which the node has a snapshot, or its own digest of the state."""
    is_complete: bool = False
    """Whether the node has certainly acknowledged nothing later, because it was stopped cleanly."""
    results_verified_to: Index = 0
    """The index up to which the results of the node's helper are known to be right."""
    state_verified_to: Index = 0
    is_exact: bool = False
    """Whether the helper has the sources, libraries, data files and release of the code in force."""


class CodeReport(msgspec.Struct, frozen=True):
    """What a follower tells its leader, repeatedly, for as long as the follower waits for something."""

    group: GroupId
    term: Term
    code: Code | None = None
    """The node's code. A node that runs the code in force sends it only for a while, to introduce itself."""
    stage: Stage = Stage.RUNS
    has_state: bool = True
    """Whether the node or its helper process follows the log with the code in force."""
    may_differ: bool = False
    """Whether the constants in which the node's code differs are known to belong to its host."""
    is_verified: bool = True
    """False while the replica needs a record to know that its replay was right."""
    marked: Marked | None = None
    crossed: EntryId | None = None
    """The mark whose state the node has stored, and has restored with its own class."""
    cannot_cross: EntryId | None = None
    """The mark at which the node has given up."""
    crossing_time: Micros = 0
    """How long the node's rehearsal took."""
    lacks_code: bool = False
    """Whether the node has no state because it cannot run the code in force, and not because a replay has differed."""
    is_founder: bool = False
    """Whether the group was formed with this node, so that whatever differs belongs to its host."""
    is_new: bool = False
    """Whether the node has started without entries of this group, and has never run them."""
    surroundings: int | None = None
    """A hash of the node's `Surroundings`, in an introduction."""
    evidence: Evidence | None = None
    """None from a node that runs the code in force."""
    table_limit: int = 0
    """The bytes of tables that the node's disk has space for, if that is scarce."""


class Crossing(msgspec.Struct, frozen=True):
    """A leader's request to hand the state at a mark to `code`. The leader appends nothing meanwhile."""

    at: EntryId
    code: Code
    marked: Marked | None = None
    """The leader's digests, once it has them."""
    has_snapshot: bool = False
    """Whether the leader has a snapshot at the mark, for nodes that cannot run the old code."""
    is_orphaned: bool = False
    """Whether no reachable node can run the old code."""
    acknowledged_to: Index | None = None
    """Without a node that runs the old code: the last entry that any node is known to have acknowledged."""
    witness: NodeId | None = None
    """The node that knows that entry."""
    is_complete: bool = False
    """Whether all voters were stopped cleanly, so that nobody has seen the outcome of a later entry."""


class CodeNotice(msgspec.Struct, frozen=True):
    """A leader's response to a `CodeReport`."""

    group: GroupId
    term: Term
    deployment: Deployment | None
    crossing: Crossing | None = None
    stage: Stage = Stage.RUNS
    """The receiver's stage, as far as the leader knows."""
    is_served: bool = True
    """False if the leader's own code is not in force. Every follower then reports."""
    listed: tuple[Index, int] = 0, 0
    """In group 0: an index that the leader has applied, and the number of changes of the group list by then."""
    has_helper: bool = False
    """Whether the leader stands by, and follows the log with the old code."""


class CodeStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The code of one replica, for operators."""

    in_force: str
    """The code that runs the group's commands; empty if the log names none."""
    since: Index
    since_time: Micros
    per_host: tuple[str, ...]
    own: str
    stage: str
    """The name of the node's `Stage`, in lower case."""
    waits_for: str
    """What keeps a deployment from finishing. Only the leader knows."""
    progress: str = ""
    """How much of a table a standby has converted, while that goes on."""


def format_names(names: Collection[str], limit: int = 5) -> str:
    """Format the names of a code's parts for a message, as in `shop, shop.rates and 3 more`."""
    omitted = len(names) - limit
    return ", ".join(sorted(names)[:limit]) + (f" and {omitted} more" if omitted > 0 else "")
