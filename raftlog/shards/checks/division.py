"""Divides a disposable state as a split would, and verifies the children: on a node, in a restore and in tests.

Three kinds of evidence show a wrong division:

- A keyed or merged query returns another result. A class lists intended changes in `varies_with_shards`.
- A shard still has the data of other shards' keys.
- A recent command, repeated in its shard, stores a `ByKey` entry that belongs to another shard.

Whatever else recent or generated calls show in `ShadowShards` is an objection, which an operator can overrule
because it may be intended. A call that raises is no evidence either way, and is reported as such.
"""

import warnings
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from time import thread_time
from typing import Final
from uuid import UUID

import msgspec

from raftlog.checks.command_log import CommandLog, entry_for
from raftlog.checks.detectors.timeout import CommandTimeout, StepCounter, StepLimitReached
from raftlog.checks.formatting import call_text, short_repr
from raftlog.checks.generate.state_calls import calls_for
from raftlog.core.entry import Command, encode_commands
from raftlog.core.ids import GroupId
from raftlog.machine.applying.applier import Applier
from raftlog.machine.method import Call
from raftlog.machine.result import Kind, Result
from raftlog.machine.routing.division import (
    NotDivisible,
    attributes_marked,
    declares_division,
    has_hook,
    why_not_divisible,
)
from raftlog.machine.routing.sharding import (
    MalformedCall,
    call_in,
    keys_of,
    shard_of,
    why_not_shardable,
)
from raftlog.machine.routing.split_risks import (
    BOUND_SESSIONS,
    BREAKING_KINDS,
    EVENT_ORDER,
    Risk,
    is_ready_made,
    own_calls,
    routing_risk,
    varying_names,
)
from raftlog.machine.saving.marks import ByKey, Copied
from raftlog.machine.shard_key import NotShardable, has_shard_tag, shard_of_entry
from raftlog.machine.state_kinds import access_to, traits_of
from raftlog.machine.state_machine import MACHINE, ApplyStopped, StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.shards.checks.call_coverage import CallCoverage
from raftlog.shards.checks.shadow_shards import ShadowShards
from raftlog.shards.checks.shard_results import ask, changed_values, is_equivalent
from raftlog.shards.dividing.children import ChildState, Division
from raftlog.shards.dividing.workspace import Pieces, Workspace
from raftlog.util.text import describe_error

_MAX_PROBES: Final = 1000
_MAX_RESULT_BYTES: Final = 32 << 20
_MAX_REPEATED: Final = 300
"""The max number of recent commands that run again, in all and for each method."""
_GENERATED_PER_METHOD: Final = 20
_MAX_STEPS: Final = 3_000_000
"""The lines of the user's code that a call may execute. Another state or generated arguments could make it endless."""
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
    unseen: tuple[str, ...] = ()
    """The user's methods of which no real call was checked."""
    sampled: tuple[str, ...] = ()
    """The methods in use whose checked calls fit one shard, although other calls may not."""
    faults: tuple[str, ...] = ()
    """A sentence for each keyed command that raised an undeclared exception, beginning with the method's name."""
    failed: tuple[str, ...] = ()
    """The `faults` of the methods of which no call has succeeded. With any of these, the dry run has not passed."""
    suspicions: tuple[str, ...] = ()
    """The misplaced entries that generated commands have stored. Real callers may never send such commands."""
    objections: tuple[str, ...] = ()
    """The `warnings` that say that a call would fail or go wrong, each worded to begin with a method or attribute."""


def dry_run_division(
    copy: Applier,
    children: Mapping[int, GroupId],
    shards: int,
    recent: Sequence[bytes] | None,
    *,
    samples: Sequence[bytes] = (),
    clock: Callable[[], float] = thread_time,
    workspace: Workspace | None = None,
) -> DivisionReport:
    """Divide a state into `children`, which are keyed by their numbers among all `shards`, and verify the result.

    This destroys `copy`. `recent` has the bodies of recent commands, oldest first, and `samples` has further
    commands and queries that are in use. Only some keys and calls are verified, so a report without a problem is no
    proof. `clock` returns seconds, and limits the work.

    Pass None as `recent` if there is no log, as in a backup. Generated commands then stand in for the recent commands.
    Pass the `workspace` of `copy` if the state may be larger than memory.

    Raises:
        LocalFailure: a scratch file has failed, so nothing is known about the class.
    """
    try:
        report = _DryRun(copy, children, shards, clock, workspace).run(recent, samples=samples)
    except NotDivisible as error:
        report = DivisionReport(str(error))
    if workspace is not None:
        workspace.check()
    return report


def check_logs(machine: type[StateMachine], logs: Iterable[CommandLog], queries: Sequence[bytes]) -> str:
    """Do the part of `check_machine` for a class that declares how it divides. Return the first problem, or ""."""
    if not declares_division(machine):
        return ""
    found = set[str]()
    if problem := find_division_problem(machine, logs, queries, on_warning=found.add):
        return problem
    for text in sorted(found):
        warnings.warn(text, DivisionWarning, stacklevel=3)
    return ""


def find_division_problem(
    machine: type[StateMachine],
    logs: Iterable[CommandLog],
    queries: Sequence[bytes],
    *,
    on_warning: Callable[[str], None] = lambda text: None,
) -> str:
    """Divide the states in the middle and at the end of each log, and return the first problem, or "".

    `on_warning` receives the warnings about `Copied` and `ByKey` attributes, possibly several times each.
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
                for risk in dry_run.risks.values():
                    if risk.kind not in (
                        "result",
                        "timer",
                    ):  # generated calls pair keys with other keys' data
                        on_warning(str(risk))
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
    """One division with its verification."""

    def __init__(
        self,
        parent: Applier,
        children: Mapping[int, GroupId],
        shards: int,
        clock: Callable[[], float],
        workspace: Workspace | None = None,
    ) -> None:
        if problem := why_not_divisible(type(parent.machine)):
            raise NotDivisible(problem)
        self._parent = parent
        self._workspace = workspace or Workspace(parent.class_versions.make)
        self._class = type(parent.machine)
        self._children = children
        self._shards = shards
        self._clock = clock
        self._warnings: dict[str, str] = {}
        """One warning for each subject."""
        self._varying = varying_names(self._class)
        self.risks: dict[tuple[str, str], Risk] = {}
        """The first risk of each subject and kind that repeated or generated calls have shown."""
        self._other_risks: dict[tuple[str, str], Risk] = {}
        """The risks among `_warnings`."""
        self._used: dict[Call, None] = {}
        self._stand_ins: list[tuple[int, bytes]] = []
        """Generated commands with their shards, which only serve to find misplaced entries."""
        self._suspicions: dict[str, str] = {}
        self._coverage = CallCoverage()
        """The outcomes of the real calls, or of the generated calls if there is no log."""

    def run(
        self, recent: Sequence[bytes] | None, queries: Sequence[bytes] = (), samples: Sequence[bytes] = ()
    ) -> DivisionReport:
        parent, workspace, seconds = self._parent, self._workspace, 0.0
        states: dict[GroupId, ChildState] = {}
        self._warn_of_features()
        parent.rewind_as_child(parent.group)  # drops the unhandled events, for which a real split waits
        commands = self._route(recent or ())[-_MAX_REPEATED:]
        self._route(samples)
        self._warn_of_timers()
        try:
            pieces = workspace.save_state(parent)
            probes = list(islice(self._probe_parent(commands, queries), _MAX_PROBES))
            self._stand_ins = list(self._generate_commands()) if recent is None else []
            workspace.check()
            parent.reset()
            division = Division(self._children, self._shards)
            for part in division.parts:
                began = self._clock()
                copy = division.copy_for(part, parent.group, pieces, workspace)
                if traits_of(self._class).can_fork:  # a node then makes no copy
                    began = self._clock()
                states |= {child.group: child for child in division.of_copy(copy, part, workspace)}
                seconds += self._clock() - began
            problem = next(self._find_problems(states, probes, commands), "")
            unseen = self._try_calls(pieces, states, [*(recent or ()), *samples], has_log=recent is not None)
        except NotDivisible:
            raise
        except USER_ERRORS as error:
            problem = (
                f"dividing or restoring the state raised {describe_error(error)}: fix keep_keys or the marks"
            )
            return DivisionReport(problem, tuple(self._warnings.values()))
        sizes = tuple(sum(map(len, states[group].pieces)) for _, group in sorted(self._children.items()))
        warnings = *self._warnings.values(), *map(str, self.risks.values())
        sampled = tuple(
            call.where
            for call in self._used
            if call.shard_rule and len(call.shard_rule.paths) != 1 and call.where not in self._warnings
        )
        faults = {
            call.where: text
            for call in own_calls(self._class)
            if call.shard_rule and call.ids[0] not in self._varying
            if (text := self._coverage.describe_faults(call, "generated" if recent is None else "recent"))
        }
        return DivisionReport(
            problem,
            warnings,
            sizes,
            seconds,
            sum(map(len, pieces)),
            unseen,
            sampled,
            faults=tuple(faults.values()),
            failed=tuple(text for method, text in faults.items() if method not in self._coverage.seen),
            suspicions=tuple(self._suspicions.values()),
            objections=tuple(
                str(risk) for risk in (self._other_risks | self.risks).values() if risk.kind in BREAKING_KINDS
            ),
        )

    def _add_risk(self, risk: Risk, warning: str) -> None:
        """Record a risk that `ShadowShards` does not find, with its wording as a warning."""
        self._other_risks[risk.subject, risk.kind] = risk
        self._warnings[f"timer {risk.subject}" if risk.kind == "timer" else risk.subject] = warning

    # -- before the division

    def _route(self, recent: Sequence[bytes]) -> list[tuple[int, bytes]]:
        """Return the calls that belong to one child, each with its shard, and warn of those without a shard."""
        routed = []
        for body in recent:
            with suppress(NotShardable):
                self._used[call := call_in(self._class, body)] = None
                if risk := routing_risk(self._class, call, body, self._shards):
                    self._add_risk(risk, f"a recent call of {risk}")
                elif (shard := shard_of(call, body, self._shards)) is not None and shard in self._children:
                    routed.append((shard, body))
        return routed

    def _generate_commands(self) -> Iterator[tuple[int, bytes]]:
        machine = self._parent.machine
        assert isinstance(machine, Machine), "only a `Machine` is divisible"
        containers = [getattr(machine, name, None) or () for name in attributes_marked(self._class, ByKey)]
        # Real callers may keep related keys together by their tags, which generated arguments lack.
        if not any(containers) or any(has_shard_tag(str(key)) for each in containers for key in each):
            return
        calls = [call for call in own_calls(self._class) if call.shard_rule and not call.is_query]
        calls = [call for call in calls if call.ids[0] not in self._varying]
        for call, body in islice(calls_for(machine, calls, ()), _GENERATED_PER_METHOD * len(calls)):
            with suppress(NotShardable):
                if (shard := shard_of(call, body, self._shards)) is not None:
                    yield shard, body

    def _warn_of_features(self) -> None:
        parent = self._parent
        for risk, is_used in (
            (BOUND_SESSIONS, parent.sessions.has_bindings),
            (EVENT_ORDER, parent.outbox.queues),
        ):
            if is_used:
                self._warnings[risk.subject] = str(risk)

    def _warn_of_timers(self) -> None:
        counts = Counter[Call]()
        for timer in self._parent.timers.in_order():
            with suppress(NotShardable):  # the division reports such a timer
                call = call_in(self._class, timer.call)
                if call.shard_rule is None or not call.shard_rule.paths:
                    counts[call] += shard_of(call, timer.call, self._shards) is None
        for call, count in counts.items():
            if count and not is_ready_made(self._class, call):
                text = "will run in every new shard: add shard_by to the method if it must run once"
                self._add_risk(
                    Risk(call.where, "timer", f"has pending timers without a shard key, which {text}"),
                    f"timers for {call.where} ({count:,} pending) have no shard key, so each {text}",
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
        for number, (call, body) in enumerate([*queries, *calls_for(machine, calls, keys)]):
            if number >= len(calls) and (self._clock() > deadline or size > _MAX_RESULT_BYTES):
                return
            try:
                shard = shard_of(call, body, self._shards)
            except NotShardable:
                continue
            if call not in calls or (call.merge is None if shard is None else shard not in self._children):
                continue
            # A query may read a clock, or reject arguments that no client would send.
            if (before := ask(parent, body)).kind in (Kind.OK, Kind.ERROR) and before == ask(parent, body):
                size += len(before.body)
                depends = shard is not None and before != ask(parent, _with_unused_keys(call, body))
                yield _Probe(call, body, shard, before, depends)

    # -- after the division

    def _find_problems(
        self,
        states: Mapping[GroupId, ChildState],
        probes: Sequence[_Probe],
        commands: Sequence[tuple[int, bytes]],
    ) -> Iterator[str]:
        for shard, group in sorted(self._children.items()):
            child = self._workspace.restore(group, states[group].pieces)
            for probe in probes:
                if probe.shard in (None, shard):
                    probe.after[shard] = ask(child, probe.body)
                else:
                    probe.copies += ask(child, probe.body) == probe.before
            bodies = [body for own, body in commands or self._stand_ins if own == shard]
            for name, text in self._find_misplaced(child, shard, bodies):
                if commands:
                    yield text
                else:
                    self._suspicions.setdefault(name, text)
            self._workspace.discard(child)
        for probe in probes:
            yield from self._compare(probe)
        if has_hook(self._class):
            yield from self._find_leftovers(probes, [body for _, body in commands])

    def _try_calls(
        self,
        pieces: Pieces,
        states: Mapping[GroupId, ChildState],
        bodies: Sequence[bytes],
        *,
        has_log: bool,
    ) -> tuple[str, ...]:
        """Run real calls in `ShadowShards`, and generate calls of the other methods. Return those other methods."""
        if not (methods := own_calls(self._class)):
            return ()
        # The newest call of each method comes first, so that a frequent method cannot use up the time.
        ages, calls = Counter[Call](), []
        for position, body in reversed(list(enumerate(dict.fromkeys(bodies)))):
            with suppress(MalformedCall):
                ages[call := call_in(self._class, body)] += 1
                if ages[call] <= _MAX_REPEATED:
                    calls.append((ages[call], position, call, body))
        # A command may do nothing on a state that has seen it before, so start from an empty state too.
        self._workspace.check()
        self._parent.reset()
        self._run_calls(self._parent, {}, [each[2:] for each in reversed(calls)], self._coverage)
        whole = self._workspace.restore(self._parent.group, pieces)
        children = {
            shard: self._workspace.restore(group, states[group].pieces)
            for shard, group in self._children.items()
        }
        self._run_calls(whole, children, [each[2:] for each in sorted(calls)], self._coverage)
        unseen = [call for call in methods if not has_log or call.where not in self._coverage.seen]
        assert isinstance(whole.machine, Machine), "only a `Machine` is divisible"
        if whole.stopped is None and (keyed := [call for call in unseen if call.shard_rule]):
            generated = list(islice(calls_for(whole.machine, keyed, ()), _GENERATED_PER_METHOD * len(keyed)))
            self._run_calls(
                whole, {}, generated, CallCoverage() if has_log else self._coverage, " (a generated call)"
            )
        return tuple(call.where for call in unseen)

    def _run_calls(
        self,
        whole: Applier,
        children: Mapping[int, Applier],
        calls: Sequence[tuple[Call, bytes]],
        coverage: CallCoverage,
        note: str = "",
    ) -> None:
        """Collect the risks and outcomes of calls until the time is up."""

        def add_risk(risk: Risk, body: bytes) -> None:
            self.risks.setdefault((risk.subject, risk.kind), risk._replace(text=risk.text + note))

        shadow, apply = (
            ShadowShards(whole, children, self._shards, add_risk, coverage),
            partial(_apply, whole),
        )
        runs = (partial(shadow.query if call.is_query else apply, body) for call, body in calls)
        self._run_until(self._clock() + _NODE_SECONDS, runs)

    def _find_misplaced(
        self, child: Applier, shard: int, commands: Sequence[bytes]
    ) -> Iterator[tuple[str, str]]:
        """Repeat a shard's commands, and yield the attribute and a sentence for each misplaced key."""
        names = attributes_marked(self._class, ByKey) if commands else ()
        watchers = access_to(child.machine).misplaced_rows(names, shard, self._shards)

        def keys_in(name: str) -> Iterable[object]:
            return (
                watchers[name].keys.values() if name in watchers else getattr(child.machine, name, None) or ()
            )

        earlier = {name: set(keys_in(name)) for name in names}
        self._repeat(child, commands if names else ())
        for name in names:
            for key in keys_in(name):
                if key not in earlier[name] and (own := shard_of_entry(key, self._shards)) != shard:
                    text = (
                        f"{self._class.__name__}.{name} is marked ByKey, but a command of shard {shard} stores the key "
                        f"{short_repr(key)} of shard {own} there: key it by the shard key, or divide it in keep_keys"
                    )
                    yield name, text

    def _compare(self, probe: _Probe) -> Iterator[str]:
        call, results = probe.call, list(probe.after.values())
        # A generated call may pair a key with another key's data, as in `order(user, id)`.
        if probe.copies and not probe.depends_on_key and not _takes_only_key(call):
            return
        if (
            values := changed_values(call, probe.body, probe.before, results, is_merged=probe.shard is None)
        ) is None:
            return
        before, after = values
        change = (
            f"{call_text(self._parent.machine, probe.body)} returns {short_repr(before)} before the split and "
            f"{short_repr(after)} after it"
        )
        if probe.shard is None and is_equivalent(before, after, any_selection=True):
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
            if probe.depends_on_key and (initial := ask(blank, probe.body)) != probe.before
        ]
        divided = {probe.call for probe, _ in with_data if not probe.copies}
        leftovers = [(probe, initial) for probe, initial in with_data if probe.call not in divided]
        # A hook may copy a table on purpose, but not a table that commands with a key write to.
        self._repeat(blank, commands if leftovers else ())
        for probe, initial in leftovers:
            text = f"other shards also keep the data of {call_text(blank.machine, probe.body)}"
            if ask(blank, probe.body) != initial:
                yield f"{text}: keep_keys must remove the keys that it does not own, and call an inherited keep_keys"
            elif not attributes_marked(self._class, Copied):
                text += ": remove the data in keep_keys, or mark it Copied"
                self._add_risk(Risk(probe.call.where, "copied", f"shows that {text}"), text)

    def _repeat(self, applier: Applier, commands: Sequence[bytes]) -> None:
        applier.intercept_calls(lambda method, *arguments: method(*arguments))
        deadline = self._clock() + _NODE_SECONDS / len(self._children)
        self._run_until(deadline, (partial(_apply, applier, body) for body in commands))

    def _run_until(self, deadline: float, calls: Iterable[Callable[[], None]]) -> None:
        try:
            for run in calls:
                StepCounter().run(run, _MAX_STEPS)
                if self._clock() > deadline:
                    break
        except (CommandTimeout, StepLimitReached, ApplyStopped) as error:
            if isinstance(error, ApplyStopped) and not isinstance(error.cause, StepLimitReached):
                raise
            self._warnings["limit"] = (
                "a call did not end on a copy of the state, so some calls were not checked"
            )


def _apply(applier: Applier, body: bytes) -> None:
    payload = encode_commands([Command(0, 0, 0, MACHINE, applier.versions.command_version, body)])
    applier.apply(entry_for(applier, applier.applied.index + 1, applier.log_time, payload))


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
