"""The first half of `raftlog restore` from an archive: writes a moment of it as a backup."""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec

from raftlog.archive.archive import RestoredMachine
from raftlog.archive.moments import CommandRef, Moment
from raftlog.cli.past.options import open_archive
from raftlog.cli.past.text import difference_lines, json_of


def write_moment(
    place: str, file: Path, moment: Moment, without: Sequence[CommandRef], **options: Any
) -> list[RestoredMachine]:
    """`options` are those of `reading_options`. Machines keep their files beside `file` meanwhile."""
    with open_archive(place, scratch=file.parent if file.parent.is_dir() else None, **options) as (
        archive,
        _,
    ):
        return archive.write_backup(file, moment, without=map(str, without))


def machine_values(machines: Sequence[RestoredMachine]) -> object:
    """For JSON."""
    return msgspec.json.decode(json_of(machines))


def machine_lines(machines: Sequence[RestoredMachine]) -> Iterator[str]:
    """For people."""
    for each in machines:
        if not each.before:
            yield f"{each.name} begins empty: the archive does not have it"
            if each.spec.startswith("statemachines.topics"):
                yield f"the links of {each.name} are lost with it: create them again (`raftlog docs links`)"
        else:
            time = (
                ""
                if each.time is None
                else f"; its last entry is of {each.time.isoformat(' ', 'milliseconds')}"
            )
            yield f"{each.name} as it was before {each.before}{time}"
        if each.differences is not None:
            yield from difference_lines(each.differences)
    if len(machines) > 1 and any(each.differences for each in machines):
        yield "Other machines keep what they got from the commands taken out (`raftlog docs history#undo-one-command`)"


def room_beside(target: Path) -> Path | None:
    """A folder on the disk of something that is about to be made; None: none can be written."""
    found = next((each for each in target.absolute().parents if each.is_dir()), None)
    return found if found is not None and os.access(found, os.W_OK) else None
