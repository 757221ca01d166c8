"""Compares a replay with the records of the result log, and describes the first difference.

`ReplayCheck` does this for a node's own replay. The upgrade check does it with the previous class, in a subprocess.
"""

import struct
from collections.abc import Mapping, Sequence
from operator import attrgetter
from zlib import crc32

import msgspec

from raftlog.core.digests import Unreproduced, have_same_results
from raftlog.core.entry import Entry, EntryKind, decode_commands
from raftlog.core.ids import EntryId, Index, Micros
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.state_parts import AttributeDigest, digest_attributes
from raftlog.machine.code.fingerprint import own_fingerprint
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import StateMachine
from raftlog.node.results.digest_budget import digest_cost
from raftlog.storage.result_log import GroupRecords, Header, ResultRecord

_MAX_EXTRA_COST: Micros = 1_000_000
"""How long a replay may spend on digests of states other than the last. Those only narrow down the first command."""
_MAX_CHANGES = 8
_MAX_NAMED_COMMANDS = 16
_body = attrgetter("body")


class Mismatch(msgspec.Struct, frozen=True):
    """The first point at which a replay differs from the records."""

    recorded: Unreproduced
    text: str
    is_of_writes: bool = False
    """Whether only the writes differ, and no result, event or timer."""


class OtherHistory(Exception):
    """The records belong to other entries than the log has, as after a salvage."""


class ExpectedResults:
    """The records that a replay has yet to reach. Entries must be compared in order, but any may be left out."""

    def __init__(self, applier: Applier, records: GroupRecords, start: Index, *codes: int | None) -> None:
        """Expect `records` after the index `start`. Of their states, only those with these `codes` are expected."""
        self._applier = applier
        self._entries = records.pop_entries()
        self._next = next(self._entries, None)
        self.results_equal_at = self.state_equal_at = start
        self.compares_writes = True
        """False if other code stands in for the code that has left the records."""
        states = [
            state
            for state in sorted(records.states, key=attrgetter("index"))
            if state.index > start and state.code in codes
        ]
        self.states: dict[Index, int] = {}
        """The recorded digests of the attributes, by the indexes at which to compare them."""
        cost = 0
        for state in () if records.header.queries_write else states:
            cost += digest_cost(state.size)
            if cost <= _MAX_EXTRA_COST or state is states[-1]:
                self.states[state.index] = state.digest

    def compare(
        self,
        entry: Entry,
        results: Sequence[Result],
        digest: int,
        state: AttributeDigest | None,
        faults: Mapping[tuple[Index, int], str],
    ) -> Mismatch | None:
        """Compare an applied entry. `state` is needed at the indexes in `states`, and `faults` describes exceptions.

        Raises:
            OtherHistory: another entry was recorded at this index.
        """
        while self._next is not None and self._next.index < entry.index:
            self._next = next(self._entries, None)
        if (record := self._next) is not None and record.index == entry.index:
            if record.term != entry.term:
                raise OtherHistory(f"{entry.id} was recorded as {EntryId(record.term, record.index)}")
            if not have_same_results(record.digest, digest):
                text = self._describe(entry, results, record, faults)
                return Mismatch(Unreproduced(entry.index, record.digest), text)
            if record.digest != digest and self.compares_writes:
                text = f"{self._commands_since(self.results_equal_at, entry)} now writes another value"
                return Mismatch(Unreproduced(entry.index, record.digest), text, is_of_writes=True)
            self.results_equal_at = entry.index
        if (expected := self.states.pop(entry.index, None)) is not None:
            if state is None or state.digest != expected:
                outcome = "a state that cannot be serialized" if state is None else "another state"
                subject = self._commands_since(self.state_equal_at, entry)
                return Mismatch(
                    Unreproduced(entry.index, expected, is_state=True), f"{subject} now leaves {outcome}"
                )
            self.state_equal_at = entry.index
        return None

    def apply(self, entry: Entry, faults: Mapping[tuple[Index, int], str]) -> Mismatch | None:
        """Apply an entry outside a node, and compare it. The records of another history are ignored."""
        applier = self._applier
        results = applier.apply(entry)
        state = (
            applier.run_isolated(digest_attributes, applier.machine) if entry.index in self.states else None
        )
        try:
            return self.compare(entry, results, applier.digest, state, faults)
        except OtherHistory:
            self._next, self.states = None, {}
            return None

    def _describe(
        self,
        entry: Entry,
        results: Sequence[Result],
        record: ResultRecord,
        faults: Mapping[tuple[Index, int], str],
    ) -> str:
        is_exact = len(results) == 1 or bool(record.checksums)
        if self.results_equal_at < entry.index - 1 or not is_exact:
            return f"{self._commands_since(self.results_equal_at, entry)} now has another outcome"
        before, now = record.checksums, result_checksums(results)
        ordinals = (at // 4 for at, (old, new) in enumerate(zip(before, now, strict=False)) if old != new)
        ordinal = next(ordinals, None) if len(results) > 1 else 0
        if ordinal is None:
            return f"{self._commands_since(entry.index - 1, entry)} now has other events or timers"
        if results[ordinal].kind is Kind.FAULT:
            return describe_fault(self._applier, entry, ordinal, faults)
        return f"{name_command(self._applier, entry, ordinal)} now has another result, event or timer"

    def _commands_since(self, equal_at: Index, entry: Entry) -> str:
        """Name the commands after the index `equal_at`, up to and including `entry`."""
        count = len(decode_commands(entry.payload)) if entry.kind is EntryKind.COMMANDS else 0
        if not count:
            is_alone = equal_at == entry.index - 1
            return (
                f"entry {entry.index}" if is_alone else f"one of the entries {equal_at + 1} to {entry.index}"
            )
        last = name_command(self._applier, entry, count - 1)
        if equal_at == entry.index - 1 and count == 1:
            return last
        return f"a command from {equal_at + 1}.0 up to {last}"


def expected_of(applier: Applier, records: GroupRecords, start: Index) -> ExpectedResults | None:
    """Return what a replay after the index `start` must reproduce, or None if the records do not bind that replay."""
    header = records.header
    current = deliberate_part(header, applier)
    # Once the log names its code, a changed class replays nothing, and the records bind the code that does.
    if header.first_code is not None and applier.gate.checks_code:
        current = msgspec.structs.replace(header, skipped=current.skipped)
    if not header.epoch or header.is_fetching or current != header:
        return None
    # A snapshot after a fault that nobody has accepted is the earlier release's, from after a rollback.
    if start < header.since or (header.fault and start >= header.fault_index):
        return None
    return ExpectedResults(
        applier, records, start, applier.class_versions.code, applier.gate.deployed_origin.code
    )


def record_of(entry: Entry, results: Sequence[Result], digest: int, *, is_ready_made: bool) -> ResultRecord:
    """Return the record of an applied entry. The fast commands of ready-made classes are not named in large entries."""
    has_checksums = len(results) > 1 and not (is_ready_made and len(results) > _MAX_NAMED_COMMANDS)
    return ResultRecord(entry.index, entry.term, digest, result_checksums(results) if has_checksums else b"")


def result_checksums(results: Sequence[Result]) -> bytes:
    return struct.pack(f"<{len(results)}I", *map(crc32, map(_body, results)))


def deliberate_part(header: Header, applier: Applier) -> Header:
    """Return the header with what an operator changes on purpose: the user's class, and the skipped commands.

    Records bind a replay only while these are the same. A ready-made class comes with the release, and must not
    change its results.
    """
    sources, variant = class_identity(applier.class_versions.newest)
    return msgspec.structs.replace(header, sources=sources, variant=variant, skipped=applier.skipped)


def class_identity(machine: type[StateMachine]) -> tuple[str, str]:
    """Return the `sources` and the `variant` of the headers that a class writes."""
    sources = own_fingerprint(machine)
    return sources, f"{machine.__qualname__} {machine.version}" if sources else ""


def name_command(applier: Applier, entry: Entry, ordinal: int) -> str:
    return f"command {entry.index}.{ordinal} ({applier.method_of(decode_commands(entry.payload)[ordinal])})"


def describe_fault(
    applier: Applier, entry: Entry, ordinal: int, faults: Mapping[tuple[Index, int], str]
) -> str:
    return f"{name_command(applier, entry, ordinal)} now raises {faults.get((entry.index, ordinal), 'an exception')}"


def describe_changes(before: Mapping[str, str], now: Mapping[str, str]) -> str:
    """Return a sentence about what differs between two `Header.surroundings`. A value with `#` is only a hash."""
    changes = [
        name if "#" in f"{old}{new}" else f"{name} from {old or 'none'} to {new or 'none'}"
        for name in sorted({*before, *now})
        if (old := before.get(name, "")) != (new := now.get(name, ""))
    ]
    if not changes:
        return (
            "No change of a version, environment variable or data file was found: the class may read something else, "
            "may not be deterministic, or may change its state in a query"
        )
    more = f" and {len(changes) - _MAX_CHANGES} more" if len(changes) > _MAX_CHANGES else ""
    return f"Changed since: {', '.join(changes[:_MAX_CHANGES])}{more}"
