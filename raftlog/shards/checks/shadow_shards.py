"""`ShadowShards`, which runs calls on a disposable state and on its divided copies, for a trial and for a dry run.

A call with a key keeps its meaning if it uses only its own shard's `ByKey` entries and timers, and changes no `Copied`
attribute. That is observed on the undivided state. For state that `keep_keys` divides, results are compared too.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from raftlog.checks.detectors.key_access import KeyAccess, watching_keys
from raftlog.checks.formatting import call_text, short_repr
from raftlog.core.ids import Index
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.shard_identity import restrict_lookups
from raftlog.machine.guards.partial_updates import run_with_final_check
from raftlog.machine.method import Call
from raftlog.machine.optional.protocols import ReadsLogClock
from raftlog.machine.result import Kind, Result
from raftlog.machine.routing.division import attributes_marked
from raftlog.machine.routing.sharding import MalformedCall, call_in, fits_any_shard, keys_of, shard_of
from raftlog.machine.routing.split_risks import Risk, is_ready_made, keyed_attributes, varying_names
from raftlog.machine.sandbox.calls import in_sandbox
from raftlog.machine.saving.marks import Copied
from raftlog.machine.shard_key import NotShardable, shard_of_entry, shard_of_key
from raftlog.machine.state_kinds import access_to
from raftlog.machine.state_machine import AnswerBeside, AnswerLater, Context, StateMachine
from raftlog.machine.timer_requests import TimerChange
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.past.default_dicts import DefaultDicts, remove_added_keys
from raftlog.shards.checks.call_coverage import CallCoverage
from raftlog.shards.checks.shard_results import ask, changed_values

_COPIED_BYTES_PER_CALL: Final = 20_000
"""`Copied` attributes with a longer text are compared around only some calls of each method."""
_SPARE_TIMERS: Final = 10_000
_FAULT: Final = Result(Kind.FAULT)


class ShadowShards:
    """Repeats each call of `whole` in the child that would get it, and reports the risks of the user's methods.

    Apply entries to `whole`, and pass queries to `query`. Without children, no results are compared.
    """

    def __init__(
        self,
        whole: Applier,
        children: Mapping[int, Applier],
        shards: int,
        on_risk: Callable[[Risk, bytes], None],
        coverage: CallCoverage | None = None,
    ) -> None:
        """`children` are keyed by their numbers among all `shards`. `on_risk` also receives the encoded call."""
        self.whole = whole
        self._class = type(whole.machine)
        self._children = children
        self._shards = shards
        self._on_risk = on_risk
        self._varying = varying_names(self._class)
        self._keyed = keyed_attributes(self._class)
        self._copied = [name for name in attributes_marked(self._class, Copied) if name not in self._varying]
        self._calls_to_skip = Counter[Call]()
        self._timer_shards = {
            timer.key: (self._shard_of_timer(timer.call), 0)
            for timer in whole.timers.in_order()
            if isinstance(timer.key, str)
        }
        """For each named timer, its shard and the index at which it was set."""
        self.coverage = coverage or CallCoverage()
        whole.intercept_calls(self._run)
        for child in children.values():
            if isinstance(child.machine, ReadsLogClock):
                child.machine.attach_log_clock(whole.log_clock)

    @property
    def is_outdated(self) -> bool:
        """Whether a migration has replaced the undivided state, so that the children no longer match it."""
        return type(self._machine) is not self._class

    @property
    def _machine(self) -> StateMachine:
        return self.whole.machine

    def query(self, body: bytes) -> None:
        """Check a query."""
        with suppress(MalformedCall):
            call = call_in(self._class, body)
            with suppress(NotShardable):  # the entrance reports the call
                shard = shard_of(call, body, self._shards)
                if self._is_checked(call) and (shard is not None or call.merge):
                    self.whole.run_isolated(self._query, call, body, shard)
                    return
            self.coverage.seen.add(call.where)

    def _query(self, call: Call, body: bytes, shard: int | None) -> None:
        before = _FAULT
        with watching_keys(self._machine, self._keyed) as access:
            sizes = dicts.sizes() if (dicts := DefaultDicts.of(self._machine)) else ()
            access.scanned.clear()
            with suppress(*USER_ERRORS, AnswerBeside, AnswerLater):
                before = self._machine.query(body)
        remove_added_keys(sizes)
        if before.kind is Kind.OK:
            self.coverage.seen.add(call.where)
        risks = [] if shard is None else list(self._access_risks(call, body, shard, access))
        if not risks and before != _FAULT:
            after = [ask(child, body) for child in self._children_for(shard)]
            risks += self._result_risks(call, body, before, after, is_merged=shard is None)
            if risks and ask(self.whole, body) != before:  # the query reads a clock
                return
        for risk in risks:
            self._on_risk(risk, body)

    def _run(self, method: Callable[..., Any], *arguments: Any) -> Any:
        """Run a command, or a hook such as `session_ended`. The last argument is the context."""
        if method != self._machine.apply:
            self._repeat(self._children.values(), method.__name__, arguments)
            return method(*arguments)
        body = arguments[0]
        try:
            call = call_in(self._class, body)
            method = partial(self.coverage.apply, call, method)
            shard = shard_of(call, body, self._shards)
        except MalformedCall:
            return method(*arguments)
        except NotShardable:  # the entrance reports the call; its effects keep later results comparable
            with suppress(*USER_ERRORS):
                for number in sorted({shard_of_key(key, self._shards) for key in keys_of(call, body)}):
                    self._repeat(self._children_for(number), "apply", arguments)
            return method(*arguments)
        children = self._children_for(shard)[: 1 if fits_any_shard(call, body) else None]
        after = self._repeat(children, "apply", arguments)
        if shard is None or not self._is_checked(call):
            return method(*arguments)
        before, copies = _FAULT, self._copies_before(call)
        context, earlier = arguments[1], len(arguments[1].timer_changes)
        with watching_keys(self._machine, self._keyed) as access:
            try:
                return (before := run_with_final_check(self._machine, method, *arguments))
            finally:
                risks = [*self._access_risks(call, body, shard, access), *self._copy_risks(call, copies)]
                risks += [*self._timer_risks(call, shard, context.timer_changes[earlier:], context.index)][:1]
                for risk in risks or self._result_risks(call, body, before, after, is_merged=False):
                    self._on_risk(risk, body)

    def _is_checked(self, call: Call) -> bool:
        return call.ids[0] not in self._varying and not is_ready_made(self._class, call)

    def _children_for(self, shard: int | None) -> list[Applier]:
        if shard is None:
            return list(self._children.values())
        return [self._children[shard]] if shard in self._children else []

    def _repeat(self, children: Iterable[Applier], name: str, arguments: Sequence[Any]) -> list[Result]:
        """Call a method in children, whose events and timers are dropped: the timers of `whole` reach them."""
        *others, context = arguments
        results = []
        for child in children:
            try:
                own = _detached(context)
                restrict_lookups(child.machine, own._shard)
                call = partial(
                    run_with_final_check, child.machine, getattr(child.machine, name), *others, own
                )
                results.append(child.run_isolated(in_sandbox, self._class, own, call))
            except USER_ERRORS:
                results.append(_FAULT)
        return results

    def _access_risks(self, call: Call, body: bytes, shard: int, access: KeyAccess) -> Iterator[Risk]:
        for name, key in access.keys:
            with suppress(TypeError, ValueError):  # no entry has such a key
                if shard_of_entry(key, self._shards) != shard:
                    yield Risk(
                        call.where,
                        "other_shard",
                        f"uses {name}[{short_repr(key)}], which is in another shard, in "
                        f"{call_text(self._machine, body)}: give the keys the same {{tag}}, or make a call per key",
                    )
                    break
        if access.scanned:
            yield Risk(
                call.where,
                "all_entries",
                f"uses {' and '.join(access.scanned)} as a whole, but will see only the entries of its own shard. If "
                f"that is enough, add {call.ids[0]!r} to varies_with_shards",
            )

    def _timer_risks(
        self, call: Call, shard: int, changes: Sequence[TimerChange], index: Index
    ) -> Iterator[Risk]:
        timers, known = self.whole.timers, self._timer_shards

        def is_pending(name: str) -> bool:
            return (
                known[name][1] == index or timers.due_of(name) is not None
            )  # the table changes after the entry

        for change in changes:
            if change.call is not None and self._shard_of_timer(change.call) not in (None, shard):
                text = f"sets a timer for {call_text(self._machine, change.call)}, which will run in the wrong shard"
                yield Risk(call.where, "timer", f"{text}: give the keys the same {{tag}}")
            if (name := change.name) is None:
                continue
            if name in known and is_pending(name) and known[name][0] != shard:
                text = (
                    f"cancels or replaces the timer {short_repr(name)}, which will still run in another shard"
                )
                yield Risk(call.where, "timer", f"{text}: use each timer's name with only one key")
            known[name] = shard, 0 if change.call is None else index
        if len(known) > 2 * len(timers) + _SPARE_TIMERS:
            self._timer_shards = {name: known[name] for name in known if is_pending(name)}

    def _shard_of_timer(self, body: bytes) -> int | None:
        """Return the shard of a timer's call: None without a key, and -1 if the call fits no shard."""
        try:
            return shard_of(call_in(self._class, body), body, self._shards)
        except NotShardable:
            return -1

    def _copies_before(self, call: Call) -> dict[str, str]:
        if self._calls_to_skip[call]:
            self._calls_to_skip[call] -= 1
            return {}
        copies = {name: access_to(self._machine).fingerprint(name) for name in self._copied}
        self._calls_to_skip[call] = sum(map(len, copies.values())) // _COPIED_BYTES_PER_CALL
        return copies

    def _copy_risks(self, call: Call, copies: Mapping[str, str]) -> Iterator[Risk]:
        for name, earlier in copies.items():
            if access_to(self._machine).fingerprint(name) != earlier:
                yield Risk(
                    f"{self._class.__name__}.{name}",
                    "copied",
                    f"is marked Copied, but a command with a shard key changes it ({call.where}), so the copies will "
                    "drift apart, a total will count repeatedly, and ids will repeat across shards: remove the mark, "
                    "and divide it in keep_keys. If each shard should have its own value, set "
                    f"varies_with_shards = ({name!r},) in the class",
                )

    def _result_risks(
        self, call: Call, body: bytes, before: Result, after: Sequence[Result], *, is_merged: bool
    ) -> Iterator[Risk]:
        if after and (values := changed_values(call, body, before, after, is_merged=is_merged)):
            old, new = map(short_repr, values)
            yield Risk(
                call.where,
                "result",
                f"would return {new} instead of {old}, in {call_text(self._machine, body)}",
            )


def _detached(context: Context) -> Context:
    copy = Context(
        group=context.group,
        index=context.index,
        ordinal=context.ordinal,
        log_time=context.log_time,
        version=context.version,
        session=context._session,  # reading `session` would bind the session
        level=context.level,
        left_out=context.left_out,
    )
    copy.by_own_node, copy._secret = context.by_own_node, context._secret
    # The children must reject the keys that the undivided state rejects, and no others, or later results would differ.
    copy._shard, copy._is_local_timer = context._shard, context._is_local_timer
    return copy
