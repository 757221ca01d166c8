"""The record of a mutation campaign: a file of JSON lines from which an interrupted campaign resumes.

The first line holds the build and the options, and each further line holds the result for one mutant. A result is
reused only for an identical mutant, so a mutant that was edited in the table is evaluated again.
"""

from pathlib import Path

import msgspec

from jepsen_like.mutants.evaluation import MutantResult, Options
from jepsen_like.mutants.mutant import Mutant
from jepsen_like.sim.campaign.build_info import Build
from jepsen_like.sim.plan import Tier
from jepsen_like.sim.verdict import Run
from raftlog.core.ids import Micros

FORMAT = 1


class MutationHeader(msgspec.Struct, frozen=True, kw_only=True):
    """The build and the options of a campaign."""

    mutants: int = FORMAT
    build: Build
    tiers: tuple[Tier, ...]
    seeds: int
    first_seed: int
    span: Micros
    harness_seeds: int


class MutantLine(msgspec.Struct, frozen=True, kw_only=True):
    """One line of a record: the result for one mutant, and the number of clean runs so far."""

    result: MutantResult = msgspec.field(name="hunted")
    clean_runs: int
    red: tuple[Run, ...] = ()
    """The runs that failed although no mutant was planted."""


class BadRecord(ValueError):
    """A file is not the record of a mutation campaign, or belongs to a different campaign or build."""


def header_of(options: Options, build: Build) -> MutationHeader:
    """Build the first line of the record for a campaign with these options."""
    return MutationHeader(
        build=build,
        tiers=options.tiers,
        seeds=options.seeds,
        first_seed=options.first_seed,
        span=options.span,
        harness_seeds=options.harness_seeds,
    )


class Record:
    """An open record file of a mutation campaign, new or resumed. Use as a context manager.

    `lines` holds the results that were in the file when the file was opened. A torn last line is truncated.
    """

    def __init__(self, path: Path, header: MutationHeader) -> None:
        """Create the record file, or open an existing record for appending.

        Raises:
            BadRecord: the file belongs to a different build or campaign, or is not a record.
        """
        self.lines: list[MutantLine] = []
        content = path.read_bytes() if path.exists() else b""
        complete_size = content.rfind(b"\n") + 1
        if complete_size:
            self.lines = _read(path, content[:complete_size], header)
        path.parent.mkdir(parents=True, exist_ok=True)
        self._file = path.open("r+b" if content else "wb")
        self._file.truncate(complete_size)
        self._file.seek(complete_size)
        if not complete_size:
            self._write(header)

    def result_for(self, mutant: Mutant) -> MutantResult | None:
        """Return the recorded result for an identical mutant, or None."""
        return next((line.result for line in self.lines if line.result.mutant == mutant), None)

    def append(self, line: MutantLine) -> None:
        """Append a result, and flush it to the file."""
        self._write(line)

    def _write(self, value: MutationHeader | MutantLine) -> None:
        self._file.write(msgspec.json.encode(value) + b"\n")
        self._file.flush()

    def __enter__(self) -> Record:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()


def _read(path: Path, content: bytes, expected: MutationHeader) -> list[MutantLine]:
    first, *rest = content.splitlines()
    try:
        header = msgspec.json.decode(first, type=MutationHeader)
        lines = [msgspec.json.decode(text, type=MutantLine) for text in rest]
    except msgspec.MsgspecError as error:
        raise BadRecord(f"{path} is not the record of a mutation campaign: {error}") from error
    # The source is compared, not the commit, which may have changed documentation only.
    wanted = msgspec.structs.replace(expected, build=header.build)
    if (header.build.source, header.build.python) != (expected.build.source, expected.build.python):
        raise BadRecord(
            f"{path} was made with other source code, of commit {header.build.commit}: name another file"
        )
    if header != wanted:
        raise BadRecord(f"{path} is of a campaign with other seeds or tiers, {header}: name another file")
    return lines
