"""Divides a disposable state as a split would, and verifies the children: on a node, and in `check_machine`.

Three kinds of evidence show a wrong division:

- A keyed or merged query returns another result. A class lists intended changes in `varies_with_shards`.
- A shard still has the data of other shards' keys.
- A recent command, repeated in its shard, stores a `ByKey` entry that belongs to another shard.

A `Copied` attribute that such a command changes is only a warning: it may be a total, or a counter for each shard.
"""

import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from time import thread_time
from typing import Any, Final
from uuid import UUID

import msgspec

from raftlog.checks.command_log import CommandLog, entry_for
from raftlog.checks.formatting import call_text, short_repr
from raftlog.checks.generate.state_queries import queries_for
from raftlog.core.entry import Command, encode_commands
from raftlog.core.ids import GroupId
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.children import ChildState, Division
from raftlog.machine.division import NotDivisible, attributes_marked, has_hook, why_not_divisible
from raftlog.machine.method import Call
from raftlog.machine.result import Kind, Result
from raftlog.machine.saving.marks import ByKey, Copied
from raftlog.machine.serialization import USER_ERRORS
from raftlog.machine.shard_key import NotShardable, shard_of_key
from raftlog.machine.sharding import (
    MalformedCall,
    call_in,
    fits_any_shard,
    keys_of,
    merge_results,
    shard_of,
    why_not_shardable,
)
from raftlog.machine.state_machine import MACHINE, AnswerBeside, AnswerLater, StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.machine.values.object_fields import field_names
from raftlog.util.text import describe_error

_MAX_PROBES: Final = 1000
_MAX_RESULT_BYTES: Final = 32 << 20
_MAX_REPEATED: Final = 300
"""The max number of recent commands that run again."""
_NODE_SECONDS: Final = 3.0
"""The processor time for the parent's queries on a node, and again for repeating commands."""
_CHECKED_SHARDS: Final = 6
"""Enough shards that `keep_keys` runs twice for some."""
_ADVICE: Final = (
    "check that each ByKey attribute is keyed by the shard key, that no total is Copied, and that keep_keys keeps "
    "exactly the data of its own keys. If the change is intended, set varies_with_shards = ({name!r},) in the class"
)


class DivisionWarning(UserWarning):
    """A state divides in a way that is probably not intended."""


class DivisionReport(msgspec.Struct, frozen=True):
    """The outcome of a dry run."""

    problem: str = ""
    """Why the state must not be split; empty if the dry run found nothing."""
    warnings: tuple[str, ...] = ()
    sizes: tuple[int, ...] = ()
    """The bytes of each child's snapshot, in the order of the shards. Empty if the division failed."""
    seconds: float = 0.0
    """The processor time of the division, without the verification."""
    size: int = 0
    """The bytes of the parent's snapshot."""


def dry_run_division(
    copy: Applier,
    children: Mapping[int, GroupId],
    shards: int,
    recent: Sequence[bytes],
    *,
    clock: Callable[[], float] = thread_time,
) -> DivisionReport:
    """Divide a state into `children`, which are keyed by their numbers among all `shards`, and verify the result.

    This destroys `copy`. `recent` has the bodies of recent commands, oldest first. Only a sample of the keys is
    verified, so a report without a problem is no proof. `clock` returns seconds, and limits the sample.
    """
    try:
        return _DryRun(copy, children, shards, clock).run(recent)
    except NotDivisible as error:
        return DivisionReport(str(error))


def find_division_problem(
    machine: type[StateMachine],
    logs: Iterable[CommandLog],
    queries: Sequence[bytes],
    *,
    on_warning: Callable[[str], None] = lambda text: None,
) -> str:
    """Divide the states in the middle and at the end of each log, and return the first problem, or "".

    `on_warning` receives the warnings about `Copied` attributes, possibly several times each.
    """
    if problem := why_not_shardable(machine) or why_not_divisible(machine):
        return problem
    children = {shard: GroupId(shard + 1) for shard in range(_CHECKED_SHARDS)}
    for log in logs:
        usable = [number for number, body in enumerate(log.commands) if _is_shardable(machine, body)]
        for numbers in (usable[: len(usable) // 2], usable):
            commands = [log.commands[number] for number in numbers]
            parent = Applier(machine)
            for entry in CommandLog(commands, log.times and [log.times[n] for n in numbers]).entries(
                machine.version
            ):
                parent.apply(entry)
            with suppress(NotDivisible):  # a class may reject some of its states
                dry_run = _DryRun(parent, children, _CHECKED_SHARDS, lambda: 0.0)
                if problem := dry_run.run(commands, queries).problem:
                    return (
                        f"in a split into {_CHECKED_SHARDS} shards after {len(commands)} commands, {problem}"
                    )
                for warning in dry_run.changed_copies.values():
                    on_warning(warning)
    return ""


class _Probe(msgspec.Struct):
    """A query with its results before and after the division."""

    call: Call
    body: bytes
    shard: int | None
    """None for a merged query."""
    before: Result
    depends_on_key: bool
    """Whether the parent has another result for an unused key."""
    after: dict[int, Result] = {}
    """The results of the shards that a client would ask."""
    copies: int = 0
    """The number of other shards that return `before`."""


class _DryRun:
    """One division with its verification. Only one child is restored at a time."""

    def __init__(
        self, parent: Applier, children: Mapping[int, GroupId], shards: int, clock: Callable[[], float]
    ) -> None:
        if problem := why_not_divisible(type(parent.machine)):
            raise NotDivisible(problem)
        self._parent = parent
        self._class = type(parent.machine)
        self._children = children
        self._shards = shards
        self._clock = clock
        self._warnings: dict[str, str] = {}
        """One warning for each subject."""
        self._varying = {
            name for base in self._class.__mro__ for name in vars(base).get("varies_with_shards", ())
        }
        self._copied = [name for name in attributes_marked(self._class, Copied) if name not in self._varying]
        self.changed_copies: dict[str, str] = {}
        """A warning for each `Copied` attribute that a command with a key has changed."""

    def run(self, recent: Sequence[bytes], queries: Sequence[bytes] = ()) -> DivisionReport:
        parent, seconds = self._parent, 0.0
        states: dict[GroupId, ChildState] = {}
        parent.rewind_as_child(parent.group)  # drops the unhandled events, for which a real split waits
        commands = self._route(recent)[-_MAX_REPEATED:]
        self._warn_of_timers()
        try:
            pieces = list(parent.write(parent.capture()))
            probes = list(islice(self._probe_parent(commands, queries), _MAX_PROBES))
            parent.reset()
            division = Division(self._children, self._shards)
            for part in division.parts:
                copy = self._restore(parent.group, pieces)  # not timed, because a node forks instead
                began = self._clock()
                states |= {child.group: child for child in division.of_copy(copy, part)}
                seconds += self._clock() - began
            problem = next(self._find_problems(states, probes, commands), "")
        except NotDivisible:
            raise
        except USER_ERRORS as error:
            problem = (
                f"dividing or restoring the state raised {describe_error(error)}: fix keep_keys or the marks"
            )
            return DivisionReport(problem, tuple(self._warnings.values()))
        sizes = tuple(sum(map(len, states[group].pieces)) for _, group in sorted(self._children.items()))
        warnings = *self._warnings.values(), *self.changed_copies.values()
        return DivisionReport(problem, warnings, sizes, seconds, sum(map(len, pieces)))

    # -- before the division

    def _route(self, recent: Sequence[bytes]) -> list[tuple[int, bytes]]:
        """Return the commands that belong to one child, each with its shard, and warn of those without a shard."""
        routed = []
        for body in recent:
            try:
                call = call_in(self._class, body)
            except MalformedCall:
                continue
            try:
                shard = shard_of(call, body, self._shards)
            except MalformedCall:
                continue
            except NotShardable as error:
                self._warnings[call.where] = f"a recent call of {call.where} would be rejected: {error}"
                continue
            if shard is not None and shard in self._children:
                routed.append((shard, body))
            elif shard is None and not fits_any_shard(call, body):
                self._warnings[call.where] = (
                    f"a recent call of {call.where} has no shard key: use call_all_shards, or name a shard"
                )
        return routed

    def _warn_of_timers(self) -> None:
        counts = Counter[Call]()
        for timer in self._parent.timers.in_order():
            with suppress(NotShardable):  # the division reports such a timer
                call = call_in(self._class, timer.call)
                if call.shard_rule is None or not call.shard_rule.paths:
                    counts[call] += shard_of(call, timer.call, self._shards) is None
        for call, count in counts.items():
            method = getattr(self._class, call.ids[0], None)
            if count and not getattr(method, "__module__", "").startswith("statemachines."):
                self._warnings[f"timer {call.where}"] = (
                    f"timers for {call.where} ({count:,} pending) have no shard key, so each will run in every new "
                    "shard: add shard_by to the method if it must run once"
                )

    def _probe_parent(
        self, commands: Sequence[tuple[int, bytes]], given: Sequence[bytes]
    ) -> Iterator[_Probe]:
        parent, machine = self._parent, self._parent.machine
        assert isinstance(machine, Machine), "only a `Machine` is divisible"
        calls = [
            method.call
            for name, method in machine_methods(type(machine)).items()
            if name not in self._varying
        ]
        calls = [call for call in calls if call.is_query and (call.shard_rule or call.merge)]
        if not calls:
            self._warnings["queries"] = (
                f"{machine.name} has no query with shard_by or merge, so no results were compared"
            )
        keys = [key for _, body in commands for key in keys_of(call_in(self._class, body), body)]
        queries = [(method.call, body) for body in given if (method := machine.method_in(body))]
        deadline, size = self._clock() + _NODE_SECONDS, 0
        for number, (call, body) in enumerate([*queries, *queries_for(machine, calls, keys)]):
            if number >= len(calls) and (self._clock() > deadline or size > _MAX_RESULT_BYTES):
                return
            try:
                shard = shard_of(call, body, self._shards)
            except NotShardable:
                continue
            if call not in calls or (call.merge is None if shard is None else shard not in self._children):
                continue
            # A query may read a clock, or reject arguments that no client would send.
            if (before := _ask(parent, body)).kind in (Kind.OK, Kind.ERROR) and before == _ask(parent, body):
                size += len(before.body)
                depends = shard is not None and before != _ask(parent, _with_unused_keys(call, body))
                yield _Probe(call, body, shard, before, depends)

    # -- after the division

    def _find_problems(
        self,
        states: Mapping[GroupId, ChildState],
        probes: Sequence[_Probe],
        commands: Sequence[tuple[int, bytes]],
    ) -> Iterator[str]:
        for shard, group in sorted(self._children.items()):
            child = self._restore(group, states[group].pieces)
            for probe in probes:
                if probe.shard in (None, shard):
                    probe.after[shard] = _ask(child, probe.body)
                else:
                    probe.copies += _ask(child, probe.body) == probe.before
            yield from self._find_misplaced(child, shard, [body for own, body in commands if own == shard])
        for probe in probes:
            yield from self._compare(probe)
        if has_hook(self._class):
            yield from self._find_leftovers(probes, [body for _, body in commands])
        if self._copied:  # a total may count only new keys, and the children have seen these commands before
            self._parent.reset()
            self._repeat(self._parent, [body for _, body in commands])

    def _find_misplaced(self, child: Applier, shard: int, commands: Sequence[bytes]) -> Iterator[str]:
        """Repeat a shard's commands, and report the `ByKey` entries that they store under keys of other shards."""
        names = attributes_marked(self._class, ByKey) if commands else ()
        earlier = {name: set(getattr(child.machine, name, None) or ()) for name in names}
        self._repeat(child, commands if names or self._copied else ())
        for name in names:
            for key in getattr(child.machine, name, None) or ():
                if key not in earlier[name] and (own := shard_of_key(key, self._shards)) != shard:
                    yield (
                        f"{self._class.__name__}.{name} is marked ByKey, but a command of shard {shard} stores the key "
                        f"{short_repr(key)} of shard {own} there: key it by the shard key, or divide it in keep_keys"
                    )

    def _compare(self, probe: _Probe) -> Iterator[str]:
        call, results = probe.call, list(probe.after.values())
        if probe.shard is not None:
            # A generated call may pair a key with another key's data, as in `order(user, id)`.
            is_foreign = probe.copies and not probe.depends_on_key and not _takes_only_key(call)
            if is_foreign or results[0] == probe.before:
                return
            before, after = _value_of(call, probe.before), _value_of(call, results[0])
        else:
            before, after = _merged(probe, [probe.before]), _merged(probe, results)
            # The order of the shards may break a tie.
            orders = (
                [*results[at:], *results[:at]] for at, each in enumerate(results) if each == probe.before
            )
            if isinstance(before, _Failure) or any(
                _is_equivalent(before, _merged(probe, order)) for order in orders
            ):
                return
        if _is_equivalent(before, after):
            return
        change = (
            f"{call_text(self._parent.machine, probe.body)} returns {short_repr(before)} before the split and "
            f"{short_repr(after)} after it"
        )
        if probe.shard is None and _is_equivalent(before, after, any_selection=True):
            self._warnings[call.where] = (
                f"{change}: make sure that only ties or the order of the keys cause this"
            )
        else:
            yield f"{change}: {_ADVICE.format(name=call.ids[0])}"

    def _find_leftovers(self, probes: Sequence[_Probe], commands: Sequence[bytes]) -> Iterator[str]:
        """Report the queries that find the data of each key in other shards too."""
        blank = self._parent
        with_data = [
            (probe, initial)
            for probe in probes
            if probe.depends_on_key and (initial := _ask(blank, probe.body)) != probe.before
        ]
        divided = {probe.call for probe, _ in with_data if not probe.copies}
        leftovers = [(probe, initial) for probe, initial in with_data if probe.call not in divided]
        # A hook may copy a table on purpose, but not a table that commands with a key write to.
        self._repeat(blank, commands if leftovers else ())
        for probe, initial in leftovers:
            text = f"other shards also keep the data of {call_text(blank.machine, probe.body)}"
            if _ask(blank, probe.body) != initial:
                yield f"{text}: keep_keys must remove the keys that it does not own, and call an inherited keep_keys"
            elif not attributes_marked(self._class, Copied):
                self._warnings[probe.call.where] = f"{text}: remove the data in keep_keys, or mark it Copied"

    def _restore(self, group: GroupId, pieces: Sequence[bytes]) -> Applier:
        applier = Applier(self._parent.class_versions.make, group=group, checks_code=False)
        applier.restore(pieces)
        return applier

    def _repeat(self, applier: Applier, commands: Sequence[bytes]) -> None:
        """Apply commands that have a key, and note the `Copied` attributes that they change."""

        def digest(name: str) -> int:
            return hash(repr(getattr(applier.machine, name, None)))

        before = {name: digest(name) for name in self._copied if commands}
        deadline = self._clock() + _NODE_SECONDS / len(self._children)
        for body in commands:
            payload = encode_commands([Command(0, 0, 0, MACHINE, applier.versions.command_version, body)])
            applier.apply(entry_for(applier, applier.applied.index + 1, applier.log_time, payload))
            if self._clock() > deadline:
                break
        for name, earlier in before.items():
            if digest(name) != earlier:
                self.changed_copies[name] = (
                    f"{self._class.__name__}.{name} is marked Copied, but a command with a shard key changes it, so "
                    "the copies will drift apart, a total will count repeatedly, and ids will repeat across shards: "
                    "remove the mark, and divide it in keep_keys. If each shard should have its own value, set "
                    f"varies_with_shards = ({name!r},) in the class"
                )


def _is_shardable(machine: type[StateMachine], body: bytes) -> bool:
    """Return whether a command fits one shard or has no key. An empty key is left out, because it makes no `{tag}`."""
    try:
        shard_of(call := call_in(machine, body), body, _CHECKED_SHARDS)
    except NotShardable:
        return False
    return "" not in keys_of(call, body)


def _takes_only_key(call: Call) -> bool:
    required = {field.name for field in call.parameters if field.required}
    return call.shard_rule is not None and required <= set(call.shard_rule.paths)


def _with_unused_keys(call: Call, body: bytes) -> bytes:
    """Return a call with keys that have no data, as far as the keys appear among its arguments."""
    unused = {str: "unused key", bytes: b"unused key", int: 1_987_654_321, UUID: UUID(int=1_987_654_321)}
    encode = msgspec.msgpack.encode
    start = body.index(name := encode(call.ids[0])) + len(name)
    for key in keys_of(call, body):
        body = body[:start] + body[start:].replace(encode(key), encode(unused.get(type(key), key)), 1)
    return body


def _ask(applier: Applier, body: bytes) -> Result:
    try:
        return applier.query(body)
    except AnswerBeside as slow:
        return slow.work()
    except AnswerLater:
        return Result(Kind.FAILED, b"")


# -- results


class _Failure(str):
    """Describes a query that returned no value."""

    __slots__ = ()
    __repr__ = str.__str__


def _value_of(call: Call, result: Result) -> object:
    try:
        if result.kind is Kind.OK:
            return call.decode_result(result.body)
        return _Failure(repr(call.decode_error(result.body)) if result.kind is Kind.ERROR else "an exception")
    except ValueError as error:
        return _Failure(describe_error(error))


def _merged(probe: _Probe, results: Sequence[Result]) -> object:
    try:
        return _value_of(probe.call, merge_results(probe.call, probe.body, results))
    except USER_ERRORS as error:
        return _Failure(describe_error(error))


def _is_equivalent(before: Any, after: Any, *, any_selection: bool = False) -> bool:
    """Compare results except for order and rounding. With `any_selection`, as many other items are accepted too."""

    def all_equivalent(pairs: Iterable[tuple[object, object]]) -> bool:
        return all(_is_equivalent(*pair, any_selection=any_selection) for pair in pairs)

    if before == after or type(before) is not type(after):
        return bool(before == after)
    if isinstance(before, float):
        return math.isclose(before, after, abs_tol=1e-9) or (math.isnan(before) and math.isnan(after))
    if names := field_names(type(before)):
        return all_equivalent((getattr(before, name), getattr(after, name)) for name in names)
    if not isinstance(before, dict | list | tuple | set | frozenset) or len(before) != len(after):
        return False
    if isinstance(before, dict):
        if before.keys() != after.keys():
            return any_selection
        return all_equivalent((value, after[key]) for key, value in before.items())
    # A tuple is usually a record, such as a count and a sum.
    return (
        (any_selection and not isinstance(before, tuple))
        or all_equivalent(zip(before, after, strict=True))
        or all_equivalent(zip(sorted(before, key=repr), sorted(after, key=repr), strict=True))
    )
