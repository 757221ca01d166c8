"""A campaign's ledger: a JSON Lines file with the result and trace hash of every run, for replay and comparison.

The first line identifies the build and the campaign. Each further line is one run, flushed when the run finishes. A
crash may tear the last line; readers ignore a torn line, and resuming truncates it. Finished ledgers may be
compressed (`.gz`, `.xz`), which makes them read-only.
"""

import gzip
import lzma
from pathlib import Path
from types import TracebackType
from typing import BinaryIO

import msgspec
import xxhash

from jepsen_like.sim.campaign.build_info import Build
from jepsen_like.sim.plan import Plan, Tier
from jepsen_like.sim.verdict import Run
from raftlog.core.ids import Micros

FORMAT = 1


class LedgerHeader(msgspec.Struct, frozen=True, kw_only=True):
    """The first line of a ledger. All runs in a ledger share one build, tier and span."""

    ledger: int = FORMAT
    build: Build
    tier: Tier
    span: Micros
    simulator_name: str = msgspec.field(name="place")
    first_seed: int


class LedgerLine(msgspec.Struct, frozen=True, kw_only=True):
    """The ledger's record of one run."""

    commit: str
    plan: str
    """The `digest` of the seed's plan."""
    seconds: float
    """The run's wall-clock duration, which varies between otherwise identical runs."""
    run: Run


class BadLedger(Exception):
    """A file is not a ledger, or is the ledger of another campaign. The message says what to do."""


def digest(plan: Plan) -> str:
    """Return the hash of a plan, as 16 hexadecimal digits."""
    return xxhash.xxh3_64(msgspec.json.encode(plan)).hexdigest()


def read(path: Path) -> tuple[LedgerHeader, list[LedgerLine]]:
    """Return a ledger's header and its complete lines, in the order in which the runs finished.

    Raises:
        BadLedger: the file is unreadable, or is not a ledger of this format.
    """
    header, lines, _ = _read(path, _bytes(path))
    return header, lines


def _bytes(path: Path) -> bytes:
    try:
        content = path.read_bytes()
        match path.suffix:
            case ".gz":
                return gzip.decompress(content)
            case ".xz":
                return lzma.decompress(content)
            case _:
                return content
    except (OSError, EOFError, lzma.LZMAError) as error:
        raise BadLedger(f"{path} cannot be read: {error}") from error


def _read(path: Path, content: bytes) -> tuple[LedgerHeader, list[LedgerLine], int]:
    """Parse a ledger into its header, its complete lines, and the byte length of the complete part."""
    whole = content.rfind(b"\n") + 1
    first, *rest = content[:whole].splitlines() or [b""]
    try:
        header = msgspec.json.decode(first, type=LedgerHeader)
    except msgspec.MsgspecError as error:
        raise BadLedger(f"{path} is not a ledger: its first line is not a header ({error})") from error
    if header.ledger != FORMAT:
        raise BadLedger(f"{path} is a ledger of format {header.ledger}; this version reads format {FORMAT}")
    return header, [_line(path, number, text) for number, text in enumerate(rest, start=2)], whole


def _line(path: Path, number: int, text: bytes) -> LedgerLine:
    try:
        return msgspec.json.decode(text, type=LedgerLine)
    except msgspec.MsgspecError as error:
        raise BadLedger(f"line {number} of {path} is not a valid run: {error}") from error


class Ledger:
    """A ledger that is open for appending. `lines` holds the runs that the file contained when opened."""

    def __init__(self, path: Path, header: LedgerHeader, *, resume: bool) -> None:
        """Create the ledger file, or with `resume` reopen an existing file that has a matching header.

        Raises:
            BadLedger: the file is compressed, exists without `resume`, or belongs to another campaign or build.
        """
        self.path, self.header = path, header
        self.lines: list[LedgerLine] = []
        if path.suffix in (".gz", ".xz"):
            raise BadLedger(f"{path}: only finished ledgers are compressed; name a plain file")
        has_content = path.exists() and path.stat().st_size > 0
        if has_content and not resume:
            raise BadLedger(f"{path} exists already: continue it with --resume, or name another file")
        path.parent.mkdir(parents=True, exist_ok=True)
        self._file = self._reopen() if has_content else path.open("wb")
        if not has_content:
            self._write(header)

    def _reopen(self) -> BinaryIO:
        """Validate and reopen the existing ledger file, truncating a torn last line."""
        existing, self.lines, whole = _read(self.path, _bytes(self.path))
        if differences := header_differences(existing, self.header):
            raise BadLedger(
                f"{self.path} cannot be resumed: it has {'; '.join(differences)}. Name another file"
            )
        file = self.path.open("r+b")
        file.seek(whole)
        file.truncate()
        return file

    def add(self, line: LedgerLine) -> None:
        """Append a run to the ledger and flush the file."""
        self._write(line)

    def _write(self, value: LedgerHeader | LedgerLine) -> None:
        self._file.write(msgspec.json.encode(value) + b"\n")
        self._file.flush()

    def __enter__(self) -> Ledger:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._file.close()


def header_differences(existing: LedgerHeader, wanted: LedgerHeader) -> list[str]:
    """Describe the differences that make two headers incompatible. The commit and first seed may differ."""
    pairs = [
        ("source", existing.build.source, wanted.build.source),
        ("interpreter", existing.build.python, wanted.build.python),
        ("tier", existing.tier, wanted.tier),
        ("span", existing.span, wanted.span),
        ("simulator", existing.simulator_name, wanted.simulator_name),
    ]
    return [f"{name} {actual}, not {expected}" for name, actual, expected in pairs if actual != expected]
