"""The console's page of each machine: its view, and the calls of its forms and buttons."""

import inspect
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
from raftlog.server.http.console.page import ConsolePage
from raftlog.server.http.console.past import NoPast, PastReader
from raftlog.server.http.console.values import show_value
from raftlog.server.http.machines import HttpMachines, Reached
from raftlog.server.http.routes import CALLER_ROLE, PERMIT, HttpRefused, Route, json_response, refuse_if
from raftlog.text import describe_error

_QUERY_SECONDS = 15.0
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
    typed: dict[str, str] = {}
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
                "forms": list(forms.values()),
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
                arguments = decode_arguments(method, form.arguments(wanted.given, wanted.typed))
            except (ValueError, RecursionError) as error:
                page.error(f"Nothing was done: {error}")
                return
            refuse_without_role(request, machine, method, arguments)
            run = page.call if form.is_query else machine.client.call
            show_value(page, f"{form.name} answered", await run(method, *arguments))

        await self._fill(page, machine, call, "" if form.is_query else "Nothing was changed: ")
        return json_response({"blocks": page.blocks})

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
        self, page: ConsolePage, machine: Reached, work: Callable[[], Awaitable[None]], failed: str = ""
    ) -> None:
        """Run code that fills a page; whatever goes wrong is shown there, after `failed` if it certainly failed."""
        try:
            await work()
        except MachineError as error:
            page.error(f"{failed}{error!r}")
        except (CallError, NoPast) as error:
            page.error(f"{failed if isinstance(error, CallFailed) else ''}{error}")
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
        each for each in forms.values() if each.is_query and all(one.has_default for one in each.fields)
    ]
    for form in simple[:_MOST_QUERIES]:
        try:
            show_value(page, f"{form.name}()", await page.call(method_named(kind, form.name)))
        except MachineError as error:
            page.text(f"{form.name}()", repr(error))
        except MachineFault as error:
            page.error(str(error))
            page.refreshes = False  # each time would be a traceback in the node's log
    if not simple:
        page.line("Here stand the answers of queries that need no arguments. This class has none.")


def _typed(machine: Reached) -> type[Machine] | None:
    return machine.kind if issubclass(machine.kind, Machine) else None
