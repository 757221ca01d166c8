"""`check_upgrade`: tests a new version of a state machine against the old version's log and snapshots.

The commands come from the test, from a backup or data directory, or are generated. `raftlog.deploy.comparing` does the
comparison.
"""

import asyncio
import tempfile
import warnings
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing, suppress
from itertools import islice
from pathlib import Path
from random import Random
from typing import cast

import msgspec

from raftlog.checks.call_source import call_source, list_source, value_source
from raftlog.checks.command_log import CommandLog
from raftlog.checks.determinism import CheckFailed
from raftlog.checks.diagnosis.shrinker import shrink_commands
from raftlog.checks.generate.calls import CallGenerator
from raftlog.checks.reproduction import as_test
from raftlog.core.group_list import GroupList, ListedGroup
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.membership import Membership
from raftlog.core.topology import GroupName, GroupRole
from raftlog.core.versions import LEVEL, Versions
from raftlog.deploy.checks.previous_release import load_previous, shared_definitions, shared_modules
from raftlog.deploy.comparing.comparison import Comparison, without_failing
from raftlog.deploy.comparing.moved_keys import KeySamples, find_moved_key
from raftlog.deploy.comparing.recorded_commands import first_compared, recorded_commands
from raftlog.deploy.comparing.replay import RecordedCommand, Replayer, ReplayRequest, membership_with
from raftlog.deploy.comparing.report import describe
from raftlog.deploy.comparing.schema import Schema, TypeSchema, schema_of
from raftlog.deploy.taking_over.losses import NameReplaced, StateLost
from raftlog.machine.code.stored_names import stored_names
from raftlog.machine.guards.class_check import check_class
from raftlog.machine.guards.migration_check import describe_unmentioned
from raftlog.machine.routing.naming import stored_topology
from raftlog.machine.routing.sharding import shard_rules, why_breaks_shards, why_keys_move
from raftlog.machine.sandbox.calls import OutsideEffect, in_sandbox
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.stream_format import SnapshotRefused, StreamReader, write_stream
from raftlog.machine.state_kinds import allows_duplicates, traits_of
from raftlog.machine.state_machine import Context, StateMachine
from raftlog.machine.typed_machine import Machine, method_name_in
from raftlog.machine.values.serialization import split_call
from raftlog.node.replay.file_readers import read_snapshot
from raftlog.recovery import BackupReader, OfflineNode, check_backup, read_offline_node
from raftlog.shards import Workspace
from raftlog.storage import LocalDisk

_FIRST_TIME = 1_700_000_000_000_000
_RUNS, _CALLS = 8, 60
"""The number of generated logs, and of calls in each log."""
_SHRINK_SECONDS = 5.0
"""The time limit for shrinking, in seconds."""

Chunks = Collection[bytes | SharedFile]


class UpgradeWarning(UserWarning):
    """The new class is compatible, but may drop values, or should be changed to make the upgrade smoother."""


class _History(msgspec.Struct):
    """Commands recorded with the old class, and the state before them."""

    commands: list[RecordedCommand]
    snapshot: Chunks | None = None
    """The snapshot that the commands start from; None for the initial state."""
    listed: ListedGroup | None = None
    """The group that the history is from; None for group 0, and if the history is not from a cluster."""
    workspace: Workspace | None = None
    """Holds the states and snapshots of a cluster, whose tables may be larger than memory."""


def check_upgrade(
    old: type[StateMachine] | str | Path,
    new: type[StateMachine],
    commands: Sequence[bytes] | None = None,
    *,
    backup: str | Path | None = None,
    machine: str = "",
) -> None:
    """Check that a new version of a class behaves like the old version for everything that the old version knows.

    - All results, declared errors, faults, events, states and query results are the same.
    - The new class takes over a snapshot of the old class as in a deployment, and behaves the same from there.
    - A migration to a higher `version` succeeds.
    - The sandbox rejects no command of the new class, whatever it does with the old class.
    - Every call keeps its shard key, whatever its `revision`. This is skipped if `backup` shows that the state
      machine has no shards. Generated commands have arbitrary keys, so a change that is harmless only for your
      keys, such as `str` to `int`, needs `commands` or `backup`.

    Additions are ignored: fields with a default, attributes and commands. Commands and queries with a different
    `revision` are skipped, which is how you approve a fix. The class must keep its old behavior until the cluster
    reaches the higher `version`, so commands run with the old class's version.

    A release includes what its functions import. A rebuilt wheel is a new release, unless the platforms differ.

    A deployment has these rules for stored values:

    - Enum members keep their values, so add to an `auto()` enum at its end, and never reuse the value of a removed
      member. The fields of a `NamedTuple`, `array_like` struct or event, and a pending timer's parameters, keep their
      order. Removing a member or field that the state uses needs a migration.
    - A new name at an old number or position counts as a rename only if nothing else in that type changes, because
      several renames could hide a reordering. Rename one per deployment, or approve them together. Enum members with
      text values can all be renamed at once.
    - A new field whose default varies, such as `uuid4`, is rejected even with approval: assign it in a migration.
    - A default cannot change while a stored object lacks that field. Assign the field in a migration, or first deploy
      a struct without `omit_defaults`, and let such timers and unhandled events end.
    - If the old code has stored a value of the wrong type, an approval converts a number, and otherwise drops the
      smallest field or row around the value. Outside rows, a field without a default gets its initial value.
    - A new unique index is rejected if the rows have duplicates after `commands`, or in `backup`.
    - A table that keeps its types is linked, and no row is read. Other tables are converted ahead of time, into a
      copy on disk. Without a migration, a key type can change only between an enum or `NamedTuple` and its plain
      values. A `dict` that becomes a `Table` loses its order of insertion, also if you go back. A `Table` that becomes
      a `dict` is loaded into memory.
    - When a `dict` becomes a `Table` or the reverse, earlier commands keep their effects. A method whose result
      depends on the order of the keys then behaves differently, and needs a new `revision`.
    - In `migrate`, `self.orders = old.open` renames a table, and a loop over `old.open.items()` converts it in
      constant memory if the loop builds new values. Calls wait for the whole loop.

    Without `--accept-code results`, a node that starts with a changed class makes the same comparison on the newest
    10,000 commands of its log, and exits if one differs. The node uses the sources that it keeps in `code` or
    `code-GROUP` in its data directory. That check has these limits:

    - It stops after 10 seconds, but covers at least the last 100 commands. Commands that fail with the old class, or
      that the old class does not know, are ignored.
    - Shards share those 10 seconds. The node begins with its longest log. Each later shard is still compared on its
      last 100 commands, from its snapshot if that has at most 2 MiB.
    - If the cluster has already reached the higher `version`, both classes are compared at the earlier version,
      without the migration.
    - If the newest snapshot exceeds 64 MiB, both classes start from their initial state, so effects on older data
      are not found.
    - Commands that the node missed while it was down are compared once it has them. Until then it is a standby
      and not ready. Only in a cluster whose log does not name its code yet (`raftlog docs class-upgrades`) does the
      new class run meanwhile, and may return wrong query results.
    - It is skipped for a class that has run on the node before, for a class in `__main__` or in raftlog itself, and
      on a node that has no stored sources, such as a new member.
    - If the stored sources cannot be imported or the class is not deterministic, the node starts and logs why.
    - A change of data files or installed packages is a deployment, but alone does not start this check.

    Args:
        old: a folder with your modules of the previous release, which has a class of the same module and name as
            `new`. Its `import` statements find the modules in that folder. Or the previous class itself, from a copy of
            its file or renamed in the same file. The modules that both classes import are then not compared, so a
            copy fails if those define a type of its state, calls or events.
        new: the current class.
        commands: commands from `encode_call` with the old class; None generates them from its annotations.
        backup: a backup file or a copy of a node's data directory, whose state and recorded commands are used.
        machine: the name of a state machine in `backup`. By default, the only one, or the only one of this class.
            Each of its shards in `backup` is checked, unless you name one, such as `carts.3`.

    Example:
        check_upgrade("previous", shop.Shop)
        check_upgrade(shop_v1.Shop, shop.Shop, backup="copy-of-data")

    Raises:
        CheckFailed: the classes differ. The message names the first such command, the likely cause and a fix.
        LookupError: `backup` has no matching state machine, or several; or the folder `old` lacks the class.
        MachineRefused: a restart would lose state of the new class, so no node would start with it.
    """
    check_class(new)
    folder = str(old) if isinstance(old, str | Path) else ""
    if isinstance(old, str | Path):
        old = load_previous(Path(old), new)
    elif shared := shared_modules(old, new):
        text = (
            f"both classes import the current {', '.join(shared)}, so no change there is found: copy all modules of "
            f'the previous release into a folder, and call check_upgrade("FOLDER", {new.__name__})'
        )
        if definitions := shared_definitions(old, shared):
            raise CheckFailed(f"{', '.join(definitions)} would be compared with itself: {text}")
        warnings.warn(text, UpgradeWarning, stacklevel=2)
    if new.version < old.version:
        raise CheckFailed(
            f"{new.__name__} has version {new.version}, and {old.__name__} had {old.version}: no node starts with it"
        )
    if backup is not None:
        samples = KeySamples(shards=0)
        scratch = Path(tempfile.gettempdir()) if _needs_disk(old) or _needs_disk(new) else None
        with closing(Workspace(new, scratch)) as workspace:
            for name, history in _read_histories(Path(backup), old, new, machine, workspace):
                _add_keys(samples, old, history)
                if commands is not None:
                    history.commands += _recorded(old, commands)
                try:
                    _check_effects(old, new, history)
                    _check(old, new, history)
                except CheckFailed as failed:
                    if not GroupName.parse(name).is_whole:
                        failed.add_note(f"This was found in the shard {name}.")
                    raise
    elif commands is not None:
        samples = KeySamples()
        _check_effects(old, new, history := _History(_recorded(old, commands)))
        _check(old, new, history)
    else:
        samples = KeySamples()
        for seed in range(_RUNS):
            generated = _generate_commands(old, seed)
            _check_effects(old, new, _History(generated))
            generated = without_failing(_replayer(old, old, None), generated)
            samples.commands |= {command.body: set() for command in generated}
            with allows_duplicates.set(True):
                _check_generated(old, new, generated, folder)
    if samples.shards and (rules := shard_rules(old)):
        samples.commands = {body: set[int]() for body in commands or ()} | samples.commands
        sides = _replayer(old, old, None), _replayer(new, old, None)
        why = (
            why_keys_move if backup is None else why_breaks_shards
        )  # only a backup shows that there are shards
        if moved := why(new, rules) or (samples.shards > 1 and find_moved_key(*sides, samples)):
            raise CheckFailed(moved)


def _needs_disk(machine: type[StateMachine] | None) -> bool:
    return machine is not None and (traits_of(machine).copies_need_disk or _needs_disk(machine._predecessor))


def _add_keys(samples: KeySamples, old: type[StateMachine], history: _History) -> None:
    """Add the recorded commands and the stored keys of a shard to `samples`."""
    if (listed := history.listed) is None or not listed.shards:
        return
    samples.shards = listed.shards
    for command in history.commands:
        if not command.membership:
            samples.commands.setdefault(command.body, set()).add(listed.shard)
    if history.snapshot is not None:
        samples.stored += _replayer(old, old, history).stored_keys(listed.shard, listed.shards)


def _check_generated(
    old: type[StateMachine], new: type[StateMachine], generated: list[RecordedCommand], folder: str
) -> None:
    """Check generated commands. On failure, shrink them and add a minimal test to the message."""

    def failure(log: CommandLog) -> str:
        commands = _recorded(old, log.commands)
        if without_failing(_replayer(old, old, None), commands) != commands:
            return ""
        try:
            with warnings.catch_warnings(action="ignore"):
                _check(old, new, _History(commands))
        except CheckFailed as failed:
            return str(failed)
        return ""

    try:
        _check(old, new, _History(generated))
    except CheckFailed:
        assert issubclass(old, Machine), "generated calls need a `Machine` subclass"
        full_log = CommandLog([command.body for command in generated])
        if not failure(full_log):
            raise
        log = shrink_commands(old, full_log, lambda smaller: failure(smaller) != "", _SHRINK_SECONDS)
        raise CheckFailed(failure(log) + as_test(_source(old, new, log, folder))) from None


def _source(old: type[Machine], new: type[StateMachine], log: CommandLog, folder: str) -> str:
    """Return the source of a `check_upgrade` call. Classes with the same name are qualified by their modules."""
    if folder:  # a test cannot name that class or its types, so the calls are encoded already
        calls = "".join(f"    {body!r},  # {call_source(old, body)}\n" for body in log.commands)
        return f"check_upgrade({value_source(folder)}, {new.__name__}, [\n{calls}])"
    names = [cls.__name__ for cls in (old, new)]
    if names[0] == names[1]:
        names = [f"{cls.__module__}.{cls.__name__}" for cls in (old, new)]
    calls = list_source(old, log).replace(f"encode_call({old.__name__}.", f"encode_call({names[0]}.")
    return f"check_upgrade({', '.join(names)}, {calls})"


def _generate_commands(old: type[StateMachine], seed: int) -> list[RecordedCommand]:
    """Generate commands for the old class. Some may end in a fault, which the new class is free to fix."""
    if not issubclass(old, Machine):
        raise TypeError(f"{old.__name__} takes bytes: give the commands yourself")
    calls, machine, bodies = CallGenerator(old, Random(seed)), old(), []
    for position in range(_CALLS):
        bodies.append(calls.generate())
        context = Context(index=position + 1, log_time=_FIRST_TIME + position * 1000, version=old.version)
        with suppress(Exception):
            calls.add_result(bodies[-1], in_sandbox(old, context, machine.apply, bodies[-1], context))
    return _recorded(old, [*bodies, *_as_recorded_earlier(schema_of(old), bodies)])


def _as_recorded_earlier(known: Schema, commands: Sequence[bytes]) -> list[bytes]:
    """Return one call per command with all defaults omitted, as it was recorded before those parameters existed."""
    last = {method_name_in(body): split_call(body)[1:] for body in commands}
    return [
        msgspec.msgpack.encode(
            [name, *map(_without_defaults, (kind for _, kind in call.parameters[: call.required]), values)]
        )
        for name, call in known.calls.items()
        if (values := last.get(name)) is not None
    ]


def _without_defaults(kind: TypeSchema, value: object) -> object:
    """Return an encoded object without the fields that have defaults, recursively."""
    if kind.kind != "object" or not isinstance(value, dict):
        return value
    return {
        name: _without_defaults(kind.parts[name], field_value) if name in kind.parts else field_value
        for name, field_value in value.items()
        if name not in kind.defaults
    }


def _recorded(machine: type[StateMachine], commands: Sequence[bytes]) -> list[RecordedCommand]:
    return [
        RecordedCommand(0, position, _FIRST_TIME + position * 1000, machine.version, body)
        for position, body in enumerate(commands)
    ]


def _check_effects(old: type[StateMachine], new: type[StateMachine], history: _History) -> None:
    """Fail if the sandbox rejects a command of the new class. A comparison ignores what fails with both classes."""
    request = ReplayRequest(
        history.commands, [], from_snapshot=history.snapshot is not None, allows_duplicates=True
    )
    for answer in _replayer(new, old, history).replay(request).answers:
        if answer.has_outside_effect:
            raise CheckFailed(answer.fault.removeprefix(f"{OutsideEffect.__name__}: "))


def _check(old: type[StateMachine], new: type[StateMachine], history: _History) -> None:
    """Compare the classes from the start of the history and again from a snapshot after it, then test the migration."""
    pieces = _replayer(old, old, history).snapshot_after(history.commands)
    snapshot = list(pieces) if history.workspace is None else history.workspace.save(pieces)
    final = msgspec.structs.replace(history, snapshot=snapshot)
    try:
        _replayer(new, old, final).take_over(_as_written_by(new.name, snapshot), stored_names(old))
        loss = None
    except (StateLost, SnapshotRefused) as error:
        loss = error
    if isinstance(loss, NameReplaced):  # it causes the differences that follow
        raise CheckFailed(f"after the commands, {loss}")
    schemas = _compare(old, new, history)
    _compare(old, new, final)
    if loss is not None:
        raise CheckFailed(f"after the commands, {loss}")
    if new.version > old.version:
        upgraded = RecordedCommand(0, 0, 0, 0, b"", membership_with(Versions(LEVEL, new.version)))
        [answer] = _replayer(new, old, final).replay(ReplayRequest([upgraded], [])).answers
        if answer.fault:
            raise CheckFailed(f"after the commands, {answer.fault}")
        if text := describe_unmentioned(new):
            warnings.warn(text, UpgradeWarning, stacklevel=3)
    else:
        _warn_of_version(*schemas)


def _compare(old: type[StateMachine], new: type[StateMachine], history: _History) -> tuple[Schema, Schema]:
    """Replay a history with both classes, and return their schemas. Raise `CheckFailed` at the first difference."""
    comparison = Comparison(
        _replayer(old, old, history),
        _replayer(new, old, history),
        history.commands,
        from_snapshot=history.snapshot is not None,
    )
    if (finding := comparison.find()) is not None:
        raise CheckFailed(describe(comparison, finding, _place))
    return comparison.old, comparison.new


def _place(recorded: RecordedCommand) -> str:
    return f"{f'entry {recorded.index}, ' if recorded.index else ''}command {recorded.ordinal}"


def _replayer(machine: type[StateMachine], before: type[StateMachine], history: _History | None) -> Replayer:
    snapshot, workspace = (None, None) if history is None else (history.snapshot, history.workspace)
    return Replayer(
        machine,
        versions=Versions(LEVEL, before.version),
        snapshot=None if snapshot is None else lambda: _as_written_by(machine.name, snapshot),
        folder=None if workspace is None else workspace.folder,
    )


def _as_written_by(name: str, snapshot: Chunks) -> Iterator[bytes | SharedFile]:
    """Rewrite a snapshot's header so that a class called `name` can restore it in group 0."""
    reader = StreamReader(snapshot)
    head = reader.head()
    (sessions, (_, version)) = head.machines
    renamed = msgspec.structs.replace(head, group=META_GROUP, machines=(sessions, (name, version)))
    return write_stream(renamed, (reader.parts_and_files() for _ in head.machines))


def _warn_of_version(old: Schema, new: Schema) -> None:
    """Warn about a new command or parameter without a higher version: its calls fail during a rolling upgrade."""
    for name, call in new.calls.items():
        old_call = old.calls.get(name)
        if not call.is_query and (old_call is None or len(old_call.parameters) < len(call.parameters)):
            change = "is new" if old_call is None else "has more parameters than before"
            text = (
                f"{new.name}.{name} {change}, and the version is still {new.version}: calls of it fail until every node"
                f" has the class. With `version = {new.version + 1}` they wait for that, but a higher"
                " version cannot be undone"
            )
            warnings.warn(text, UpgradeWarning, stacklevel=4)
            return


def _read_histories(
    backup: Path, old: type[StateMachine], new: type[StateMachine], name: str, workspace: Workspace
) -> Iterator[tuple[str, _History]]:
    """Yield the name and the history of each of the state machine's groups in a backup file or data directory."""
    classes = (old.name, new.name)
    if backup.is_dir():
        offline = asyncio.run(_read_node(backup))
        groups = _choose_groups(backup, offline.listed, offline.identity.machine, classes, name)
        if not (stored := [replica.group for replica in offline.groups if replica.group in groups]):
            raise LookupError(
                f"{backup} has no replica of {name or old.name}: use a backup, or the directory of another node"
            )
        for group in stored:
            yield (
                offline.listed.name_of(group),
                _read_directory(backup, offline, group, old.version, workspace),
            )
        return
    summary = check_backup(backup)
    groups = _choose_groups(backup, summary.listed, summary.groups[0].machine, classes, name)
    with backup.open("rb") as source:
        for manifest, parts in BackupReader(source, str(backup)).groups():
            if manifest.group in groups:
                own = workspace.save(islice(parts, len(manifest.own)))
                shared = [SharedFile(part, len(part)) for part in parts]
                history = _History(
                    [], [*shared, *own] if shared else own, summary.listed.find(manifest.group), workspace
                )
                yield summary.listed.name_of(manifest.group), history
                if manifest.group == groups[-1]:
                    return
            for _ in parts:
                pass
    raise LookupError(f"{backup} has no group {groups[-1]}")


def _choose_groups(
    backup: Path, listed: GroupList, first: str, classes: Collection[str], name: str
) -> list[GroupId]:
    """Return the groups called `name`, or else the groups that run any of `classes`. `first` is group 0's class."""
    topology = stored_topology(listed, first)
    if name:
        matches = topology.serving(name)
        if matches and matches[0].role is GroupRole.HOME:  # its attached groups have another class
            matches = [group for group in matches if group.class_name in classes] or matches[:1]
    else:
        is_alone = len(topology.groups) == 1
        matches = [
            group for group in topology.groups if group.serves and (is_alone or group.class_name in classes)
        ]
    if len({group.machine_name for group in matches}) != 1:
        raise LookupError(
            f"{backup} has the state machines {topology.listing}: name one of them, as in "
            f"machine={(matches or topology.groups)[-1].machine_name!r}"
        )
    return [group.id for group in matches]


async def _read_node(directory: Path) -> OfflineNode:
    disk = LocalDisk(directory, read_only=True)
    try:
        return await read_offline_node(disk)
    finally:
        await disk.close()


def _read_directory(
    directory: Path, offline: OfflineNode, wanted: GroupId, old_version: int, workspace: Workspace
) -> _History:
    group = next(stored for stored in offline.groups if stored.group == wanted)
    first = first_compared(group.log.base.last.index, group.log.last.index)
    stretches = group.log.stretches(first, group.log.last.index) if first <= group.log.last.index else ()
    in_force: Membership = group.membership.membership
    snapshot: Chunks | None = None
    if group.snapshot is not None:
        pieces = read_snapshot(directory, group.snapshot)
        snapshot = list(pieces) if group.snapshot.shared else workspace.save(cast("Iterator[bytes]", pieces))
    commands = recorded_commands(directory, wanted, stretches, in_force, old_version)
    return _History(commands, snapshot, offline.listed.find(wanted), workspace)
