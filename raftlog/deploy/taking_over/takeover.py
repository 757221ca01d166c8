"""`Takeover`: restores a snapshot of other code with this class, and checks that the state has lost nothing.

A node takes over in one or more rehearsals, and again while commands wait for the switch. All stream the snapshot.
After the first, the node decodes and checks only the rows of dicts, lists and tables near those that have changed.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, NamedTuple, cast

import msgspec

from raftlog.core.deployment import StoredNames
from raftlog.core.versions import FIRST_RELEASE, LEVEL
from raftlog.deploy.taking_over.attribute_takeover import AttributeTakeover
from raftlog.deploy.taking_over.losses import Losses, NameReplaced, StateLost
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.code.stored_names import ChangedMeanings
from raftlog.machine.event import encode_event
from raftlog.machine.handler import handlers_of
from raftlog.machine.invalid_defaults import lenient_decoder
from raftlog.machine.masking import masked_value
from raftlog.machine.method import Call
from raftlog.machine.releases.pending_messages import misread_events, misread_timers
from raftlog.machine.saving.encoded_values import Data, ValueReader
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.strategy import PARTS_KEY, detect_composed, detect_tables
from raftlog.machine.saving.stream_format import (
    FORMAT,
    SnapshotHead,
    SnapshotRefused,
    StreamReader,
    write_stream,
)
from raftlog.machine.state_kinds import discard_machine, unwrapped_class, unwrapped_machine
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.stored_values.approvals import Approved
from raftlog.machine.stored_values.changes import Change, ChangeFinder, Kind
from raftlog.machine.stored_values.places import Place, split_fields
from raftlog.machine.typed_machine import Machine, method_name_in
from raftlog.machine.values.codec import map_head
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.machine.values.type_tree import type_tree
from raftlog.util.text import describe_error

if TYPE_CHECKING:
    from raftlog.deploy.taking_over.table_takeover import TableTakeover
    from raftlog.machine.atomic.table_stream import SavedRows, TableHead

__all__ = ["NameReplaced", "StateLost", "TakenOver", "Takeover"]

_MAX_SHOWN = 60
"""The max characters of a value in a message."""
_encode = msgspec.msgpack.Encoder().encode
_split_array = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


class TakenOver(NamedTuple):
    """A state that a class has restored from the snapshot of other code."""

    state: RestoredState
    dropped: Sequence[str]
    """The attributes and fields that the class no longer has, and the losses that an operator has accepted."""
    affected_tables: Collection[str]
    """The tables that have lost something."""

    def old_attributes(self, pieces: Iterable[bytes | SharedFile]) -> Iterator[bytes]:
        """Read the snapshot's stream again, and yield its attributes and affected tables as one MessagePack map."""
        reader = StreamReader(pieces)
        head = reader.head()
        for _ in reader.parts():  # the built-in tables
            pass
        if (saving := unwrapped_machine(self.state.machine)._state) is None or not saving.by_name:
            yield from filter(None, [_composed_content(head, reader.parts_and_files())])
            return
        has_tables, chunks = detect_tables(reader.parts_and_files())
        if has_tables:
            from raftlog.machine.atomic.table_stream import with_tables_as_dicts

            chunks = with_tables_as_dicts(chunks, saving.keys.by_key(dict.fromkeys(self.affected_tables)))
        yield from cast("Iterator[bytes]", chunks)


class Takeover:
    """Restores one group's snapshots of other code. The methods may run in any thread, one at a time."""

    def __init__(
        self,
        applier: Applier,
        *,
        accepts_loss: bool = False,
        approved: Approved = frozenset(),
        only_reads: bool = False,
        names: StoredNames | None = None,
    ) -> None:
        """Prepare to restore with the class of `applier`.

        Args:
            accepts_loss: whether no loss needs an approval, because the state will not be served.
            approved: the losses that an operator has approved.
            only_reads: whether no replica will use the state, so that a default which varies is one more loss.
            names: the `stored_names` of the other code, in place of those in the snapshot.
        """
        self._applier = applier
        self._new_losses = partial(
            Losses, accepts_loss=accepts_loss, only_reads=only_reads, approved=approved
        )
        self._only_reads = only_reads
        self._names = names
        self._writer: tuple[int, StoredNames, int] | None = None
        """The class version and the names of the code that has written the last snapshot, if that has passed."""
        self.on_progress: Callable[[str, float], None] = lambda table, share: None
        """Gets the converted share of a table. It may raise LocalFailure to end the work."""
        self.skipped: set[str] = set()
        """The attributes that keep their initial values. Only for a search for the next one that is refused."""
        self._meanings: ChangedMeanings
        self._losses: Losses = self._new_losses()
        self._attributes: AttributeTakeover | None
        self._tables: TableTakeover | None

    @property
    def changes(self) -> list[Change]:
        """The changes that the last attempt has found, approved or not, and also if that attempt has failed."""
        return self._losses.changes

    def rehearse(self, pieces: Iterable[bytes | SharedFile]) -> TakenOver:
        """Check a snapshot's stream as `restore` does, and prepare for that call. The state is not usable."""
        taken = self._restore(pieces, is_rehearsal=True)
        discard_machine(taken.state.machine)
        return taken

    def restore(self, pieces: Iterable[bytes | SharedFile]) -> TakenOver:
        """Restore a snapshot's stream. The result shares objects with earlier results, so use only the last one.

        Raises:
            SnapshotRefused: the class cannot restore the snapshot, or replicas would restore different states.
            StateLost: the class would lose or change a value, a pending timer or an unhandled event.
        """
        return self._restore(pieces, is_rehearsal=False)

    def _restore(self, pieces: Iterable[bytes | SharedFile], *, is_rehearsal: bool) -> TakenOver:
        applier, (head, is_composed, pieces) = self._applier, _peek(pieces)
        recorded = () if head.deployment is None else head.deployment.names
        level = (head.versions or FIRST_RELEASE).level
        version, names, _ = writer = (
            head.machines[-1][1],
            recorded if self._names is None else self._names,
            level,
        )
        cls = unwrapped_class(applier.class_versions.class_at(version))
        if writer != self._writer:
            applier.run_isolated(self._begin, cls, names, version, level)
        self._writer = writer
        with ExitStack() as on_failure:
            on_failure.callback(self.forget)
            if cls._state is not None and cls._state.by_name:
                state = self._restore_by_name(pieces, on_failure, is_rehearsal=is_rehearsal)
            elif is_composed:
                state = self._restore_composed(list(pieces), on_failure)
            else:  # only the class knows what its bytes mean
                state = self._rebuild(pieces, on_failure)
                if self._attributes is not None:
                    applier.run_isolated(
                        self._attributes.check_names, unwrapped_machine(state.machine), (), {}
                    )
            applier.run_isolated(self._check_messages, state)
            is_own = head.deployment is not None and applier.gate.is_own(head.deployment.code)
            if not self._only_reads and (self._names is not None or not is_own):
                applier.run_isolated(self._check_successors, state)
            self._losses.check()
            on_failure.pop_all()
        return TakenOver(state, self._losses.dropped, sorted(self._losses.affected_tables))

    def _begin(self, cls: type[StateMachine], names: StoredNames, version: int, level: int) -> None:
        """Prepare for the snapshots of another code."""
        versions = self._applier.class_versions
        self.forget()
        self._meanings, self._losses = ChangedMeanings(names, versions.newest, version), self._new_losses()
        for old, new in self._meanings.renames.items():
            self._losses.add(Change(Kind.REMOVED, f"the name {old} (its values are now {new})"))
        if cls._state is not None:
            make = versions.make if cls is versions.newest else cls
            self._attributes = AttributeTakeover(cls, make, self._meanings, self._losses, self._shown, level)

    def forget(self) -> None:
        """Free what the rehearsals have prepared."""
        self._writer = self._attributes = self._tables = None

    def _rebuild(self, pieces: Iterable[bytes | SharedFile], on_failure: ExitStack) -> RestoredState:
        state = self._applier.rebuild(pieces)
        on_failure.callback(discard_machine, state.machine)
        return state

    def _shown(self, value: object) -> str:
        newest = self._applier.class_versions.newest
        text = repr(masked_value(newest, value, had_secrets=self._meanings.had_secrets))
        return text if len(text) <= _MAX_SHOWN else f"{text[:_MAX_SHOWN]}..."

    # -- attributes and tables

    def _restore_by_name(
        self, pieces: Iterable[bytes | SharedFile], on_failure: ExitStack, *, is_rehearsal: bool
    ) -> RestoredState:
        reader = StreamReader(pieces)
        head, built_in = reader.head(), list(reader.parts())
        had_tables, parts = detect_tables(reader.parts_and_files())
        tables: Iterable[tuple[TableHead, SavedRows]] = ()
        values = ValueReader(cast("Iterator[bytes]", parts))
        if had_tables:
            from raftlog.machine.atomic.table_stream import read_saved

            try:
                attributes, _, tables = read_saved(parts)
            except ValueError as error:
                raise SnapshotRefused(str(error)) from error
            values = ValueReader([_encode(attributes)])
        empty = write_stream(msgspec.structs.replace(head, format=FORMAT), (built_in, [map_head(0)]))
        state = self._rebuild(empty, on_failure)
        fill = partial(self._fill, is_rehearsal=is_rehearsal)
        self._applier.run_isolated(fill, unwrapped_machine(state.machine), values, tables)
        if next(parts, None) is not None:
            raise SnapshotRefused("the snapshot is damaged: chunks follow its tables")
        reader.end()
        return state

    def _fill(
        self,
        machine: StateMachine,
        values: ValueReader,
        tables: "Iterable[tuple[TableHead, SavedRows]]",
        *,
        is_rehearsal: bool,
    ) -> None:
        """Restore the attributes and tables of a snapshot into a new state machine."""
        attributes, saving, losses = self._attributes, machine._state, self._losses
        assert attributes is not None, "the class saves its attributes by name"
        assert saving is not None, "the class saves its attributes by name"
        names, others = attributes.restore(machine, values, self.skipped)
        gone = {name: data for name, data in others.items() if name not in saving.names}
        load = partial(self._load_table, machine, is_rehearsal=is_rehearsal)
        for name in saving.table_names:
            if name in others:
                losses.table = name
                with attributes.restoring(name):
                    attributes.with_repair(name, others.pop(name), partial(load, name))
        for head, batches in tables:
            if head.is_index:  # it holds nothing that could be lost
                if saving.index_names:
                    self._table_takeover().offer_index(machine, head, batches)
                continue
            names.append(name := saving.keys.name_of(head.name))
            if name in self.skipped:
                continue
            losses.table = name
            with attributes.restoring(name):
                if name in saving.table_names:
                    load(name, (head, batches))
                elif name in saving.names:
                    from raftlog.machine.atomic.conversion import encode_as_dict

                    rows = b"".join(encode_as_dict(head.totals.rows, batches, saving.saved_types[name]))
                    attributes.restore_as_is(machine, name, rows)
                    attributes.compare_whole(machine, name, rows)
                else:
                    gone[name] = _encode(head.totals)
                    losses.affected_tables.add(name)
        losses.table = ""
        if saving.index_names:
            with attributes.restoring(""):
                self._table_takeover().build_indexes(machine, self.on_progress, is_rehearsal=is_rehearsal)
        try:
            saving.check_saves(machine)
        except USER_ERRORS as error:
            raise SnapshotRefused(f"{machine.name} cannot save it: {describe_error(error)}") from error
        attributes.check_names(machine, names, gone)

    def _load_table(
        self,
        machine: StateMachine,
        name: str,
        saved: "Data | tuple[TableHead, SavedRows]",
        *,
        is_rehearsal: bool,
    ) -> None:
        assert self._attributes is not None, "the class has a table"
        rows = msgspec.Raw(saved) if isinstance(saved, bytes) else saved
        self._table_takeover().load(
            machine, name, rows, self._attributes, partial(self.on_progress, name), is_rehearsal=is_rehearsal
        )

    def _table_takeover(self) -> TableTakeover:
        from raftlog.deploy.taking_over.table_takeover import TableTakeover

        self._tables = self._tables or TableTakeover(self._applier.class_versions.folder)
        return self._tables

    def _restore_composed(self, pieces: Sequence[bytes | SharedFile], on_failure: ExitStack) -> RestoredState:
        """Restore a class whose base classes save themselves, and check the attributes that it adds to them."""
        state = self._rebuild(pieces, on_failure)
        reader = StreamReader(pieces)
        head = reader.head()
        for _ in reader.parts():  # the built-in tables
            pass
        old = split_fields(_composed_content(head, reader.parts_and_files()))
        machine = unwrapped_machine(state.machine)
        bases = {machine.name, *(getattr(base, "name", base.__name__) for base in type(machine).__mro__)}
        for name in sorted(split_fields(old.pop(PARTS_KEY)).keys() - bases):
            self._losses.add(Change(Kind.REMOVED, f"the state of the base class {name}"))
        self._applier.run_isolated(self._check_composed, machine, old)
        return state

    def _check_composed(self, machine: StateMachine, old: Mapping[str, Data]) -> None:
        if (attributes := self._attributes) is None or machine._state is None:
            for name in old:
                self._losses.add(Change(Kind.REMOVED, f"{machine.name}.{name}"))
            return
        old = machine._state.keys.by_name(old)
        for name in filter(old.__contains__, machine._state.names):
            if (data := attributes.repaired(name, old[name])) is not None:  # as `rebuild` has done
                attributes.compare_whole(machine, name, data)
        gone = {name: data for name, data in old.items() if name not in machine._state.names}
        attributes.check_names(machine, old, gone)

    # -- timers and events

    def _check_messages(self, state: RestoredState) -> None:
        """Check that the class decodes pending timers and unhandled events, and keeps their values and meaning."""
        machine, newest = unwrapped_machine(state.machine), self._applier.class_versions.newest
        losses, places = self._losses, dict[str, Place]()
        # The bytes of a message stay as they are, so a removed field is no loss. No replica runs a handler.
        in_timers = self._finder_without(Kind.REMOVED, Kind.FILLED, Kind.CONVERTED)
        in_events = self._finder_without(Kind.REMOVED, Kind.FILLED, Kind.CONVERTED, Kind.VARIES)
        for timer in state.tables.timers.in_order():
            if problem := machine.check(timer.call):
                losses.add_problem(f"a pending timer of {method_name_in(timer.call)} would fail: {problem}")
            elif isinstance(machine, Machine):
                losses.add_problem(self._meanings.find_in_call(timer.call), "in a pending timer,")
                if self._meanings.may_convert_call(timer.call) and (method := machine.method_in(timer.call)):
                    self._compare_arguments(method.call, timer.call, in_timers, places)
        for name, handler in handlers_of(newest).items():
            decoders = {kind: lenient_decoder(event) for kind, event in handler.kinds.items()}
            for event in queue.events if (queue := state.tables.outbox.queues.get(name)) else ():
                if (kind := event.kind) not in decoders:
                    continue
                losses.add_problem(self._meanings.find_in_event(kind, event.body), "in an unhandled event,")
                try:
                    value = decoders[kind](event.body)
                    new = encode_event(value, LEVEL) if self._meanings.may_convert_event(kind) else event.body
                except USER_ERRORS as error:
                    losses.add_problem(
                        f"an unhandled event {kind} would never reach {name}: {describe_error(error)}"
                    )
                    continue
                if new != event.body:
                    if (key := f"event {kind}") not in places:
                        places[key] = Place(f"in an unhandled event, {kind}", type_tree(handler.kinds[kind]))
                    in_events.compare(places[key], self._meanings.stored_place(key), event.body, new)

    def _check_successors(self, state: RestoredState) -> None:
        """Check the timers and events of a predecessor, which runs until the migration, against the newest class."""
        running, newest = type(unwrapped_machine(state.machine)), self._applier.class_versions.newest
        timers = state.tables.timers.in_order()
        for problem in chain(misread_timers(running, newest, timers), misread_events(running, newest)):
            self._losses.add_problem(problem, kind=Kind.UNCONVERTED)

    def _finder_without(self, *ignored: Kind) -> ChangeFinder:
        def report(change: Change) -> None:
            if change.kind is Kind.REPLACED:
                change = change._replace(kind=Kind.UNCONVERTED)
            if change.kind not in ignored:
                self._losses.add(change)

        return ChangeFinder(self._shown, report)

    def _compare_arguments(
        self, call: Call, body: bytes, finder: ChangeFinder, places: dict[str, Place]
    ) -> None:
        """Decode a timer's valid call and encode it again, and compare the arguments."""
        try:
            decoded = call.decode_any_name(body)
        except ValueError:
            decoded = call.forbidden_defaults.decode(body)
        try:
            new = call.encode_decoded(*msgspec.structs.astuple(decoded))
        except TypeError as error:
            self._losses.add_problem(
                f"a pending timer of {method_name_in(body)} would get other arguments: {error}"
            )
            return
        if (key := f"command {method_name_in(body)}") not in places:
            places[key] = Place(f"in a pending timer, {call.where}", type_tree(call.shapes[0]))
        # The old call may name the method by an alias.
        was, now = _split_array(body), _split_array(new)
        stored, form = self._meanings.stored_place(key), places[key].forms[0]
        for position, (before, after) in enumerate(zip(was[1:], now[1:], strict=False), 1):
            finder.compare(form.part(str(position)), stored.at(str(position)), before, after)


def _peek(pieces: Iterable[bytes | SharedFile]) -> tuple[SnapshotHead, bool, Iterator[bytes | SharedFile]]:
    """Return the head of a stream, whether the state is composed of base classes and attributes, and the stream."""
    rest, seen = iter(pieces), list[bytes | SharedFile]()

    def remembered() -> Iterator[bytes | SharedFile]:
        for piece in rest:
            seen.append(piece)
            yield piece

    def replayed() -> Iterator[bytes | SharedFile]:
        while seen:
            yield seen.pop(0)

    reader = StreamReader(remembered())
    head = reader.head()
    for _ in reader.parts():  # the built-in tables
        pass
    is_composed = head.extension is not None or _detect_composed(reader.parts_and_files())[0]
    return head, is_composed, chain(replayed(), rest)


def _detect_composed(parts: Iterator[bytes | SharedFile]) -> tuple[bool, Iterator[bytes]]:
    first = next(parts, b"")
    return detect_composed(
        chain([first if isinstance(first, bytes) else b""], cast("Iterator[bytes]", parts))
    )


def _composed_content(head: SnapshotHead, parts: Iterator[bytes | SharedFile]) -> bytes:
    """Return the map with the attributes of a composed state, or b"" for any other state."""
    is_composed, chunks = _detect_composed(parts)
    return head.extension or (b"".join(chunks) if is_composed else b"")
