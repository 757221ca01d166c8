"""`python -m jepsen_like check`: checks recorded histories against a model."""

import itertools
import json
import os
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import click
import msgspec

from jepsen_like.check.checkers import CHECKERS, CheckResult
from jepsen_like.check.errors import Malformed, Unreadable, UnsupportedHistory
from jepsen_like.check.formats import FORMATS
from jepsen_like.check.formats.edn import read_edn_at
from jepsen_like.check.formats.files import MAX_BYTES, detect_format, to_utf8
from jepsen_like.check.formats.jepsen import is_text_store
from jepsen_like.check.history import EventType, History, Value
from jepsen_like.check.models import WITHOUT_INITIAL
from jepsen_like.check.verdict import Verdict
from raftlog.cli.parameters import Seconds
from raftlog.util.text import printable, read_file

_EXITS = {Verdict.VALID: 0, Verdict.INVALID: 1, Verdict.UNKNOWN: 2}
_UNREADABLE = 3
_MAX_LINE = 4000  # characters of a line; values can be megabytes
_MAX_ERROR = 800
_TIMEOUT = 300  # seconds; a search can take exponential time


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "--format",
    "format_name",
    type=click.Choice(list(FORMATS)),
    help="The format of the files; detected from each file if not given.",
)
@click.option(
    "--model", type=click.Choice(list(CHECKERS)), required=True, help="The model or checker to apply."
)
@click.option(
    "--initial",
    metavar="VALUE",
    help="The value before the first operation, in JSON or EDN. Default: null, or the empty string for kv-edn.",
)
@click.option(
    "--timeout",
    type=Seconds(0, allow_inf=True),
    default=_TIMEOUT,
    show_default=True,
    metavar="SECONDS",
    help="Give up on a file after this time; inf: never.",
)
@click.option(
    "--json",
    "as_json",
    is_flag=True,
    help="Print one line of JSON per file, with file, verdict, ops, first_bad_event, seconds and any error.",
)
@click.option(
    "--html",
    type=click.Path(path_type=Path),
    metavar="DIRECTORY",
    help="Write an HTML page for each invalid history into this directory.",
)
@click.argument("files", nargs=-1, required=True, metavar="FILE...")
@click.pass_context
def check(
    context: click.Context,
    format_name: str | None,
    model: str,
    initial: str | None,
    timeout: float,
    as_json: bool,
    html: Path | None,
    files: tuple[str, ...],
) -> None:
    """Check recorded histories against a model. A FILE may be gzipped, and - means standard input.

    Exit codes: 0 all histories are valid; 1 a history is invalid; 2 none is invalid, but a verdict is unknown (the
    check timed out, or the history proves nothing); 3 a file cannot be read in the given format, or bad usage.

    Events count in the order of the file. Their optional `time`, in nanoseconds, only causes a warning if it
    contradicts that order. A file may be in UTF-8 or UTF-16. An operation that the model does not know is an error.

    Jepsen's conventions: if every value is [key value], the keys are checked separately. Transactions need no `f`.
    In jepsen-log, a `:fail :cas` without an error is a failed comparison. In edn, a register's read of nil means
    "not recorded" if the register starts with another value and nil is never written.
    """
    initial_value = None if initial is None else _initial(initial, model)
    task = _Task(format_name, model, initial_value, initial is not None, timeout, html)
    codes = []
    for file in files:
        outcome = task.outcome(file)
        _print(outcome.as_json() if as_json else outcome.as_text())
        if outcome.error is not None:
            _print(printable(f"{file}: {outcome.error}"), to_stderr=True)
        codes.append(_UNREADABLE if outcome.result is None else _EXITS[outcome.result.verdict])
    context.exit(next(code for code in (3, 1, 2, 0) if code in codes))


def _print(text: str, *, to_stderr: bool = False) -> None:
    """Print a line and ignore a closed pipe, so that the exit code still reports the verdict."""
    try:
        click.echo(text, err=to_stderr)
    except BrokenPipeError:
        stream = sys.stderr if to_stderr else sys.stdout
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def _initial(text: str, model: str) -> Value:
    """Parse `--initial` as JSON or EDN and validate the value for the model. An empty argument is the empty string."""
    value = _value(text)
    if model in WITHOUT_INITIAL and value:
        raise click.BadParameter(f"a {model} always begins empty, not with {text}", param_hint="--initial")
    if model == "multi-register" and not isinstance(value, dict | None):
        raise click.BadParameter(
            f"expected a map of registers such as {{:x 0}}, found {text}", param_hint="--initial"
        )
    if model in ("counter", "counter-bounds", "bank") and not isinstance(value, int | None):
        raise click.BadParameter(f"expected a whole number, found {text}", param_hint="--initial")
    return value


def _value(text: str) -> Value:
    if not text.strip():
        return ""
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError, UnicodeEncodeError, RecursionError:
        pass  # it may be EDN, such as nil or a bare word
    try:
        values = read_edn_at(text, "--initial")
    except Unreadable as error:
        raise click.BadParameter(str(error), param_hint="--initial") from error
    if len(values) != 1:
        raise click.BadParameter(f"expected one value, found {len(values)}", param_hint="--initial")
    return values[0]


@dataclass(frozen=True, slots=True)
class _Outcome:
    """The result of checking one file, or the error that prevented the check."""

    file: str
    seconds: float
    operations: int
    result: CheckResult | None
    error: str | None

    def as_json(self) -> str:
        """Format the outcome as one line of JSON."""
        fields: dict[str, Value] = {
            "file": self.file,
            "verdict": "error" if self.result is None else self.result.verdict.value,
            "ops": self.operations,
            "first_bad_event": None if self.result is None else self.result.first_bad_event,
            "seconds": round(self.seconds, 3),
        }
        if self.error is not None:
            fields["error"] = self.error
        return json.dumps(fields, separators=(",", ":"))

    def as_text(self) -> str:
        """Format the outcome for a terminal."""
        verdict = "error" if self.result is None else self.result.verdict.value
        first = f"{verdict:8} {self.file}  {self.operations} operations  {self.seconds:.2f} s"
        details = () if self.result is None else self.result.sentences
        return "\n".join(map(_line, [first, *(f"         {sentence}" for sentence in details)]))


def _line(text: str) -> str:
    """Escape and shorten text to one printable line, since the text may contain arbitrary client values."""
    return printable(_abbreviate(text, _MAX_LINE))


def _abbreviate(text: str, max_length: int) -> str:
    """Shorten overlong text by cutting out its middle."""
    return text if len(text) <= max_length else f"{text[: max_length // 2]} ... {text[-max_length // 2 :]}"


@dataclass(frozen=True, slots=True)
class _Task:
    """The options of the command, which apply to every file."""

    format_name: str | None
    model: str
    initial: Value
    is_initial_given: bool
    timeout: float
    html: Path | None

    def outcome(self, file: str) -> _Outcome:
        """Read and check one file. Errors are returned in the outcome, not raised."""
        started = time.monotonic()
        content, history = b"", History()
        result, error = None, None
        try:
            content = to_utf8(read_file(Path("/dev/stdin" if file == "-" else file), MAX_BYTES))
            format_name, history = _read(content, self.format_name)
            result = self._check(history, format_name, started)
            self._draw(file, result)
        except Malformed as problem:
            error = f"{_locate(content, history, problem.position)}: {problem}"
        except (Unreadable, UnsupportedHistory) as problem:
            error = str(problem)
        except OSError as problem:
            error = problem.strerror or str(problem)
        except MemoryError:
            error = "expected a history that fits into this host's memory, found a larger one"
        except (RecursionError, TypeError, ValueError, OverflowError) as problem:
            # The model got values that it does not support, such as text where it adds numbers.
            error = f"expected values that a {self.model} can hold, found others: {problem}"
        error = None if error is None else _abbreviate(error, _MAX_ERROR)
        operations = sum(event.type is EventType.INVOKE for event in history.events)
        return _Outcome(file, time.monotonic() - started, operations, result, error)

    def _check(self, history: History, format_name: str, started: float) -> CheckResult:
        deadline = started + self.timeout
        checker = CHECKERS[self.model]
        is_text = self.model == "kv" and not self.is_initial_given and format_name == "kv-edn"
        return checker(
            history,
            "" if is_text else self.initial,
            format_name == "edn",
            lambda: time.monotonic() >= deadline,
        )

    def _draw(self, file: str, result: CheckResult) -> None:
        """Write the HTML page of a violation, if requested. A write error does not change the verdict."""
        if self.html is None or result.picture is None:
            return
        page = result.picture(str(Path(file).absolute()))
        try:
            self.html.mkdir(parents=True, exist_ok=True)
            target = _page_path(self.html, Path(file).name, page)
            target.write_text(page, encoding="utf-8")
        except OSError as problem:
            _print(printable(f"not drawn: {problem}"), to_stderr=True)
        else:
            _print(printable(f"drawn: {target}"), to_stderr=True)


def _page_path(directory: Path, name: str, page: str) -> Path:
    """Return a path for an HTML page that does not overwrite the page of another history of the same name."""
    title = page.partition("</title>")[0]
    for number in itertools.count(1):
        target = directory / (f"{name}.html" if number == 1 else f"{name}-{number}.html")
        if not target.exists() or target.read_text(encoding="utf-8", errors="replace").startswith(title):
            return target
    raise AssertionError("unreachable: the loop is infinite")


def _read(content: bytes, format_name: str | None) -> tuple[str, History]:
    """Parse a history, and return the format's name with the history.

    Raises:
        Unreadable: the content is not a history. If the given format looks wrong, the message names the likely
            format.
    """
    if format_name is None:
        format_name = detect_format(content)
        history = FORMATS[format_name](content)
        return ("kv-edn" if format_name == "edn" and is_text_store(history) else format_name), history
    try:
        return format_name, FORMATS[format_name](content)
    except Unreadable as error:
        likely = _likely_format(content)
        if likely in (None, format_name.removeprefix("kv-")):
            raise
        raise Unreadable(error.place, f"{error.sentence}; this looks like --format {likely}") from error


def _likely_format(content: bytes) -> str | None:
    try:
        return detect_format(content)
    except Unreadable:
        return None


def _locate(content: bytes, history: History, position: int) -> str:
    """Describe an event's location: its line, or its index if all events are in one array or vector."""
    index = history.events[position].index
    return f"event {index}" if content[:1000].lstrip()[:1] in (b"[", b"(") else f"line {index + 1}"
