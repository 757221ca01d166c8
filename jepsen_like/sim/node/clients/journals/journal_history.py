"""What clients have seen of the journals, and its comparison with the logs (G14, G16, G17, G19).

A journal only grows and its values are unique, so linearizability needs no search: all observations must agree with
the final journal, and each call must come after the length that was known when the call began.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from copy import copy
from dataclasses import dataclass
from typing import Literal

from xxhash import xxh64_intdigest

from jepsen_like.sim.machines.combined import BilledJournals
from jepsen_like.sim.machines.journals import EARLY, NAME, ROLLED_BACK, Journals
from jepsen_like.sim.node.clients.callers import Caller
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.world import World
from jepsen_like.sim.verdict import Violation
from raftlog.core.ids import Micros
from raftlog.core.topology import machine_name_in

ALL_SHARDS = ""
"""The key of a `Write` that marks every shard."""


@dataclass(slots=True)
class Write:
    """A command that stores a unique value, with all its repetitions."""

    key: str
    value: str
    after: int
    """The journal's known length when the command was first sent."""
    due: Micros = 0
    """For a timer: the earliest time at which the value may appear."""
    outcome: Literal["failed", "unknown", "acknowledged"] = "failed"
    """For a draft, `acknowledged` means that the value must stay, even if its command has raised."""

    @property
    def oracle(self) -> str:
        return "G17" if self.due else "G14"


class JournalHistory:
    """The writes of all clients, and the values that results and events have shown."""

    def __init__(self) -> None:
        self.writes: dict[str, Write] = {}
        self.drafts: list[Write] = []
        """The commands that store a draft and may then fail, as they were sent. One client sends all that stay."""
        self.lengths: Counter[str] = Counter()
        """The greatest length that any client has seen of each journal."""
        self._seen: dict[tuple[str, int], tuple[str, Micros]] = {}
        """The value at each place of a journal, counted from 1, and when a client first saw it."""

    def new_write(self, key: str, due: Micros = 0) -> Write:
        value = f"v{len(self.writes)}"
        self.writes[value] = Write(key, value, self.lengths[key], due)
        return self.writes[value]

    def new_draft(self, key: str) -> Write:
        self.drafts.append(Write(key, f"d{len(self.drafts)}", 0))
        return self.drafts[-1]

    def check_drafts(self, key: str, found: Sequence[str]) -> None:
        """Check that a key has exactly the drafts that were not undone, in order, and perhaps the unknown ones."""
        drafts = [draft for draft in self.drafts if draft.key == key]
        unknown = {draft.value for draft in drafts if draft.outcome == "unknown"}
        kept = [draft.value for draft in drafts if draft.outcome == "acknowledged"]
        if [value for value in found if value not in unknown] != kept or len(set(found)) < len(found):
            raise Violation("F6", f"{key} has the drafts {found}, and the model {kept}")

    def observe(self, key: str, place: int, value: str, now: Micros) -> None:
        """Check and record a value that a client has found at a place of a journal."""
        if value == ROLLED_BACK:
            raise Violation("F6", f"a failed command has left a row, an event or a timer of {key}")
        if value == EARLY or now < self.writes[value].due:
            raise Violation("G17", f"a timer of {key} has run early")
        known, _ = self._seen.setdefault((key, place), (value, now))
        if known != value:
            raise Violation("G14", f"value {place} of {key} is both {known} and {value}")
        self.lengths[key] = max(self.lengths[key], place)

    def observe_read(self, key: str, values: Sequence[str], min_length: int, now: Micros) -> None:
        if len(values) < min_length:
            raise Violation("G14", f"a stale read of {key} returns {len(values)} of {min_length} values")
        for place, value in enumerate(values, 1):
            self.observe(key, place, value, now)

    def length_at(self, key: str, time: Micros) -> int:
        """Return the greatest length that any client had seen of a journal by a time."""
        return max(
            (place for (of, place), (_, at) in self._seen.items() if of == key and at <= time), default=0
        )

    def unseen_timers(self) -> list[Write]:
        """Return the acknowledged timers whose values no client has seen."""
        seen = {value for value, _ in self._seen.values()}
        timers = (write for write in self.writes.values() if write.due and write.outcome == "acknowledged")
        return [write for write in timers if write.value not in seen]

    def check_contains(self, oracle: str, journals: Mapping[str, Sequence[str]], seen_by: Micros) -> None:
        """Check that the journals have no value twice, and every value that clients had seen by a time."""
        for key, values in journals.items():
            if len(set(values)) < len(values):
                raise Violation(oracle, f"{key} has a value twice: {values}")
        for (key, place), (value, seen_at) in self._seen.items():
            if seen_at <= seen_by and value not in journals.get(key, ())[place - 1 : place]:
                raise Violation(
                    oracle, f"value {place} of {key} was {value}, and is lost: {journals.get(key)}"
                )

    def check_logs(self, world: World) -> None:
        """Replay the serving groups, and compare their states with the outcomes and observations of all calls."""
        journals: dict[str, list[str]] = {}
        for group in serving_groups(world):
            state = final_state(group)
            if foreign := [key for key in (*state.journals, *state.holders) if not has_key(group, key)]:
                raise Violation("G16", f"group {group.id} has {foreign}, which belong to other shards")
            journals |= state.journals
            for key in sorted({draft.key for draft in self.drafts if has_key(group, draft.key)}):
                assert isinstance(state, BilledJournals), "only combined plans have drafts"
                self.check_drafts(key, state.drafts.get(key, []))
            for write in self.writes.values():
                if write.key == ALL_SHARDS:
                    _check_write(write, state.marks, f"the marks of group {group.id}")
        for write in self.writes.values():
            if write.key != ALL_SHARDS:
                _check_write(write, journals.get(write.key, []), write.key)
                if write.due and write.outcome == "acknowledged":
                    world.trace.count("event/timer-ran")
        self.check_contains("G14", journals, world.loop.micros)


def serving_groups(world: World) -> Iterator[SimGroup]:
    """Yield the groups of the journals whose children have not started."""
    for group in world.live_groups:
        name = world.plan.machine if group.listed is None else machine_name_in(group.listed.name)
        if name == NAME and group.split is None:
            yield group


def reachable_keys(caller: Caller, keys: Sequence[str]) -> list[str]:
    """Return the keys that a caller can use. A probe reaches only the groups on its node."""
    host = caller.probed_host
    groups = [
        group for group in serving_groups(caller.world) if host is None or host.id in group.membership.ids
    ]
    return [key for key in keys if any(has_key(group, key) for group in groups)]


def calling_by_name(caller: Caller) -> Caller:
    """Return a caller of the journals, because group 0 may be a key-value store too."""
    named = copy(caller)
    named.client = caller.client.machine(NAME)
    return named


def has_key(group: SimGroup, key: str) -> bool:
    """Return whether a key belongs to a group. The hash follows the manual, and does not share the client's code."""
    listed = group.listed
    return listed is None or xxh64_intdigest(key.encode()) % (listed.shards or 1) == listed.shard


def final_state(group: SimGroup) -> Journals:
    """Return the state that a group's committed log gives."""
    applier = group.new_applier()
    for entry in group.committed_log():
        applier.apply(entry)
    assert isinstance(applier.machine, Journals), f"group {group.id} runs {applier.machine.name}"
    return applier.machine


def _check_write(write: Write, values: Sequence[str], where: str) -> None:
    count = values.count(write.value)
    if count not in {"failed": (0,), "unknown": (0, 1), "acknowledged": (1,)}[write.outcome]:
        raise Violation(write.oracle, f"{write.value} ({write.outcome}) is {count} times in {where}")
    if write.value in values[: write.after]:
        raise Violation(write.oracle, f"{write.value} precedes values that {where} had before it was sent")
