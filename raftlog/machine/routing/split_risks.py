"""Describes what splitting a state machine into shards would break, from a trial or from a call's arguments."""

from collections.abc import Iterable
from functools import cache
from typing import Final, NamedTuple

import msgspec

from raftlog.core.ids import META_GROUP, GroupId, Micros
from raftlog.machine.method import Call
from raftlog.machine.routing.division import attributes_marked
from raftlog.machine.routing.sharding import MalformedCall, fits_any_shard, shard_of
from raftlog.machine.saving.marks import ByKey
from raftlog.machine.shard_key import NotShardable
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods

MAX_CLIENTS: Final = 5
"""The max number of clients that a finding names."""
BREAKING_KINDS: Final = frozenset(("rejected", "other_shard", "all_entries", "timer", "copied", "result"))
"""The kinds of risks with which a call would fail or go wrong, and which therefore stop a split.

`no_key` is not among them: a correct caller of `call_all_shards` shows it too, and any other caller gets an error.
"""


class Risk(NamedTuple):
    """A way in which a method or feature would fail, or change its meaning, after a split."""

    subject: str
    """The method or feature."""
    kind: str
    """A stable name for scripts, such as `rejected`."""
    text: str
    """A sentence that continues the subject, with an example and advice."""

    def __str__(self) -> str:
        return f"{self.subject} {self.text}"


PIPELINES: Final = Risk(
    "Client.pipeline()",
    "feature",
    "stops with an error during the split, and then takes the commands of only one shard",
)
GROUP_NUMBERS: Final = Risk(
    "Client(group=...)",
    "feature",
    "fails after the split: name the state machine instead",
)
BOUND_SESSIONS: Final = Risk(
    "a session that owns data",
    "feature",
    "exists once in each shard: its data is released shard by shard, and a later session has another id in each",
)
EVENT_ORDER: Final = Risk(
    "a handler or subscription",
    "feature",
    "gets events in order only within each shard, and no longer across all keys",
)
CLIENTS_NEED_KEYS: Final = (
    "Python clients choose the shard with their own copy of the class: a client whose class lacks the shard keys "
    "(shard_by) will fail, so update all clients first"
)
"""A risk that no node can check, because a call does not show its sender's class."""


class Finding(msgspec.Struct, kw_only=True):
    """A `Risk` that live calls have shown."""

    subject: str
    kind: str
    text: str
    count: int = 0
    clients: tuple[str, ...] = ()
    last_at: Micros = 0
    """The wall clock time of the last occurrence."""
    group: GroupId = META_GROUP
    is_replicated: bool = False
    """Whether every replica of the group counts the same calls, because they are in the log."""

    def __str__(self) -> str:
        times = "once" if self.count == 1 else f"{self.count:,} times"
        return (
            f"{self.subject} {self.text} ({times}{' from ' if self.clients else ''}{'; '.join(self.clients)})"
        )

    def add(self, count: int, clients: Iterable[str], at: Micros) -> None:
        """Count further occurrences."""
        self.count += count
        self.clients = tuple(filter(None, dict.fromkeys((*self.clients, *clients))))[:MAX_CLIENTS]
        self.last_at = max(self.last_at, at)


def merge_findings(findings: Iterable[Finding]) -> list[Finding]:
    """Combine the findings of all nodes and groups into one finding for each subject and kind."""
    merged: dict[tuple[str, str], Finding] = {}
    counted: dict[tuple[str, str, GroupId], int] = {}
    for finding in findings:
        key, count = (finding.subject, finding.kind), finding.count
        if finding.is_replicated:
            earlier = counted.get((*key, finding.group), 0)
            count = max(count - earlier, 0)
            counted[*key, finding.group] = earlier + count
        total = merged.setdefault(key, msgspec.structs.replace(finding, count=0))
        total.add(count, finding.clients, finding.last_at)
    return list(merged.values())


def subject_of(objection: str) -> str:
    """Return the method or attribute with which an objection to a split begins, such as `Bank.give`."""
    return objection.partition(" ")[0]


def routing_risk(machine: type[StateMachine], call: Call, body: bytes, shards: int) -> Risk | None:
    """Return why a client's call would not reach one shard or keep its meaning, or None."""
    try:
        shard = shard_of(call, body, shards)
    except MalformedCall:
        return None
    except NotShardable as error:
        return Risk(call.where, "rejected", f"would be rejected: {error}")
    if shard is None and not (call.is_query and call.merge) and not fits_any_shard(call, body):
        return Risk(call.where, "no_key", "has no shard key: use call_all_shards, or name a shard")
    if is_ready_made(machine, call) and call.ids[0] in varying_names(machine):
        return Risk(
            call.where,
            "varies",
            "uses versions, which will be valid only for keys with the same {tag}: see `raftlog docs splitting`",
        )
    return None


def own_calls(machine: type[StateMachine]) -> list[Call]:
    """Return the commands and queries of a class, except those of ready-made state machines."""
    methods = machine_methods(machine).values() if issubclass(machine, Machine) else ()
    return [method.call for method in methods if not is_ready_made(machine, method.call)]


def keyed_attributes(machine: type[StateMachine]) -> list[str]:
    """Return the attributes whose keys must be in the right shard, and which the user's own methods could change."""
    return (
        [*attributes_marked(machine, ByKey), *getattr(machine, "_keyed_state", ())]
        if own_calls(machine)
        else []
    )


def is_ready_made(machine: type[StateMachine], call: Call) -> bool:
    """Return whether a class has a method from a ready-made state machine, whose division is known to be right."""
    return getattr(getattr(machine, call.ids[0], None), "__module__", "").startswith("statemachines.")


@cache
def varying_names(machine: type[StateMachine]) -> frozenset[str]:
    """Return the methods and attributes that a class and its bases list in `varies_with_shards`."""
    return frozenset(name for base in machine.__mro__ for name in vars(base).get("varies_with_shards", ()))
