"""`TrackedState`: the transactions of one instance of a `Machine`, from the feature level `COMMANDS_ARE_ATOMIC` on."""

import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from operator import is_
from types import FrameType
from typing import Any, Final, Protocol, TypeVar

from raftlog.core.entry import Command
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, DIGESTS_WRITES, LEVEL
from raftlog.machine.result import Kind, Result
from raftlog.machine.shard_key import ShardNumbers
from raftlog.machine.tracking.adoption import StoredNodes
from raftlog.machine.tracking.commit import Commit
from raftlog.machine.tracking.containers import Tracked
from raftlog.machine.tracking.key_lookups import LookupScope, check_lookups_in
from raftlog.machine.tracking.new_values import NewValues
from raftlog.machine.tracking.plan import Plan
from raftlog.machine.tracking.rollback import mark_rolled_back
from raftlog.machine.tracking.tracker_builder import prototype_of, why_untrackable
from raftlog.machine.tracking.trackers import Tracker, Unstorable
from raftlog.machine.tracking.undo_log import ABSENT, running
from raftlog.machine.tracking.value_tree import copy_tree, is_same
from raftlog.machine.tracking.write_digest import WriteDigest

R = TypeVar("R")
SLOT: Final = "_raftlog_tracked"
"""The slot of a `Machine` that holds its `TrackedState`."""
_OK: Final = Kind.OK


class CallContext(Protocol):
    """What a transaction uses of `Context`."""

    ordinal: int
    _atomic_machine: Any
    _shard: ShardNumbers | None

    def _savepoint(self) -> Callable[[], None]: ...

    def begin_again(self) -> None: ...


class TrackedState:
    """Begins, commits and rolls back the calls of one instance. It does not refer to the instance, which owns it.

    Containers and objects log their own writes. The instance's attributes are few, so a call compares them instead.

    Invariants, between two calls and once the state is adopted:

    - Each attribute holds what a restore would give it, so a replica that was restored equals one that was not.
    - Each node is in one place. A container refers to `log`, and an object is listed in `nodes`.
    """

    def __init__(self, machine: Any) -> None:
        """Prepare for an instance that `__init__` has just built. Its attributes are adopted before its first call."""
        self.plan: Plan = machine._raftlog_plan
        self.level = LEVEL
        self.is_managed = False
        """Whether raftlog runs all calls. A direct call, which may come from any thread, is then no transaction."""
        self.lock = threading.RLock()
        """Makes the direct calls of a plain instance run one at a time."""
        self.restored: Mapping[str, Any] = {}
        """The values that a restore has assigned, which need no check."""
        store = getattr(machine, "_raftlog_store", None)
        self._versions: dict[str, int] = {} if store is None else store.versions
        """For watched queries: a number for each attribute, which grows whenever the attribute may have changed."""
        self._written: set[Tracker] | None = None if store is None else set()
        """The trackers of the nodes that the running command has written, if there are versions."""
        self._owner = type(machine).__name__
        self._owner_id = id(machine)
        initial = {name: getattr(machine, name, ABSENT) for name in self.plan.hints}
        self._takes_none = {name for name, value in initial.items() if value is None}
        self._prototypes = {
            name: () if type(value) is tuple else prototype_of(value) for name, value in initial.items()
        }
        self._read: Callable[[Any], dict[str, Any]] = _read_with_slots if self.plan.slots else vars
        self._call: FrameType | None = None
        """The frame that runs the present call."""
        self._is_query = False
        self._shard: ShardNumbers | None = None
        self.lookup_rule: tuple[ShardNumbers, Callable[..., bool]] | None = None
        """In a shard: its numbers, and whether a call and its context must fail on missing a foreign key."""
        self.lookup_scope: LookupScope | None = None
        self._commit: Commit | None = None
        self.vetoes: list[Callable[[], None]] = []
        """Functions to call before the running command commits, which may raise to fail it."""
        self._new_values: NewValues | None = None
        """Exists from the first savepoint of a call on."""
        self._digest: WriteDigest | None = None
        """Exists while raftlog runs the calls at the level `DIGESTS_WRITES` or later."""
        self._start_afresh()

    def _start_afresh(self) -> None:
        self.nodes = StoredNodes()
        self.log = self.nodes.log
        self._plain_commit = Commit(self.nodes)
        """Serves all commands that have only plain writes."""
        self._members: dict[str, Any] | None = None
        """The instance's members after the last call. None until the state is adopted."""

    def __reduce__(self) -> tuple[Any, ...]:
        return type(None), ()  # a copy of the instance gets a state of its own

    @cached_property
    def _trackers(self) -> dict[str, Tracker]:
        typed = {name: self.plan.tracker_for(name, like) for name, like in self._prototypes.items()}
        return self.plan.base_trackers | typed

    @cached_property
    def _unkeyed_trackers(self) -> dict[str, Any]:
        return {name: tracker for name, tracker in self._trackers.items() if name not in self.plan.keyed}

    # -- calls

    def is_in_call(self) -> bool:
        """Return whether the caller runs within a call of this instance."""
        if running.state is not self or self._call is None:
            return False
        if not self._is_query:
            return True
        # An interrupted query may have left its call open.
        frame: FrameType | None = sys._getframe()
        while frame is not None and frame is not self._call:
            frame = frame.f_back
        return frame is not None

    def apply(
        self, machine: Any, apply: Callable[..., Result], command: bytes, context: CallContext
    ) -> Result:
        """Run `apply(machine, command, context)` as one transaction, which commits only if the result is OK."""
        if self.lookup_rule is not None:
            apply = partial(self._check_lookups, apply)
        outer = self._begin(machine, context._shard, is_query=False)
        outer_machine, context._atomic_machine = context._atomic_machine, machine
        try:
            return self._apply(machine, apply, command, context)
        finally:
            self._call, running.state, context._atomic_machine = None, outer, outer_machine

    def apply_run(
        self,
        machine: Any,
        apply: Callable[..., Result],
        commands: Sequence[Command],
        context: CallContext,
        results: list[Result],
        end: int,
    ) -> None:
        """Do the work of `StateMachine.apply_run`, with a transaction for each command."""
        if self.lookup_rule is not None:
            apply = partial(self._check_lookups, apply)
        outer = self._begin(machine, context._shard, is_query=False)
        outer_machine, context._atomic_machine = context._atomic_machine, machine
        try:
            for context.ordinal in range(len(results), end):
                results.append(self._apply(machine, apply, commands[context.ordinal].body, context))
        finally:
            self._call, running.state, context._atomic_machine = None, outer, outer_machine

    def _apply(
        self, machine: Any, apply: Callable[..., Result], command: bytes, context: CallContext
    ) -> Result:
        try:
            if (result := apply(machine, command, context)).kind is _OK:
                self._finish(machine, context.ordinal)
                return result
        except BaseException as error:
            self._roll_back(machine)
            context.begin_again()
            if self.plan.is_complete:
                mark_rolled_back(error)
            raise
        self._roll_back(machine)
        context.begin_again()
        return result

    def run_command(
        self, machine: Any, contexts: Sequence[CallContext], work: Callable[..., R], *args: Any
    ) -> R:
        """Run a hook or a direct call as one transaction. It may emit events and set timers through `contexts`."""
        outer = self._begin(machine, contexts[0]._shard if contexts else None, is_query=False)
        # Several sessions may end in one command, and a unit test may reuse its context.
        before = [(context, context._atomic_machine, context._savepoint()) for context in contexts]
        for context in contexts:
            context._atomic_machine = machine
        try:
            result = work(*args)
            self._finish(machine, contexts[0].ordinal if contexts else None)
            return result
        except BaseException:
            self._roll_back(machine)
            for _, _, discard_effects in before:
                discard_effects()
            raise
        finally:
            self._call, running.state = None, outer
            for context, outer_machine, _ in before:
                context._atomic_machine = outer_machine

    def query(self, machine: Any, query: Callable[..., Result], body: bytes) -> Result:
        """Run `query(machine, body)`, and undo its changes."""
        if self.lookup_rule is not None:
            query = partial(self._check_lookups, query)
        return self.run_query(machine, query, machine, body)

    def _check_lookups(self, call: Callable[..., Result], machine: Any, body: bytes, *args: Any) -> Result:
        """Run a shard's command or query, in which missing another shard's key raises TypeError."""
        assert self.lookup_rule is not None, "only a shard checks lookups"
        (shard, is_checked), members, places = self.lookup_rule, self._read(machine), {}
        for name in self.plan.keyed:
            check_lookups_in(container := members.get(name))
            places[id(container)] = f"{self._owner}.{name}"
        scope = self.lookup_scope = LookupScope(shard, partial(is_checked, body, *args), places)
        return scope.run(call, machine, body, *args)

    def run_query(self, machine: Any, work: Callable[..., R], *args: Any) -> R:
        """Run a query, and undo its changes."""
        outer = self._begin(machine, None, is_query=True)
        try:
            return work(*args)
        finally:
            running.state = outer
            # If this query was abandoned, another call may be running.
            if self._call is sys._getframe():
                self._roll_back(machine)
                self._call = None

    def end_query(self, machine: Any) -> None:
        """Undo the changes of the running query, if there is one. Also for a query that was interrupted or is stuck."""
        if self._call is not None and self._is_query:
            self._roll_back(machine)
            self._call = None

    def _begin(self, machine: Any, shard: ShardNumbers | None, *, is_query: bool) -> Any:
        """Open a call that the caller's frame runs, and return the state whose call this thread was running."""
        self.lookup_scope = None  # an interrupted query may have left its scope open
        if self._call is not None:
            self.end_query(machine)
        before, members = self._members, self._read(machine)
        is_kept = (
            before is not None
            and len(members) == len(before)
            and all(map(is_, members.values(), before.values()))
        )
        if not is_kept or self.log.writes:
            self.settle(machine)
        outer = running.state
        self._is_query, self._shard, self._call, running.state = is_query, shard, sys._getframe(1), self
        return None if outer is self else outer

    def prepare(self, machine: Any) -> None:
        """Check and adopt what the running command has written. It can still be rolled back. Raises TypeError."""
        self.lookup_scope = None
        if self._commit is None:
            self._commit = self._plain_commit if self._is_plain(self._read(machine)) else self._check(machine)

    def _check(self, machine: Any) -> Commit:
        members, before = self._read(machine), self._members
        assert before is not None, "a call begins with an adopted state"
        commit = self._commit = Commit(self.nodes)
        self._plain_commit = Commit(self.nodes)
        trackers, hints = self._trackers, self.plan.hints
        changed = _changed_names(members, before)
        for name in changed:
            if name not in trackers:
                self._check_member(machine, name)
            elif name not in members:
                raise TypeError(
                    f"{self._owner}.{name} is part of the state, and cannot be deleted: assign None instead"
                )
        commit.collect(self.log.writes, self.plan.helpers)
        roots = partial(self._named, machine)
        typed = [name for name in changed if name in hints]
        commit.count_references(
            [before.get(name) for name in typed], [members[name] for name in typed], roots
        )
        if self._shard is not None:
            self._check_keys(self._shard, members, before, commit)
        for name in changed:
            if name in trackers and (value := self._adopt(name, members[name], commit)) is not members[name]:
                self._assign(machine, name, value)
        if commit.changes:
            commit.check_changes(roots)
        return commit

    def _is_plain(self, members: dict[str, Any]) -> bool:
        """Return whether a command has only stored immutable values that fit as they are, as most commands do."""
        if self._new_values is not None:
            self._end_savepoints()
        while self.vetoes:
            self.vetoes.pop(0)()
        before: Any = self._members
        commit, written = self._plain_commit, self._written
        if len(members) != len(before):
            return False
        for name, value in members.items():
            if name not in before:
                return False
            if value is not before[name]:
                tracker = self._unkeyed_trackers.get(name)
                if tracker is None or not tracker.is_plain_change(before[name], value, commit):
                    return False
        for write in self.log.writes:
            if isinstance(node := write[1], Tracked):
                tracker, guard = node._tracker, node._guard
            elif id(node) in self.nodes.objects:
                tracker, guard = self.nodes.tracker_of(node), self.nodes.guard_of(node)
            else:
                tracker, guard = self.plan.helpers, None
            if guard is not None or not tracker.is_plain_write(write, commit):
                return False
            if written is not None:
                written.add(tracker)
        return self._shard is None or not self._has_foreign_write(self._shard, members)

    def _finish(self, machine: Any, ordinal: int | None) -> None:
        """Commit the writes of the command with this ordinal, or with None those made outside any call."""
        members = self._read(machine)
        if (commit := self._commit) is None:
            commit = self._plain_commit
            if not self._is_plain(members):
                commit, members = self._check(machine), self._read(machine)
        if self._written is not None:
            self._raise_versions(self._written, members, commit)
        if self._digest is not None and ordinal is not None and self._members is not None:
            own = None if commit is self._plain_commit else commit
            self._digest.add_commit(ordinal, members, self._members, self.nodes, own)
        if commit.gone or commit.stale_orders:
            commit.finish()
        self.log.writes.clear()
        self._members, self._commit = members.copy(), None

    def _end_savepoints(self) -> None:
        if self._new_values is not None:
            self._new_values.release()
            self._new_values = None

    def _roll_back(self, machine: Any) -> None:
        if self._new_values is not None:
            self._end_savepoints()
        self.vetoes.clear()
        if self.log.writes or self.log.disordered:
            self.log.undo()
        if self._members is not None:
            self._restore_members(machine, self._members)
        if self._commit is not None:
            self._plain_commit = Commit(self.nodes)
        self._commit = None

    @contextmanager
    def savepoint(self, machine: Any, context: CallContext) -> Iterator[None]:
        """Undo a block's writes, events and timer changes if the block raises."""
        new_values = self._new_values = self._new_values or NewValues(self.nodes, self.plan.helpers)
        members, discard_effects = self._read(machine).copy(), context._savepoint()
        try:
            with new_values.block([*map(members.get, _changed_names(members, self._members or {}))]):
                yield
        except BaseException:
            if (
                self._new_values is new_values
            ):  # an abandoned generator may leave its block during a later call
                self._restore_members(machine, members)
                discard_effects()
            raise

    # -- the instance's own attributes

    def _check_member(self, machine: Any, name: str) -> None:
        """Handle a change of a member that no snapshot saves by name."""
        if name in self.plan.ignored or not self.plan.is_complete or self._call is None:
            return
        if not isinstance(getattr(type(machine), name, None), cached_property):
            raise TypeError(
                f"{self._owner}.{name} is set but not annotated in the class body, so a restart would lose it: "
                "annotate it there, and give it an initial value"
            )
        vars(machine).pop(name, None)

    def _has_foreign_write(self, shard: ShardNumbers, members: Mapping[str, Any]) -> bool:
        for name in self.plan.keyed:
            container = members.get(name)
            if any(write[1] is container and shard.is_foreign(write[2]) for write in self.log.writes):
                return True
        return False

    def _check_keys(
        self, shard: ShardNumbers, members: Mapping[str, Any], before: Mapping[str, Any], commit: Commit
    ) -> None:
        """Reject each entry of another shard that is new or has a new value. Old data may have such entries."""
        for name in self.plan.keyed:
            old, new = before.get(name), members.get(name)
            keys = commit.written_keys(old)
            if new is not old and isinstance(new, dict | set | frozenset):
                kept = old if isinstance(old, dict | set | frozenset) else ()
                is_mapping = isinstance(new, dict) and isinstance(kept, dict)
                keys += (key for key in new if key not in kept or (is_mapping and new[key] != kept[key]))  # type: ignore[index]
            for key in keys:
                if shard.is_foreign(key) and new is not None and key in new:
                    shard.check(f"{self._owner}.{name}", key)

    def _adopt(self, name: str, value: Any, commit: Commit) -> Any:
        if value is None and (name in self._takes_none or commit.takes_restorable):
            return None
        try:
            return self._trackers[name].adopt(value, commit)
        except Unstorable as error:
            raise TypeError(f"{self._owner}.{name}{error.path} {error.problem}") from None

    def _assign(self, machine: Any, name: str, value: Any) -> None:
        if name in self.plan.slots:
            object.__setattr__(machine, name, value)
        else:
            vars(machine)[name] = value

    def _restore_members(self, machine: Any, before: dict[str, Any]) -> None:
        if is_same(members := self._read(machine), before):
            return
        for name in _changed_names(members, before):
            if name in self._trackers or (self.plan.is_complete and name not in self.plan.ignored):
                if name in before:
                    self._assign(machine, name, before[name])
                else:
                    del vars(machine)[name]

    def _raise_versions(self, written: set[Tracker], members: Mapping[str, Any], commit: Commit) -> None:
        """Count a change of each attribute that was assigned, or that has values of a type that was written."""
        before, versions = self._members or {}, self._versions
        written.update(tracker for _, tracker, _ in commit.changes.values())
        for name, trackers in self._nested_trackers.items():
            if members.get(name) is not before.get(name) or not written.isdisjoint(trackers):
                versions[name] = versions.get(name, 0) + 1
        written.clear()

    @cached_property
    def _nested_trackers(self) -> dict[str, set[Tracker]]:
        """For each attribute, the trackers of all values within it."""
        nested = {}
        for name in self.plan.hints:
            level = nested[name] = {self._trackers[name]}
            while level := {part for each in level for part in each.parts} - nested[name]:
                nested[name] = nested[name] | level
        return nested

    # -- the whole state

    def set_level(self, machine: Any, level: int) -> None:
        """Run the following calls at this feature level."""
        if level < COMMANDS_ARE_ATOMIC:
            self.release()
        self.level = level
        if level < DIGESTS_WRITES:
            self._digest = None
        elif self._digest is None and self.is_managed:
            names, ready_made = self.plan.hints, self.plan.ready_made
            foreign = {
                tracker for name in ready_made & names.keys() for tracker in self._nested_trackers[name]
            }
            self._digest = WriteDigest(
                {name: self.plan.keys.key_of(name) for name in names if name not in ready_made}, foreign
            )
        if (store := getattr(machine, "_raftlog_store", None)) is not None:
            store.set_level(machine, level)

    def release(self) -> None:
        """Stop tracking, before work that may change anything. The next call adopts the whole state again."""
        self.restored = {}
        if self._members is not None:
            self.log.close()
            self._start_afresh()

    def settle(self, machine: Any) -> None:
        """Adopt what has been assigned outside any call. A value that no snapshot can hold stays, but unchecked."""
        if self._members is not None:
            outer, running.state, self._shard = running.state, self, None
            try:
                self._finish(machine, None)
                return
            except TypeError:  # such as a mock that a unit test has stored
                self._commit = None
                self.release()
            finally:
                running.state = outer
        self.adopt_all(machine, is_strict=False)

    def adopt_all(self, machine: Any, *, is_strict: bool) -> None:
        """Replace each attribute by what a restore would give it, and track that.

        Raises:
            TypeError: with `is_strict`, a restore would change the state.
        """
        restored = self.restored
        self.release()
        commit = Commit(self.nodes, takes_restorable=True)
        values = {
            name: value for name in self._trackers if (value := getattr(machine, name, ABSENT)) is not ABSENT
        }
        outer, running.state = running.state, self
        try:
            if is_strict:
                commit.count_references(
                    [],
                    [values[name] for name in self.plan.hints if name in values],
                    partial(self._named, machine),
                )
            for name, value in values.items():
                tracker = self._trackers[name]
                if restored.get(name, ABSENT) is value and tracker.has_nodes:
                    [value] = tracker.track_restored([value], commit)
                else:
                    value = self._adopt_initial(name, value, commit, is_strict=is_strict)
                self._assign(machine, name, value)
        except BaseException:
            self.log.close()
            self._start_afresh()
            raise
        finally:
            running.state = outer
        self.log.writes.clear()
        self._members = self._read(machine).copy()
        self._versions.update({name: self._versions.get(name, 0) + 1 for name in self.plan.hints})

    def _adopt_initial(self, name: str, value: Any, commit: Commit, *, is_strict: bool) -> Any:
        mark = len(self.log.writes)
        try:
            return self._adopt(name, value, commit)
        except TypeError, RecursionError:
            if is_strict:
                raise
        self.log.undo(mark)
        with suppress(RecursionError):
            [value] = self._trackers[name].track_restored([copy_tree(value)], commit)
        return value

    def take_digest(self, machine: Any, *, of_all: bool) -> int:
        """Return a hash of the tables and of the changes since the last call, or with `of_all` of the whole state."""
        if self._digest is None:
            return 0
        if of_all:
            self._digest.add_state(self._read(machine))
        if (store := getattr(machine, "_raftlog_store", None)) is None:
            return self._digest.take()
        store.store_standing()  # or else a query would decide when the rows of `__init__` begin to count
        tables = (
            (name, table.rows) for name, table in store.tables.items() if name not in self.plan.ready_made
        )
        return self._digest.take(
            (self.plan.keys.key_of(name), rows.totals.digest) for name, rows in tables if rows.count
        )

    def committed_members(self, machine: Any) -> dict[str, Any]:
        """Return the instance's members without the assignments of the running call. For any thread."""
        return (self._members if self._call is not None and self._members else self._read(machine)).copy()

    def untrackable(self, machine: Any) -> str:
        """Describe an initial value of a class that cannot log its writes, or return ""."""
        for name in self.plan.hints:
            if why := why_untrackable(self._trackers[name], getattr(machine, name, None)):
                return f"{self._owner}.{name} {why}"
        return ""

    def _named(self, machine: Any) -> dict[str, Any]:
        """Return the annotated attributes by their names in messages."""
        members = self._read(machine)
        return {f"{self._owner}.{name}": members[name] for name in self.plan.hints if name in members}


def tracked_state(machine: Any) -> TrackedState | None:
    """Return the tracked state of an instance, or None if its class answers for its whole state itself."""
    state: TrackedState | None = getattr(machine, SLOT, None)
    if state is not None and state._owner_id == id(machine):  # `copy.copy` copies the slot
        return state
    if getattr(machine, "_raftlog_plan", None) is None:
        return None
    object.__setattr__(machine, SLOT, state := TrackedState(machine))
    return state


def idle_state(machine: Any, level: int | None = None) -> TrackedState | None:
    """Return the tracked state if a call must begin a transaction, which it need not within another call.

    `level` is the feature level of a command.
    """
    if (state := running.state) is not None and state._owner_id == id(machine) and state.is_in_call():
        return None
    if (state := tracked_state(machine)) is None:
        return None
    if level is not None and level != state.level:
        state.set_level(machine, level)
    return state if state.level >= COMMANDS_ARE_ATOMIC else None


def level_of(machine: object) -> int:
    """Return the feature level at which an instance runs. A plain instance has the highest."""
    state: TrackedState | None = getattr(machine, SLOT, None)
    return LEVEL if state is None else state.level


@contextmanager
def untracked(machine: Any) -> Iterator[None]:
    """Run a block that may change the whole state, and in which a direct call is no transaction."""
    if (state := tracked_state(machine)) is None:
        yield
        return
    state.release()
    was_managed, state.is_managed = state.is_managed, True
    try:
        yield
    finally:
        state.is_managed = was_managed
        state.release()


def _changed_names(members: dict[str, Any], before: dict[str, Any]) -> list[str]:
    changed = [name for name, value in members.items() if before.get(name, ABSENT) is not value]
    if len(members) != len(before) or not all(map(before.__contains__, changed)):
        changed += (name for name in before if name not in members)
    return changed


def _read_with_slots(machine: Any) -> dict[str, Any]:
    slots = {name: getattr(machine, name) for name in machine._raftlog_plan.slots if hasattr(machine, name)}
    return {**slots, **vars(machine)}
