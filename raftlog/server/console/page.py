"""`ConsolePage`, the API with which a state machine's view adds tables, links and buttons to the console.

All content reaches the browser as text, never as HTML. `sentence` and `explain` format errors for display.
"""

import inspect
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from itertools import islice
from typing import Any, Final, Literal, ParamSpec, Self, TypeVar

import msgspec

from raftlog.admin.reports.record_groups import RecordGroupStatus
from raftlog.core.topology import shard_name
from raftlog.machine.as_json.plain_values import fields_of
from raftlog.machine.calls import is_query
from raftlog.machine.errors import MachineError
from raftlog.machine.method import Method
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.machine.values.codec import ARGUMENTS, codec_of
from raftlog.machine.values.durations import to_milliseconds
from raftlog.machine.values.type_tree import UnsupportedType
from raftlog.server.console.result_times import with_times
from raftlog.util.annotations import hints_of
from raftlog.util.text import printable

P = ParamSpec("P")
R = TypeVar("R")
MAX_ROWS: Final = 200
"""Max rows shown in a table."""
_NIL = msgspec.msgpack.encode(None)
_CELL_CHARACTERS = 200
_OPENED_CELL_CHARACTERS = 10_000
_TEXT_CHARACTERS = 100_000
_NOTHING_CHANGED = re.compile(r"[;,.] nothing (was changed|of it was done)", re.IGNORECASE)
_WORD_BOUNDARY = re.compile(r"(?<=[a-z0-9])(?=[A-Z])")


class Recheck(msgspec.Struct, frozen=True):
    """Identifies an action, so that it can be found again when its view is rerun."""

    state: str
    parameters: Mapping[str, str]


class Given(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, rename="${}".format):
    """The fixed arguments of an action.

    No parameter can have the name of a JSON key, so a node of another release never misreads an open page's button.
    """

    arguments: Mapping[str, bytes] = {}
    """The encoded arguments by name. pydantic has converted them, and must not do so again."""
    problem: str = ""
    """Why the arguments cannot be encoded."""
    recheck: Recheck | None = None
    """Set in place of the other fields, if a rerun of the view supplies them."""

    @classmethod
    def of(cls, command: Method[..., ..., Any], arguments: Mapping[str, object]) -> Self:
        """Encode some of a Python caller's arguments."""
        call = command.call
        types = {field.name: field.type for field in call.parameters}
        if unknown := sorted(arguments.keys() - types.keys()):
            return cls(problem=f"{call.where} has no parameter {unknown[0]}")
        try:
            if call.durations is not None:
                _, arguments = call.durations.convert((), arguments, to_milliseconds)
            values = call.rules.convert_named(dict(arguments))
            call.reject_unknown_fields(values)
            return cls(
                {name: codec_of(types[name], ARGUMENTS).encode(value) for name, value in values.items()}
            )
        except (TypeError, ValueError, OverflowError) as error:
            return cls(problem=printable(str(error)))

    def decode(self, command: Method[..., ..., Any]) -> dict[str, Any]:
        """Return the arguments by name. Raises ValueError if they do not match the command."""
        if self.problem:
            raise ValueError(self.problem)
        fields, values = {field.name: field for field in command.call.parameters}, {}
        for name, encoded in self.arguments.items():
            if (field := fields.get(name)) is None:
                raise ValueError(f"{command.call.where} has no parameter {name}")
            try:
                is_default = encoded == _NIL and field.default is None  # `x: int = None` takes None too
                values[name] = None if is_default else codec_of(field.type, ARGUMENTS).decode(encoded)
            except ValueError as error:
                raise ValueError(f"{name}: {error}") from None
        return values


class Action(msgspec.Struct, frozen=True):
    """A command that a button calls."""

    question: str
    method: str
    given: str
    """A `Given` as JSON, which the browser sends back."""
    ask: Mapping[str, str]
    """The arguments that the user types, each with the initial text of its field."""
    is_destructive: bool = False
    errors: Mapping[str, str] = {}
    """Sentences to show for declared errors, by the name of the error's class."""


class Cell(msgspec.Struct, frozen=True, omit_defaults=True):
    """A short piece of text in a table or a line, optionally with a link or a button."""

    text: str
    style: str = ""
    """Empty, `number`, `faint` or `time`. The browser shows a `time` in its own time zone."""
    link: Mapping[str, str] | None = None
    action: Action | None = None
    full: str = ""
    """The longer text that the visitor can open, if `text` is truncated."""


class ConsolePage:
    """A state machine's page in the console, as one visitor sees it now or at a past moment.

    The function that `Machine.console_view` names receives a page, runs queries, and adds content. That function
    runs every few seconds in the node's event loop, so query only a screenful of data. Reads are linearizable, so the
    page shows an error while there is no leader. Without a view, it shows the first twelve queries that need no
    arguments.

    If your commands return errors as results, define `explain_rejection(command, result)` in the view's module. It
    gets a command's name and result, and returns a sentence to mark the command as rejected in the list of newest
    entries, or None.

    In the result of a method, the console shows an `int` as a time or a duration if it is annotated with
    `msgspec.Meta(extra={"counts": unit})`. The unit is "epoch microseconds", "epoch milliseconds" or "milliseconds".

    The view must not block. If it raises an exception, the error appears on the page and in the node's log. For the
    example, a class `Stock` in stock.py sets `console_view = "stock:view"`. The view has a search field and a
    table, whose buttons call `deliver` with the row's item and ask the user for the count.

    Example:
        async def view(page: ConsolePage) -> None:
            part = page.field("part", "Items that contain")
            rows = []
            for item, left in await page.call(Stock.find, part):
                question = f"Book a delivery of {item}?"
                button = page.action("Deliver", question, Stock.deliver, given={"item": item}, ask={"count": "10"})
                rows.append([item, left, button])
            page.table("Stock", ["Item", "Left", ""], rows)
    """

    def __init__(
        self,
        ask: Callable[..., Awaitable[Any]],
        parameters: Mapping[str, str],
        *,
        may_write: bool = False,
        is_admin: bool = False,
        replica: StateMachine | None = None,
        machine_name: str = "",
        is_sharded: bool = False,
        zone: str | None = None,
        ask_group: Callable[..., Awaitable[Any]] | None = None,
        record_groups: Callable[[], Awaitable[Sequence[RecordGroupStatus]]] | None = None,
    ) -> None:
        """Create an empty page. `ask` runs a query, and has the signature of `Client.call`.

        `ask_group` also takes the name of an attached group, as its first argument.
        """
        self.machine_name = machine_name
        """The name of the page's state machine."""
        self.is_sharded = is_sharded
        """Whether the page is for all shards of a sharded state machine. The visitor can also choose one shard."""
        self.zone = zone
        """The name of the time zone in which the visitor sees times. Pass it to `parse_datetime` with a typed time."""
        self._ask_group = ask_group
        self._record_groups = record_groups
        self._ask = ask
        self._parameters = parameters
        self.may_write = may_write
        """Whether the visitor may call commands. Always False on a page of the past."""
        self.is_admin = is_admin
        """Whether the visitor has the role `admin`, and so may see data that no query returns."""
        self.replica = replica
        """This node's instance of the state machine, for figures that are not replicated.

        An example is `slowest_statements()` of an `SqlMachine`. Commands change the instance concurrently. None on a
        page of the past. Its tables support only `len`.
        """
        self.refreshes = True
        """Whether the browser refreshes the page periodically. Set it to False if the view is expensive."""
        self.blocks: list[dict[str, object]] = []
        self.actions: list[tuple[str | None, Action]] = []
        """Each action of the page with its `recheck`."""
        self.reports: dict[str, Callable[[ConsolePage, Any], None]] = {}
        """The `report` of actions, by their `recheck`."""
        self.internal: set[str] = set()
        """The names of the methods that get no form."""
        self.destructive: set[str] = set()
        """The names of the methods whose forms have a red button."""

    async def call(self, query: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run a query and return its result. Errors that the view does not catch are shown on the page.

        Raises:
            TypeError: `query` is a command. Offer commands with `action`.

        Example:
            stock = await page.call(Shop.stock)
        """
        return await self.call_group(0, query, *args, **kwargs)

    async def call_group(
        self, group: int, query: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Run a query in the attached group with this number, or for 0 in the state machine itself.

        Raises:
            CallFailed: the attached group does not exist, or has not responded within a few seconds.
        """
        if not is_query(query):
            raise TypeError(f"{query.call.where} is a command: a view offers it with page.action")
        ask = self._ask
        if group:
            assert self._ask_group is not None, "this page cannot reach attached groups"
            ask = partial(self._ask_group, shard_name(self.machine_name, group))
        value: R = await ask(query, *args, **kwargs)
        return value

    async def record_groups(self) -> dict[str, RecordGroupStatus]:
        """Return the state machine's record groups by name, as in `raftlog status`. A page of the past has none."""
        known = () if self._record_groups is None else await self._record_groups()
        return {group.name: group for group in known if group.machine == self.machine_name}

    def get(self, name: str) -> str | None:
        """Return a page parameter that a `link` or `field` has set, or None."""
        return self._parameters.get(name)

    def number(self, name: str) -> int:
        """Return a page parameter as a non-negative integer, or 0 if it is missing or not one."""
        text = self._parameters.get(name, "")
        return int(text) if text.isascii() and text.isdigit() and len(text) < 19 else 0

    def forms(
        self,
        kind: type[Machine],
        methods: Iterable[Method[..., ..., Any]],
        *,
        destructive: Iterable[Method[..., ..., Any]] = (),
    ) -> None:
        """Choose which methods of the class `kind` get a form: `methods`, and `destructive` with red buttons.

        Methods that a subclass of `kind` adds keep their forms. A method whose name starts with `_` never gets a
        form. Hiding a form does not restrict access; use roles for that.
        """
        self.destructive |= {method.name for method in destructive}
        self.internal |= machine_methods(kind).keys() - {method.name for method in methods} - self.destructive

    # -- what is shown, from top to bottom

    def field(
        self,
        name: str,
        label: str,
        *,
        button: str = "Show",
        lines: int = 1,
        keep: Mapping[str, object] | None = None,
        kind: Literal["text", "time"] = "text",
    ) -> str:
        """Add a field whose button opens the page with this parameter and those in `keep`. Return what was typed.

        A field of the kind `time` is filled in the browser's time zone, and returns ISO 8601 text in UTC.
        """
        value = self._parameters.get(name, "")
        kept_parameters = {key: str(parameter) for key, parameter in (keep or {}).items()}
        self._add(
            "field",
            name=name,
            label=label,
            value=value,
            button=button,
            lines=lines,
            keep=kept_parameters,
            type=kind,
        )
        return value

    def table(
        self, title: str, columns: Sequence[str], rows: Iterable[Iterable[object]], *, empty: str = "None."
    ) -> None:
        """Add a table with the first 200 `rows`, or the text `empty` if there are none.

        A cell is a `link`, an `action` or any other value. Long values are truncated.

        Example:
            page.table("Stock", ["Item", "Count"], [("tea", 2)], empty="Sold out.")
        """
        cells = [list(map(as_cell, row)) for row in islice(rows, MAX_ROWS + 1)]
        self._add(
            "table",
            title=printable(title),
            columns=list(map(printable, columns)),
            rows=cells[:MAX_ROWS],
            empty=empty,
        )
        if len(cells) > MAX_ROWS:
            self.line(f"These are the first {MAX_ROWS} rows.")

    def line(self, *parts: object) -> None:
        """Add a line of text, links and actions. Parts that are None are skipped."""
        cells = [
            Cell(printable(part)) if isinstance(part, str) else as_cell(part)
            for part in parts
            if part is not None
        ]
        if cells := [cell for cell in cells if cell.text]:
            self._add("line", cells=cells)

    def text(self, title: str, value: str | bytes) -> None:
        """Add a titled block of multi-line text, truncated to 100,000 characters."""
        self._add("text", title=printable(title), text=_lines_of(value, _TEXT_CHARACTERS))

    def error(self, sentence: str) -> None:
        """Add an error message to the page."""
        self._add("error", text=printable(_text_of(sentence, _TEXT_CHARACTERS)))

    # -- cells

    @staticmethod
    def link(label: object, /, **parameters: object) -> Cell:
        """Return a link that opens this page with the given parameters. Parameters that are None are skipped.

        Example:
            page.line(page.link("Next page", start=page.number("start") + 50))
        """
        link_parameters = {name: str(value) for name, value in parameters.items() if value is not None}
        return msgspec.structs.replace(as_cell(label), link=link_parameters)

    def action(
        self,
        label: str,
        question: str,
        command: Method[..., ..., Any],
        given: Mapping[str, object],
        ask: Mapping[str, str] | None = None,
        *,
        destructive: bool = False,
        errors: Mapping[type[MachineError], str] | None = None,
        recheck: str | None = None,
        report: Callable[[ConsolePage, Any], None] | None = None,
    ) -> Cell:
        """Return a button that asks the question and then calls the command. Visitors who may not write get none.

        Args:
            given: arguments by name.
            ask: further arguments, each with the text that its field begins with.
            destructive: the button is red, because the command removes or overwrites something.
            errors: sentences to show in the place of these declared errors' own.
            recheck: a text that identifies the action and the state that its question relies on. On confirmation
                the view runs again, and the action that has the same text then is called, with its current
                command and `given`. If there is no such action, nothing is done. This is not atomic with the
                command, so prefer a command that checks a version.
            report: a function that gets an empty page and the command's result, and adds what has happened to
                that page. It needs `recheck`.
        """
        if not self.may_write:
            return Cell("")
        if report is not None:
            if recheck is None:
                raise TypeError("an action with `report` needs `recheck`, which finds the action again")
            self.reports.setdefault(recheck, report)
        arguments = msgspec.json.encode(Given.of(command, given)).decode()
        sentences = {error.__name__: text for error, text in (errors or {}).items()}
        action = Action(printable(question), command.name, arguments, ask or {}, destructive, sentences)
        self.actions.append((recheck, action))
        if recheck is not None:  # the rerun of the view supplies the arguments, which may be large
            reference = msgspec.json.encode(Given(recheck=Recheck(recheck, self._parameters))).decode()
            action = msgspec.structs.replace(action, given=reference)
        return Cell(label, action=action)

    @staticmethod
    def time(micros: int | None) -> Cell:
        """Return a cell for a log time in microseconds, which the browser shows in its own time zone."""
        try:
            return Cell("") if micros is None else as_cell(datetime.fromtimestamp(micros / 1e6, UTC))
        except ValueError, OverflowError, OSError:  # a client's clock may be anywhere
            return as_cell(micros)

    def _add(self, kind: str, **content: object) -> None:
        self.blocks.append({"kind": kind, **content})


def as_cell(value: object) -> Cell:
    """Convert any value to a short, single-line cell."""
    match value:
        case Cell():
            return value
        case None:
            return Cell("null", "faint")
        case int() | float() if type(value) in (int, float):
            return Cell(str(value), "number")
        case datetime() if value.tzinfo is not None:
            return Cell(value.isoformat(), "time")
        case "" | b"":
            return Cell("empty", "faint")
        case _:
            value = value if isinstance(value, str | bytes) else str(value)
            text = _text_of(value, _CELL_CHARACTERS)
            is_cut = len(text) > _CELL_CHARACTERS
            return Cell(printable(text), full=_lines_of(value, _OPENED_CELL_CHARACTERS) if is_cut else "")


def _lines_of(value: str | bytes, max_length: int) -> str:
    """Return a string or bytes as truncated, printable text that keeps its line breaks."""
    return "\n".join(map(printable, _text_of(value, max_length).expandtabs(4).split("\n")))


def _text_of(value: str | bytes, max_length: int) -> str:
    """Return a string or bytes as truncated text. Binary data is shown in hexadecimal."""
    text = value if isinstance(value, str) else _decoded(value, max_length)
    return text if len(text) <= max_length else f"{text[:max_length]}…"


def _decoded(value: bytes, max_length: int) -> str:
    with suppress(UnicodeDecodeError):
        if b"\0" not in value:
            return value.decode()
    return f"0x{value[:max_length].hex()}"


def sentence(text: str) -> str:
    """Add a full stop, and capitalize the first word unless it looks like a name such as `n1`."""
    first = text.partition(" ")[0]
    text = text[:1].upper() + text[1:] if first.isalpha() and first.islower() else text
    return text if text.endswith((".", "!", "?")) else f"{text}."


def explain(error: MachineError) -> str:
    """Describe a declared error by its message, its field `reason`, or else its docstring or name and its fields."""
    kind, fields = type(error), fields_of(error)
    if str(error) != repr(error):
        return sentence(str(error))
    if isinstance(reason := fields.get("reason", fields.get("sentence")), str) and reason:
        return sentence(reason)
    with suppress(NameError, UnsupportedType):  # a field without a usable type stays a number
        for name, annotation in hints_of(kind, include_extras=True, may_import=False).items():
            if type(fields.get(name)) is int:
                fields[name] = with_times(
                    fields[name], annotation, UTC
                )  # the browser rewrites a message's times
    text = inspect.cleandoc(kind.__doc__ or "").partition("\n\n")[0].replace("\n", " ")
    if not text or text.startswith(f"{kind.__name__}("):  # `dataclass` makes up a missing docstring
        text = _WORD_BOUNDARY.sub(" ", kind.__name__).lower()
    text = _NOTHING_CHANGED.sub("", text).removesuffix(".")
    unmentioned = ", ".join(f"{name}: {value!r}" for name, value in fields.items() if f"`{name}`" not in text)
    text = re.sub(r"`([^`]*)`", lambda match: str(fields.get(match[1], match[1])), text)
    return sentence(f"{text} ({unmentioned})" if unmentioned else text)
