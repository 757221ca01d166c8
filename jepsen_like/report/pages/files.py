"""Reads the reports and histories that runs left in their directories, and writes the HTML pages next to them."""

from pathlib import Path

import msgspec

from jepsen_like.check.formats.jsonl import read_jsonl
from jepsen_like.real.trial import Report
from jepsen_like.report.pages.index_page import index_page
from jepsen_like.report.pages.run_page import run_page
from raftlog.util.files.stray_files import list_folder

PAGE = "index.html"
REPORT = "report.json"
HISTORY = "history.jsonl"


class NoRun(ValueError):
    """A directory does not hold the files of a finished run."""


def report_of(directory: Path) -> Report:
    """Read the report of the run in a directory.

    Raises:
        NoRun: the report is missing or unreadable.
    """
    try:
        return msgspec.json.decode((directory / REPORT).read_bytes(), type=Report)
    except FileNotFoundError:
        raise NoRun(f"{directory} holds no {REPORT}: no run has ended there") from None
    except (OSError, msgspec.MsgspecError) as error:
        raise NoRun(f"{directory / REPORT} cannot be read: {error}") from error


def write_run(directory: Path) -> Path:
    """Write the HTML page for the run in a directory, and return the page's path.

    Raises:
        NoRun: the report or the history is missing or unreadable.
        Unreadable: a line of the history is not a valid event.
    """
    report = report_of(directory)
    try:
        with (directory / HISTORY).open("rb") as lines:
            history = read_jsonl(lines)
    except OSError as error:
        raise NoRun(f"{directory / HISTORY} cannot be read: {error}") from error
    files = [path for path in list_folder(directory) if path.name != PAGE]
    return _write(directory / PAGE, run_page(report, history, files))


def write_index(directory: Path) -> Path:
    """Write the index page for the runs in a directory's subdirectories, and return the page's path.

    Unreadable reports are listed on the page as problems.
    """
    reports: dict[str, Report] = {}
    problems: list[str] = []
    for folder in folders(directory):
        try:
            reports[folder.name] = report_of(folder)
        except NoRun as error:
            problems.append(str(error))
    return _write(directory / PAGE, index_page(f"Runs in {directory.resolve().name}", reports, problems))


def folders(directory: Path) -> list[Path]:
    """Return the subdirectories that hold a finished run."""
    return sorted(path.parent for path in directory.glob(f"*/{REPORT}"))


def _write(path: Path, text: str) -> Path:
    """Write a file atomically, because a browser may read the page while more runs finish."""
    temporary = path.with_suffix(".part")
    temporary.write_text(text, encoding="utf-8")
    temporary.replace(path)
    return path
