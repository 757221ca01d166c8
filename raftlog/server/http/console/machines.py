"""The console's page of each machine: its view, and the calls of its forms and buttons."""

import inspect
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pkgutil import resolve_name

import msgspec
from aiohttp import web

from raftlog.machine.calls import (
    CallError,
    CallFailed,
    MachineFault,
    decode_arguments,
    method_named,
)
from raftlog.machine.errors import MachineError
from raftlog.machine.typed import Machine
from raftlog.server.access import AccessRole, Scope
from raftlog.server.http.calls import refuse_without_role
from raftlog.server.http.console.forms import Form, forms_of
from raftlog.server.http.console.page import RECHECK, Action, ConsolePage, Recheck
from raftlog.server.http.console.past import NoPast, PastReader
from raftlog.server.http.console.sentences import explain, sentence
from raftlog.server.http.console.values import show_value
from raftlog.server.http.machines import HttpMachines, Reached
from raftlog.server.http.routes import CALLER_ROLE, PERMIT, HttpRefused, Route, json_response, refuse_if
from raftlog.text import describe_error

_QUERY_SECONDS = 15.0
_REJECTED = "The command was rejected, and nothing was changed. "
_FAILED = "The command failed, and what it changed before that stays. "
_UNKNOWN = "The command may or may not have run: check before you repeat it. "
_MOST_QUERIES = 12
"""That the page of a machine without a view asks."""


class Wanted(msgspec.Struct, frozen=True):
    """What a browser asks of a machine."""

    at: str = ""
    """A moment of the past; empty: now."""
    parameters: dict[str, str] = {}
    """Of its view."""
    method: str = ""
    given: str = "{}"
    typed: dict[str, str | None] = {}
    """See `Form.arguments`."""


class MachinePages:
    """The routes of these pages. They answer with blocks of text, which the browser only lays out."""

    def __init__(self, machines: HttpMachines, past: PastReader, log: Callable[..., None]) -> None:
        self._machines = machines
        self._past = past
        self._log = log

    def routes(self) -> Sequence[Route]:
        """Both take the parameter `machine`, and a `Wanted`."""
        return (
            Route("POST", "/console/view", AccessRole.READ, self._view, takes_limited_roles=True),
            Route("POST", "/console/call", AccessRole.READ, self._call, takes_limited_roles=True),
        )

    async def _view(self, request: web.Request) -> web.Response:
        machine, wanted, page = await self._begin(request)
        forms = self._forms(machine, page)
        if (kind := _typed(machine)) is None:
            page.line("This machine takes bytes, and has no methods by name.")
        elif kind.console_view:
            await self._fill(page, machine, lambda: resolve_name(kind.console_view)(page))
        else:
            await self._fill(page, machine, partial(_ask_all, page, kind, forms))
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
                "refreshes": page.refreshes and not wanted.at,
            }
        )

    async def _call(self, request: web.Request) -> web.Response:
        machine, wanted, page = await self._begin(request)
        form, kind = self._forms(machine, page).get(wanted.method), _typed(machine)
        if form is None or kind is None:
            raise HttpRefused(404, f"{machine.kind.name} has no method {wanted.method}")
        if wanted.at and not form.is_query:
            raise HttpRefused(400, "the past can be read, and not changed")

        async def call() -> None:
            method = method_named(kind, form.name)
            try:
                given, recheck = _split_recheck(wanted.given)
                arguments = decode_arguments(method, form.arguments(given, wanted.typed))
            except (ValueError, RecursionError) as error:
                page.error(f"Nothing was done: {_in_words(error)}.")
                return
            refuse_without_role(request, machine, method, arguments)
            if recheck is not None:
                if (action := await self._current_action(machine, kind, page, recheck)) is None:
                    page.error(
                        "Nothing was done: the data has changed since the page showed it. Check it again."
                    )
                    return
                method, (given, _) = method_named(kind, action.method), _split_recheck(action.given)
                arguments = decode_arguments(
                    method, forms_of(kind)[method.name].arguments(given, wanted.typed)
                )
                refuse_without_role(request, machine, method, arguments)
            run = page.call if form.is_query else machine.client.call
            show_value(page, f"{form.name} answered", await run(method, *arguments))

        await self._fill(page, machine, call, is_command=not form.is_query)
        return json_response({"blocks": page.blocks})

    @staticmethod
    async def _current_action(
        machine: Reached, kind: type[Machine], page: ConsolePage, recheck: Recheck
    ) -> Action | None:
        """Run the view again, and return the action that it now offers for the same state."""
        ask = machine.client.options(deadline=_QUERY_SECONDS).call
        fresh = ConsolePage(ask, recheck.parameters, may_write=page.may_write, replica=page.replica)
        if kind.console_view:
            await resolve_name(kind.console_view)(fresh)
        return next((action for state, action in fresh.actions if state == recheck.state), None)

    async def _begin(self, request: web.Request) -> tuple[Reached, Wanted, ConsolePage]:
        """An empty page for the request. Raises HttpRefused."""
        try:
            wanted = msgspec.json.decode(await request.read(), type=Wanted)
        except (ValueError, RecursionError) as error:
            raise HttpRefused(400, f"this is no request of the console: {error}") from None
        machine, permit = self._machines.find(request, lambda _: True, ""), request[PERMIT]
        refuse_if(permit.refusal(AccessRole.READ, Scope(machine.name)))
        if wanted.at:
            if request[CALLER_ROLE] < AccessRole.ADMIN:
                raise HttpRefused(403, "the past has what was deleted since, so it needs the role admin")
            return (
                machine,
                wanted,
                ConsolePage(partial(self._past.call, machine.name, wanted.at), wanted.parameters),
            )
        return (
            machine,
            wanted,
            ConsolePage(
                machine.client.options(deadline=_QUERY_SECONDS).call,
                wanted.parameters,
                may_write=permit.refusal_within(AccessRole.WRITE, machine.name) is None,
                replica=self._machines.replica(machine.name),
            ),
        )

    async def _fill(
        self,
        page: ConsolePage,
        machine: Reached,
        work: Callable[[], Awaitable[None]],
        *,
        is_command: bool = False,
    ) -> None:
        """Run code that fills a page, and show whatever goes wrong on that page."""
        try:
            try:
                await work()
            except MachineError as error:  # explaining it runs the user's code too
                page.error(f"{_REJECTED if is_command else ''}{explain(error)}")
                page.blocks[-1]["name"] = type(error).__name__
        except CallError as error:
            outcome = (
                _REJECTED
                if isinstance(error, CallFailed)
                else _FAILED
                if isinstance(error, MachineFault)
                else _UNKNOWN
            )
            page.error(f"{outcome if is_command else ''}{sentence(error.refusal.reason)}")
        except NoPast as error:
            page.error(sentence(str(error)))
        except HttpRefused:
            raise
        except Exception as error:  # noqa: BLE001 - the machine's own code: it would end one node after the other
            self._log("could not show a machine", machine=machine.name, error=describe_error(error))
            page.error(f"The view has failed: {describe_error(error)}")

    @staticmethod
    def _forms(machine: Reached, page: ConsolePage) -> Mapping[str, Form]:
        try:
            return {} if (kind := _typed(machine)) is None else forms_of(kind)
        except Exception as error:  # noqa: BLE001 - as above
            page.error(f"Its methods cannot be described: {describe_error(error)}")
            return {}


async def _ask_all(page: ConsolePage, kind: type[Machine], forms: Mapping[str, Form]) -> None:
    """The view of a machine that has none: the answers of its queries that need no arguments."""
    simple = [
        each
        for each in forms.values()
        if each.is_query and not each.name.startswith("_") and all(one.has_default for one in each.fields)
    ]
    for form in simple[:_MOST_QUERIES]:
        try:
            show_value(page, f"{form.name}()", await page.call(method_named(kind, form.name)))
        except MachineError as error:
            page.text(f"{form.name}()", explain(error))
        except MachineFault as error:
            page.error(sentence(str(error)))
            page.refreshes = False  # each time would be a traceback in the node's log
    if not simple:
        page.line("This page shows the results of queries that need no arguments. This class has none.")


def _split_recheck(given: str) -> tuple[str, Recheck | None]:
    """Take `Action.given` apart into the arguments and the `Recheck`. Raises ValueError."""
    values = msgspec.json.decode(given, type=dict[str, msgspec.Raw])
    recheck = msgspec.json.decode(values.pop(RECHECK), type=Recheck) if RECHECK in values else None
    return msgspec.json.encode(values).decode(), recheck


def _in_words(error: Exception) -> str:
    """Reword msgspec's "Expected `int` >= 1 - at `$.ttl`" as "ttl takes int >= 1"."""
    found = re.search(r"Expected (.*) - at `\$\.(.*)`", str(error))
    return f"{found[2]} takes {found[1].replace('`', '').replace(', got', ', not')}" if found else str(error)


def _typed(machine: Reached) -> type[Machine] | None:
    return machine.kind if issubclass(machine.kind, Machine) else None
