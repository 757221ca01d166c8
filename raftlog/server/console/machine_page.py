"""The console's page for a state machine: runs its view, and executes the calls of its forms and buttons.

`MachinePages` has the routes. `forms_of` derives a form for each method from its parameters, and `show_value`
renders any result.
"""

import inspect
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, timedelta, tzinfo
from functools import cache, partial
from itertools import islice
from pkgutil import resolve_name
from typing import Any, Literal
from zoneinfo import ZoneInfo

import msgspec
from aiohttp import web

from raftlog.admin.reports.record_groups import RecordGroupStatus, known_record_groups
from raftlog.admin.reports.table_sizes import TABLE_SIZES
from raftlog.core.topology import machine_name_in
from raftlog.machine.as_json.json_calls import arguments_form
from raftlog.machine.as_json.json_form import BadJson, Components, Member, default_text, parse_json
from raftlog.machine.call_errors import CallError, CallFailed, MachineFault
from raftlog.machine.calls import method_named
from raftlog.machine.errors import MachineError
from raftlog.machine.method import Method
from raftlog.machine.result import Refusal
from raftlog.machine.state_kinds import traits_of
from raftlog.machine.typed_machine import Machine, public_methods
from raftlog.machine.values.durations import has_durations
from raftlog.machine.values.object_fields import field_names
from raftlog.machine.values.ordered_sets import in_order
from raftlog.server.access import AccessRole, Scope
from raftlog.server.console.page import (
    MAX_ROWS,
    ConsolePage,
    Given,
    as_cell,
    explain,
    sentence,
)
from raftlog.server.console.past import PastQueries, PastUnavailable
from raftlog.server.console.result_times import with_times
from raftlog.server.console.status_poller import StatusPoller
from raftlog.server.http.call_runner import CallOptions, dispatch, reject_preconditions
from raftlog.server.http.routing import (
    CALLER_ROLE,
    PERMIT,
    HttpMachines,
    HttpRefused,
    Route,
    TargetMachine,
    json_response,
    raise_if_denied,
)
from raftlog.server.services.failures import CALL_FAILURES, FailureKind, classify, user_code
from raftlog.util.text import describe_error

Schema = Mapping[str, Any]
FieldKind = Literal["text", "bytes", "duration", "number", "json"]
_MAX_EXAMPLE_DEPTH = 4
_EXAMPLES = {"string": "", "integer": 0, "number": 0.0, "boolean": False}
_QUERY_SECONDS = 15.0
_ATTACHED_QUERY_SECONDS = 3.0
"""Short, so that a page can still show its other groups."""
_COMMAND_OUTCOMES = {
    ("failed", "no"): "The command was rejected, and nothing was changed. ",
    ("fault", "no"): "The command failed, and nothing was changed. ",
    ("fault", "yes"): "The command failed. Its changes remain. ",
    ("fault", "unknown"): "The command failed. Its changes may remain. ",
    ("unknown", "unknown"): "The command may or may not have run: check before you repeat it. ",
}
_MAX_QUERIES = 12
"""Max queries that the default view runs."""


class Field(msgspec.Struct, frozen=True, kw_only=True):
    """The form field for one parameter of a method."""

    name: str
    kind: FieldKind
    """How the typed text is interpreted. Bytes are typed as text and sent as UTF-8."""
    hint: str
    choices: Sequence[str] = ()
    """The allowed values, each as JSON; empty if any value is allowed."""
    example: str = ""
    has_default: bool
    may_be_null: bool


class Form(msgspec.Struct, frozen=True):
    """The console's form for calling one method."""

    name: str
    description: str
    is_query: bool
    fields: Sequence[Field]
    is_destructive: bool = False

    def values(self, typed: Mapping[str, str | None]) -> dict[str, Any]:
        """Return the JSON values of the typed fields by name.

        None stands for null. An empty field stands for the parameter's default if there is one. Otherwise empty
        text and bytes stay empty, because null often means "delete"; any other empty field is null.

        Raises:
            ValueError: a field that takes JSON or a number is not valid JSON.
        """
        return {
            field.name: _json_value(field, typed[field.name])
            for field in self.fields
            if field.name in typed and (typed[field.name] != "" or not field.has_default)
        }


class PageRequest(msgspec.Struct, frozen=True):
    """The body of a browser's request to show a state machine's page or call one of its methods."""

    at: str = ""
    """The past moment to show; empty for the present."""
    parameters: dict[str, str] = {}
    """The parameters of the view, as set by its links and fields."""
    zone: str | None = None
    """The name of the browser's time zone."""
    method: str = ""
    given: str = "{}"
    typed: dict[str, str | None] = {}
    """The text typed into each form field."""


class MachinePages:
    """The routes behind the state machine pages. They respond with blocks of text, which the browser lays out."""

    def __init__(
        self, machines: HttpMachines, past: PastQueries, poller: StatusPoller, log: Callable[..., None]
    ) -> None:
        self._poller = poller
        self._machines = machines
        self._past = past
        self._log = log

    def routes(self) -> Sequence[Route]:
        """Return the view and call routes. Both take the query parameter `machine` and a `PageRequest` body."""
        return (
            Route("POST", "/console/view", AccessRole.READ, self._view, takes_limited_roles=True),
            Route("POST", "/console/call", AccessRole.READ, self._call, takes_limited_roles=True),
        )

    async def _view(self, request: web.Request) -> web.Response:
        machine, page_request, page = await self._parse_request(request)
        forms = self._forms(machine, page)
        shows_rows = traits_of(machine.kind).shares_rows
        is_admin = request[CALLER_ROLE] is AccessRole.ADMIN
        if (kind := _typed_class(machine)) is None:
            page.line("This state machine takes raw bytes, and has no named methods.")
        elif shows_rows and is_admin and not machine.shards and page.get("table_name"):
            page.line(page.link("Overview"))  # the view's queries may read a whole table
        elif kind.console_view:
            await self._fill(page, machine, lambda: resolve_name(kind.console_view)(page))
        else:
            await self._fill(
                page, machine, partial(_default_view, page, kind, forms, sharded=bool(machine.shards))
            )
        if shows_rows:
            await self._fill(
                page,
                machine,
                partial(self._show_tables, page, machine, is_past=bool(page_request.at), is_admin=is_admin),
            )
        return json_response(
            {
                "class": machine.kind.name,
                "version": machine.kind.version,
                "description": inspect.cleandoc(machine.kind.__doc__ or "").partition("\n\n")[0],
                "blocks": page.blocks,
                "forms": [
                    msgspec.structs.replace(form, is_destructive=name in page.destructive)
                    for name, form in forms.items()
                    if name not in page.internal and not name.startswith("_")
                ],
                "action_fields": {
                    action.method: forms[action.method].fields
                    for _, action in page.actions
                    if action.ask and action.method in forms
                },
                "may_write": page.may_write,
                "refreshes": page.refreshes and not page_request.at,
            }
        )

    async def _show_tables(
        self, page: ConsolePage, machine: TargetMachine, *, is_past: bool, is_admin: bool
    ) -> None:
        if is_admin and not machine.shards:
            from raftlog.server.console.table_view import show_tables  # other classes need not import tables

            await show_tables(page)
            return
        if not is_past:
            tables = TABLE_SIZES.collect((await self._poller.statuses()).values())
            for line in TABLE_SIZES.describe(
                [each for each in tables if machine.name in (each.machine, machine_name_in(each.machine))]
            ):
                page.line(sentence(line))
        page.line(
            "Each shard has its own tables: choose a shard above to see their rows."
            if is_admin
            else "The rows of tables need the role admin."
        )

    async def _call(self, request: web.Request) -> web.Response:
        machine, page_request, page = await self._parse_request(request)
        form, kind = self._forms(machine, page).get(page_request.method), _typed_class(machine)
        if form is None or kind is None:
            raise HttpRefused(404, f"{machine.kind.name} has no method {page_request.method}")
        if page_request.at and not form.is_query:
            raise HttpRefused(400, "a past state is read-only: commands cannot run on it")

        is_reported = False

        async def call() -> None:
            nonlocal is_reported
            method = method_named(kind, form.name)
            try:
                given, recheck = (
                    page_request.given,
                    msgspec.json.decode(page_request.given, type=Given).recheck,
                )
            except ValueError, RecursionError:
                page.error("Nothing was done: this node cannot read the button's arguments. Reload the page.")
                return
            # The button relied on the state that the page showed. Rerun the view, and call what it offers now.
            report = None
            if recheck is not None:
                fresh = self._current_page(request, machine, recheck.parameters, page_request.zone)
                if kind.console_view:
                    await resolve_name(kind.console_view)(fresh)
                action = next((action for state, action in fresh.actions if state == recheck.state), None)
                if action is None:
                    page.error(
                        "Nothing was done: the data has changed since the page showed it. Check it again."
                    )
                    return
                method, given = method_named(kind, action.method), action.given
                report = fresh.reports.get(recheck.state)
            try:
                with user_code(FailureKind.INVALID, method.call.where, passes=(ValueError, RecursionError)):
                    arguments = _arguments(method, forms_of(kind)[method.name], given, page_request.typed)
            except (ValueError, RecursionError) as error:
                page.error(f"Nothing was done: {error}.")
                return
            if form.is_query:
                value = await page.call(method, *arguments)
            else:
                reject_preconditions(request)
                value = await dispatch(request, machine, CallOptions.of(request), method, arguments)
            if report is None:
                _show_result(page, f"{form.name} returned", method, value)
            else:
                is_reported = True
                report(page, value)

        await self._fill(page, machine, call, is_command=not form.is_query)
        return json_response({"blocks": page.blocks, "is_reported": is_reported})

    async def _parse_request(self, request: web.Request) -> tuple[TargetMachine, PageRequest, ConsolePage]:
        """Parse and authorize a request, and return its state machine, its body and an empty page.

        Raises:
            HttpRefused: the request is malformed, names no known state machine, or lacks the role.
        """
        try:
            page_request = msgspec.json.decode(await request.read(), type=PageRequest)
        except (ValueError, RecursionError) as error:
            raise HttpRefused(400, f"this is not a valid console request: {error}") from None
        machine, permit = self._machines.find(request), request[PERMIT]
        raise_if_denied(permit.why_denied(AccessRole.READ, Scope(machine.name)))
        if page_request.at:
            if request[CALLER_ROLE] < AccessRole.ADMIN:
                raise HttpRefused(
                    403,
                    "a past state may contain data that was deleted since, so reading it needs the role admin",
                )
            page = ConsolePage(
                partial(self._past.call, machine.name, page_request.at),
                page_request.parameters,
                machine_name=machine.name,
                is_admin=True,
                is_sharded=bool(machine.shards),
                zone=page_request.zone,
                ask_group=lambda name, /, *args, **kwargs: self._past.call(
                    name, page_request.at, *args, **kwargs
                ),
            )
            return machine, page_request, page
        page = self._current_page(request, machine, page_request.parameters, page_request.zone)
        return machine, page_request, page

    def _current_page(
        self, request: web.Request, machine: TargetMachine, parameters: Mapping[str, str], zone: str | None
    ) -> ConsolePage:
        return ConsolePage(
            partial(_run_for_view, request, machine, _QUERY_SECONDS),
            parameters,
            may_write=request[PERMIT].why_denied_within(AccessRole.WRITE, machine.name) is None,
            is_admin=request[CALLER_ROLE] is AccessRole.ADMIN,
            replica=self._machines.replica(machine.name),
            machine_name=machine.name,
            is_sharded=bool(machine.shards),
            zone=zone,
            ask_group=partial(self._query_attached, request),
            record_groups=self._record_groups,
        )

    async def _query_attached(
        self, request: web.Request, name: str, method: Method[..., ..., Any], /, *args: Any, **kwargs: Any
    ) -> Any:
        """Query an attached group with the visitor's roles. Raises `CallFailed` for every kind of failure."""
        try:
            group = self._machines.find(request, name=name)
            return await _run_for_view(request, group, _ATTACHED_QUERY_SECONDS, method, *args, **kwargs)
        except (HttpRefused, *CALL_FAILURES) as error:
            refusal = error.refusal if isinstance(error, CallError) else Refusal(str(error))
            raise CallFailed(method.call.where, refusal) from None

    async def _record_groups(self) -> list[RecordGroupStatus]:
        return known_record_groups((await self._poller.statuses()).values())

    async def _fill(
        self,
        page: ConsolePage,
        machine: TargetMachine,
        work: Callable[[], Awaitable[None]],
        *,
        is_command: bool = False,
    ) -> None:
        """Run code that fills a page, and show whatever goes wrong on that page."""
        try:
            try:
                await work()
            except MachineError as error:  # explaining it runs the user's code too
                page.error(f"{_COMMAND_OUTCOMES['failed', 'no'] if is_command else ''}{explain(error)}")
                page.blocks[-1]["name"] = type(error).__name__
        except CALL_FAILURES as error:
            if (failure := classify(error, machine=machine.kind)).kind is FailureKind.FORBIDDEN:
                raise HttpRefused.of(failure) from None
            reason = error.refusal.reason if isinstance(error, CallError) else str(error)
            effect = _COMMAND_OUTCOMES[failure.outcome, failure.applied] if is_command else ""
            page.error(effect + sentence(reason))
        except PastUnavailable as error:
            page.error(sentence(str(error)))
        except HttpRefused:
            raise
        except Exception as error:  # noqa: BLE001 - user code: a retry would crash one node after another
            self._log("could not show a state machine", machine=machine.name, error=describe_error(error))
            page.error(f"The view has failed: {describe_error(error)}")

    @staticmethod
    def _forms(machine: TargetMachine, page: ConsolePage) -> Mapping[str, Form]:
        try:
            return {} if (kind := _typed_class(machine)) is None else forms_of(kind)
        except Exception as error:  # noqa: BLE001 - as above
            page.error(f"The methods cannot be listed: {describe_error(error)}")
            return {}


async def _run_for_view(
    request: web.Request,
    machine: TargetMachine,
    seconds: float,
    method: Method[..., ..., Any],
    /,
    *args: Any,
    **kwargs: Any,
) -> Any:
    arguments = method.call.as_decoded(*args, **kwargs)
    return await dispatch(request, machine, CallOptions(seconds), method, arguments)


@cache
def forms_of(kind: type[Machine]) -> Mapping[str, Form]:
    """Return a form for each method of a state machine class, by method name.

    Raises:
        TypeError, ValueError: a type in a signature cannot be described in JSON Schema.
    """
    components, forms = Components(), {}
    for method in public_methods(kind).values():
        call, members = method.call, arguments_form(method).members
        fields = [
            _field(members[each.name], components, has_durations=has_durations(each.type))
            for each in call.parameters
        ]
        errors = ", ".join(f"{error.__name__}({', '.join(error._fields)})" for error in call.errors)
        description = "\n\n".join(
            filter(None, (inspect.getdoc(method), errors and f"Declared errors: {errors}"))
        )
        forms[method.name] = Form(method.name, description, call.is_query, fields)
    return forms


def _json_value(field: Field, text: str | None) -> Any:
    if text is not None and field.kind in ("text", "bytes"):
        return text
    if text is None or (not text and field.may_be_null):
        return None
    if field.kind == "duration":
        return text
    try:
        return parse_json(text.encode())
    except BadJson:
        example = f", such as {field.example}" if field.example else ""
        raise ValueError(f"{field.name} takes {field.hint.partition(';')[0]}{example}") from None


def _field(member: Member, components: Components, *, has_durations: bool) -> Field:
    schema = member.form.ruled_schema(components, is_input=True)
    variants = _variants(schema, components.schemas)
    non_null = [variant for variant in variants if variant.get("type") != "null"]
    may_be_null = len(non_null) < len(variants)
    choices = []
    if all("enum" in variant or variant.get("type") == "boolean" for variant in non_null):
        choices = [choice for variant in non_null for choice in variant.get("enum", (False, True))]
    # An optional parameter is a union with None. Any other union is typed as JSON.
    classes = set(member.form.classes) - {type(None)}
    kind: FieldKind = "json"
    hint = "one of these" if choices else "JSON"
    if len(classes) == 1 and not choices:
        kind, hint = _kind(timedelta if has_durations and int in classes else classes.pop(), non_null[0])
    if not member.required:
        hint += f"; if empty: {default_text(member) or 'the default'}"
    elif may_be_null and kind not in ("text", "bytes"):
        hint += "; if empty: null"
    return Field(
        name=member.name,
        kind=kind,
        hint=hint,
        choices=list(map(_json, choices)),
        example=_json(_example(schema, components.schemas, 0)) if kind == "json" and not choices else "",
        has_default=not member.required,
        may_be_null=may_be_null,
    )


def _variants(schema: Schema, schemas: Schema) -> list[Schema]:
    """Return the alternatives of a schema, each with the keywords that apply to them all."""
    common = dict(_resolved(schema, schemas))
    if (parts := common.pop("anyOf", None)) is None:
        return [common]
    return [{**common, **variant} for part in parts for variant in _variants(part, schemas)]


def _kind(cls: type, schema: Schema) -> tuple[FieldKind, str]:
    """Return the field kind for a class and its JSON schema, and a hint that tells the user what to type."""
    if cls in (bytes, bytearray):
        return "bytes", "bytes, as text"
    if cls is timedelta:
        return "duration", "a duration, such as 10min"
    match schema:
        case {"type": "string"}:
            return "text", schema.get("format", "text")
        case {"type": "integer" | "number"}:
            lower_bound = f" from {schema['minimum']}" if "minimum" in schema else ""
            upper_bound = f" up to {schema['maximum']}" if "maximum" in schema else ""
            return (
                "number",
                f"{'a whole' if schema['type'] == 'integer' else 'a'} number{lower_bound}{upper_bound}",
            )
        case _:
            return "json", "JSON"


def _example(schema: Schema, schemas: Schema, depth: int) -> object:
    """Return a placeholder value that has the shape of a JSON schema."""
    schema = _resolved(schema, schemas)
    if depth > _MAX_EXAMPLE_DEPTH:
        return None
    match schema:
        case {"enum": [first, *_]} | {"const": first}:
            return first
        case {"anyOf": variants} | {"oneOf": variants}:
            return _example(min(variants, key=lambda variant: variant.get("type") == "null"), schemas, depth)
        case {"type": "string", "description": text} if match := re.search(r'such as "(.*?)"', text):
            return match[1]
        case {"prefixItems": items}:
            return [_example(item, schemas, depth + 1) for item in items[: schema.get("minItems")]]
        case {"type": "array"}:
            return [_example(schema.get("items", {}), schemas, depth + 1)]
        case {"type": "object"}:
            fields = schema.get("properties") or {"key": schema.get("additionalProperties") or {}}
            # A form begins with the example, so an optional field such as a TTL would be sent by accident.
            names = [name for name in schema.get("required") or fields if fields.get(name, True) is not True]
            return {name: _example(fields[name], schemas, depth + 1) for name in names}
        case _:
            return _EXAMPLES.get(schema.get("type", ""))


def _resolved(schema: Schema, schemas: Schema) -> Schema:
    if "$ref" not in schema:
        return schema
    own = {keyword: value for keyword, value in schema.items() if keyword != "$ref"}
    return {**schemas[schema["$ref"].rpartition("/")[2]], **own}


def _json(value: object) -> str:
    return msgspec.json.encode(value).decode()


def _show_result(page: ConsolePage, title: str, method: Method[..., ..., Any], value: object) -> None:
    zone: tzinfo = UTC
    with suppress(KeyError, ValueError, OSError):  # the host does not know the browser's zone
        zone = ZoneInfo(page.zone or "")
    show_value(page, title, with_times(value, method.call.result_type, zone))


def show_value(page: ConsolePage, title: str, value: object) -> None:
    """Add a method's result to a page: as a table if it has rows or fields, otherwise as text."""
    if (fields := _fields(value)) is not None:
        page.table(title, ["Field", "Value"], fields.items())
    elif isinstance(value, Mapping):
        _show_rows(page, title, "Key", list(islice(value.items(), MAX_ROWS + 1)))
    elif isinstance(value, set | frozenset):
        show_value(page, title, in_order(value))
    elif isinstance(value, list | tuple):
        _show_rows(page, title, "#", list(enumerate(value[: MAX_ROWS + 1])))
    else:
        page.text(title, value if isinstance(value, str | bytes) else as_cell(value).text)


def _show_rows(page: ConsolePage, title: str, key_column: str, rows: list[tuple[object, object]]) -> None:
    """Add a table of (key, value) rows, with a column per field if all values have the same fields."""
    fields = [_fields(value) or {} for _, value in rows]
    if rows and fields[0] and all(row_fields.keys() == fields[0].keys() for row_fields in fields):
        cells = ([key, *row_fields.values()] for (key, _), row_fields in zip(rows, fields, strict=True))
        page.table(title, [key_column, *fields[0]], cells)
    else:
        page.table(title, [key_column, "Value"], rows, empty="Empty.")


def _fields(value: object) -> dict[str, object] | None:
    """Return the fields of a Struct, dataclass, model or named tuple by name; None for any other value."""
    if names := field_names(type(value)):
        return {name: getattr(value, name) for name in names}
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return dict(zip(value._fields, value, strict=True))
    return None


async def _default_view(
    page: ConsolePage, kind: type[Machine], forms: Mapping[str, Form], *, sharded: bool
) -> None:
    """Fill the default view, for a class without its own, with the results of the queries that need no arguments."""
    argless_queries = [
        form
        for form in forms.values()
        if form.is_query and not form.name.startswith("_") and all(field.has_default for field in form.fields)
    ]
    for form in argless_queries[:_MAX_QUERIES]:
        method = method_named(kind, form.name)
        if sharded and method.merge is None:
            page.text(f"{form.name}()", "Each shard has its own result: choose a shard above.")
            continue
        try:
            _show_result(page, f"{form.name}()", method, await page.call(method))
        except MachineError as error:
            page.text(f"{form.name}()", explain(error))
        except MachineFault as error:
            page.error(sentence(str(error)))
            page.refreshes = False  # each refresh would log another traceback
    if not argless_queries:
        page.line("This page shows the results of queries that need no arguments. This class has none.")


def _arguments(
    method: Method[..., ..., Any], form: Form, given: str, typed: Mapping[str, str | None]
) -> tuple[Any, ...]:
    """Decode a call's arguments from those that a button gives and those that the visitor has typed."""
    call, members = method.call, arguments_form(method).members
    values = {
        name: None if data is None and members[name].default is None else members[name].read(data)
        for name, data in form.values(typed).items()
    }
    fixed = {
        name: value
        for name, value in msgspec.json.decode(given, type=Given).decode(method).items()
        if name not in values
    }
    for name, member in members.items():
        if member.required and name not in values and name not in fixed:
            raise BadJson(f"missing; expected {member.form.expected}", name)
    converted = call.rules.convert(call.shapes[0](**values, **dict.fromkeys(fixed, msgspec.UNSET)))
    return tuple(map(fixed.get, call.names, converted))


def _typed_class(machine: TargetMachine) -> type[Machine] | None:
    return machine.kind if issubclass(machine.kind, Machine) else None
