"""The reader for the TOML table of mutants and the list of traps that the mutants cover.

Both files exist only in a source checkout, not in releases.
"""

import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from jepsen_like.mutants.mutant import Mutant
from raftlog.util.text import decode_text

DEFAULT_TABLE_PATH = Path("tests/mutation/mutants.toml")
"""The path of the table of mutants, relative to the root of a checkout."""


class TableMissing(Exception):
    """No table of mutants was found."""


class Trap(msgspec.Struct, frozen=True):
    """A bug that a released Raft implementation is known to have had."""

    title: str
    star: bool = False
    """Whether the trap must have a mutant once the affected feature exists."""
    later: str = ""
    """The feature that the trap needs, if that feature does not exist yet."""
    reason: str = ""
    """The reason why the bug is impossible in raftlog, if it is."""


class Table(msgspec.Struct, frozen=True):
    """The mutants in the order of the file, and the known bugs of other implementations (`Trap`) by id."""

    mutants: tuple[Mutant, ...]
    rows: Mapping[str, Trap]
    stories: str = ""
    """The `package.module:function` that runs a mutant's scripts and tests and returns the names of the failures."""

    def named(self, name: str) -> Mutant:
        """Return the mutant with this name.

        Raises:
            KeyError: no mutant has the name.
        """
        return {mutant.name: mutant for mutant in self.mutants}[name]

    def without_mutant(self) -> dict[str, Trap]:
        """Return the known bugs that require a mutant (`Trap.star`) but have none, by id."""
        planted = {mutant.row for mutant in self.mutants}
        return {id: row for id, row in self.rows.items() if row.star and id not in planted}

    def uncovered_traps(self) -> dict[str, Trap]:
        """Return the known bugs that still need a mutant, because their feature exists and they are possible."""
        return {id: row for id, row in self.without_mutant().items() if not (row.later or row.reason)}


def find_table(given: Path | None) -> Path:
    """Return the path of the table of mutants.

    The path is `given`, or else the table in the working directory or in this checkout.

    Raises:
        TableMissing: the file does not exist.
    """
    if given is not None:
        if given.is_file():
            return given
        raise TableMissing(f"there is no table of mutants at {given}")
    checkout = Path(__file__).resolve().parents[2]
    for root in (Path.cwd(), checkout):
        if (root / DEFAULT_TABLE_PATH).is_file():
            return root / DEFAULT_TABLE_PATH
    raise TableMissing(
        "releases contain no mutants: run this in a checkout, which has "
        f"{DEFAULT_TABLE_PATH}, or name a table with --table"
    )


def read_table(path: Path) -> Table:
    """Read a table of mutants from a TOML file.

    The top-level key `traps` is the path of the list of traps, relative to the table. The top-level key `class` is
    the default class of the mutants.

    Raises:
        ValueError: the file is not a valid table of mutants.
    """
    try:
        content = tomllib.loads(decode_text(path.read_bytes()))
        traps, stories = content.pop("traps", None), content.pop("stories", "")
        impossible = content.pop("impossible", {})
        common = {"class": content.pop("class")} if "class" in content else {}
        mutants = tuple(_mutant(name, common | row) for name, row in content.items())
        rows = {} if traps is None else _rows(path.parent / traps)
        for id, argument in impossible.items():
            rows[id] = msgspec.structs.replace(rows[id], reason=argument.strip())
    except (tomllib.TOMLDecodeError, msgspec.ValidationError, KeyError, TypeError) as error:
        raise ValueError(f"{path} is not a table of mutants: {error}") from error
    return Table(mutants, rows, stories)


def _mutant(name: str, row: Mapping[str, Any]) -> Mutant:
    try:
        mutant = msgspec.convert({"name": name, **_trimmed(row)}, Mutant)
    except msgspec.ValidationError as error:
        raise msgspec.ValidationError(f"[{name}]: {error}") from error
    if mutant.kind != "checker" and not (mutant.row or mutant.near):
        raise msgspec.ValidationError(f"[{name}] names no trap: set `row` or `near`")
    if mutant.kind != "harness" and mutant.tiers and not mutant.oracles:
        raise msgspec.ValidationError(f"[{name}] names no oracle that must see it")
    if not (mutant.tiers or mutant.scripts or mutant.tests):
        raise msgspec.ValidationError(f"[{name}] names nothing that could kill it: tiers, scripts or tests")
    return mutant


def _trimmed(row: Mapping[str, Any]) -> dict[str, Any]:
    # A multi-line string may begin and end with an empty line.
    return {field: value.strip("\n") if isinstance(value, str) else value for field, value in row.items()}


def _rows(path: Path) -> dict[str, Trap]:
    return msgspec.convert(tomllib.loads(decode_text(path.read_bytes())), dict[str, Trap])
