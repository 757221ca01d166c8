"""Reads the recent commands from a node's log, for replay through two versions of its state machine's class."""

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import msgspec

from raftlog.core.entry import Entry, EntryKind, decode_commands
from raftlog.core.ids import GroupId, Index
from raftlog.core.membership import Membership, encode_membership
from raftlog.core.versions import Versions
from raftlog.deploy.comparing.replay import RecordedCommand
from raftlog.machine.routing.sharding import call_in, keys_of, why_wrong_shard
from raftlog.machine.shard_key import NotShardable
from raftlog.machine.state_machine import MACHINE, MALFORMED_VERSION, StateMachine
from raftlog.node.replay.file_readers import read_entries
from raftlog.storage.segments.group_index import Stretch

MAX_COMMANDS = 10_000
"""The max number of commands that are compared. The newest commands are used."""
MAX_BYTES = 8 << 20
"""The max total size of the commands that are compared."""


def first_compared(base: Index, last: Index, max_entries: int = MAX_COMMANDS) -> Index:
    """Return the index of the first entry to read for a comparison, in a log with the entries `base + 1` to `last`."""
    return max(base + 1, last - max_entries + 1)


def recorded_commands(
    directory: Path, group: GroupId, stretches: Iterable[Stretch], in_force: Membership, old_version: int
) -> list[RecordedCommand]:
    """Read the newest commands of a group's log, as the input for comparing an old class with a new class.

    `stretches` locates the entries in the segment files of `directory`. The first item returned is not a command:
    it carries `in_force`, the current membership, which sets the feature level and command version of the replay.

    The commands need not follow from the state to which they are applied, because both versions get the same input.
    Nothing returned is newer than `old_version`, the version of the old class: beyond that version the new class
    may legitimately differ.

    Raises:
        UnusableFile, OSError: the log cannot be read.
    """
    entries = (entry for stretch in stretches for entry in read_entries(directory, group, stretch))
    return commands_in(entries, in_force, old_version)


def commands_in(entries: Iterable[Entry], in_force: Membership, old_version: int) -> list[RecordedCommand]:
    """Return what `recorded_commands` does, for entries that are read already."""
    commands: deque[RecordedCommand] = deque(maxlen=MAX_COMMANDS)
    for entry in entries:
        if entry.kind is EntryKind.COMMANDS:
            commands.extend(
                RecordedCommand(entry.index, ordinal, entry.log_time, command.machine_version, command.body)
                for ordinal, command in enumerate(decode_commands(entry.payload))
                if command.machine == MACHINE
                and command.machine_version != MALFORMED_VERSION
                and command.machine_version <= old_version
            )
    size = sum(len(command.body) for command in commands)
    while size > MAX_BYTES:
        size -= len(commands.popleft().body)
    membership = msgspec.structs.replace(in_force, versions=versions_up_to(in_force.versions, old_version))
    return [RecordedCommand(0, 0, 0, 0, b"", encode_membership(membership)), *commands]


def has_readable_key(machine: type[StateMachine], commands: Iterable[RecordedCommand]) -> bool:
    """Return whether a class can compute the shard key of some command."""
    for command in commands:
        with suppress(NotShardable):
            if keys_of(call_in(machine, command.body), command.body):
                return True
    return False


def first_misplaced(
    machine: type[StateMachine], commands: Iterable[RecordedCommand], shard: int, shards: int
) -> RecordedCommand | None:
    """Return the first command of a shard that a class sends to another shard."""
    return next((each for each in commands if why_wrong_shard(machine, each.body, shard, shards)), None)


def versions_up_to(versions: Versions, command_version: int) -> Versions:
    """Return `versions` with the command version capped at `command_version`."""
    return Versions(versions.level, min(versions.command_version, command_version))
