"""The console: a page that shows the cluster as this node sees it, and lets administrators act."""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from importlib.resources import files
from types import TracebackType
from typing import Self

import msgspec
from aiohttp import web

from raftlog.admin import Operator, Refused, StatusReply, Unreachable
from raftlog.core.entry import Entry
from raftlog.core.ids import META_GROUP, GroupId, NodeId
from raftlog.machine.directory import NoSuchMachine
from raftlog.operations.groups import GroupView, group_views, select_groups
from raftlog.operations.snapshot import NoSnapshot, take_snapshot
from raftlog.operations.status import Answers, as_values, ask_cluster, machine_values, remarks, verdict
from raftlog.server.access import AccessRole
from raftlog.server.http.entries import entry_rows
from raftlog.server.http.history import History, NodeLoad, Sample
from raftlog.server.http.routes import CALLER_ROLE, Handler, HttpRefused, Route, json_response
from raftlog.transport.tls import TlsFiles

ENTRIES_SHOWN = 30
_FRESH_SECONDS = 0.9
"""Seconds for which the members' answers serve further requests."""
_SNAPSHOT_SECONDS = 60.0
_ADVICE = ". Start it again, or give its place to another with `raftlog member replace`"
_TYPES = {"html": "text/html", "css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}


class ActionTarget(msgspec.Struct, frozen=True):
    """The node that an action is for."""

    node: str
    """Its id, in hexadecimal."""
    address: str
    machine: str | None = None
    """Its name; None: all, one after the other."""


class Console:
    """Asks the members for their status while someone looks, and keeps what the plots need.

    Entered with `async with`.
    """

    def __init__(
        self, name: str, address: str, tls: TlsFiles | None, newest: Callable[[GroupId, int], Sequence[Entry]]
    ) -> None:
        """`name` and `address` are this node's own; `newest` gives so many of the last applied entries of a group."""
        self._name = name
        self._address = address
        self._newest = newest
        self._operator = Operator(tls)
        self._history = History()
        self._answered_at = 0.0
        self._answers: Answers = {}

    async def __aenter__(self) -> Self:
        await self._operator.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._operator.__aexit__(kind, error, trace)

    def routes(self) -> Sequence[Route]:
        """The page, its state and its actions."""
        return (
            *_static_routes(),
            Route("GET", "/console/state", AccessRole.READ, self._state),
            Route("POST", "/console/transfer", AccessRole.ADMIN, self._transfer),
            Route("POST", "/console/snapshot", AccessRole.ADMIN, self._snapshot),
        )

    async def nodes(self) -> Sequence[Mapping[str, object]]:
        """The status of every member, at most a second old, as `raftlog status --json` has it."""
        return list(as_values(await self._statuses()))

    async def _state(self, request: web.Request) -> web.Response:
        answers = await self._statuses()
        nodes = list(as_values(answers))
        trouble, machines = verdict(answers), machine_values(answers)
        names = {view.name: view.group for view in group_views(answers.values())}
        shown = names.get(request.query.get("machine", ""), META_GROUP)  # it may have been removed
        return json_response(
            {
                "now": time.time(),
                "self": self._name,
                "cluster": next((node["cluster"] for node in nodes if node.get("cluster")), None),
                "machine": next((node["machine"] for node in nodes if node.get("machine")), None),
                "healthy": trouble is None,
                "verdict": trouble,
                "problems": list(remarks(answers, if_unreachable=_ADVICE)),
                "nodes": nodes,
                **({"machines": machines} if machines else {}),
                "series": self._history.series(),
                "entries": entry_rows(self._newest(shown, ENTRIES_SHOWN), ENTRIES_SHOWN),
                "may_act": request[CALLER_ROLE] >= AccessRole.ADMIN,
            }
        )

    async def _statuses(self) -> Answers:
        """The members' answers, at most a second old."""
        if time.monotonic() - self._answered_at > _FRESH_SECONDS:
            self._answered_at = time.monotonic()
            self._answers = await ask_cluster(self._operator, [self._address])
            self._history.add(_sample(self._answers))
        return self._answers

    async def _chosen(self, target: ActionTarget) -> list[GroupView]:
        """The groups that an action is for."""
        if not (views := group_views((await self._statuses()).values())):
            raise HttpRefused(503, verdict(self._answers) or "no node runs a machine yet")
        try:
            return select_groups(views, target.machine)
        except NoSuchMachine as error:
            raise HttpRefused(400, str(error)) from None

    async def _transfer(self, request: web.Request) -> web.Response:
        target = await _read(request)
        done: list[str] = []
        for view in await self._chosen(target):
            asked = self._address if view.leader is None else view.leader.node.client_address
            try:
                reply = await self._operator.transfer(asked, view.group, NodeId(int(target.node, 16)))
            except (Unreachable, Refused) as error:
                raise HttpRefused(503, " ".join([*done, str(error)])) from None
            if preferred := view.newest.preferred:  # there are several machines
                returns = (
                    "" if preferred == reply.leader else f", until it returns to {view.name_of(preferred)}"
                )
                done.append(f"{view.name_of(reply.leader)} leads {view.name} now{returns}.")
            else:
                done.append(f"Node {reply.leader:016x} leads now.")
        return json_response({"done": " ".join(done)})

    async def _snapshot(self, request: web.Request) -> web.Response:
        target = await _read(request)
        chosen, taken = await self._chosen(target), []
        if target.address not in self._answers:
            raise HttpRefused(400, f"{target.address} is no member's address")
        for view in chosen:
            try:
                reply = await take_snapshot(
                    self._operator, target.address, view.group, stall_timeout=_SNAPSHOT_SECONDS
                )
            except (Unreachable, Refused, NoSnapshot) as error:
                raise HttpRefused(503, str(error)) from None
            of = f"of {view.name} " if target.machine or len(chosen) > 1 else ""
            taken.append(f"{of}at entry {reply.index}")
        return json_response({"done": f"{target.address} has a snapshot {', '.join(taken)}."})


async def _read(request: web.Request) -> ActionTarget:
    try:
        node = msgspec.json.decode(await request.read(), type=ActionTarget)
        int(node.node, 16)
    except ValueError as error:
        raise HttpRefused(400, f"name a node and its address: {error}") from None
    return node


def _sample(answers: Answers) -> Sample:
    replies = [answer for answer in answers.values() if isinstance(answer, StatusReply) and answer.groups]
    views: dict[int, GroupView] = {view.group: view for view in group_views(replies)}
    return Sample(
        time.time(),
        {
            reply.name: NodeLoad(
                applied=reply.load.applied,
                bounds=list(reply.load.bounds),
                commits=list(reply.load.commits),
                syncs=list(reply.load.syncs),
                behind=sum(views[each.group].lag(each) for each in reply.groups if each.group in views),
            )
            for reply in replies
        },
    )


def _static_routes() -> Iterator[Route]:
    """The page and its files. The page asks for a role, so that a browser asks its user for a token at once."""
    for file in files("raftlog.server.http").joinpath("static").iterdir():
        answer = _file(file.read_bytes(), file.name.rpartition(".")[2])
        if file.name == "index.html":
            yield Route("GET", "/", AccessRole.READ, answer)
        else:
            yield Route("GET", f"/{file.name}", AccessRole.NONE, answer)


def _file(content: bytes, kind: str) -> Handler:
    async def show(_: web.Request) -> web.Response:
        return web.Response(body=content, content_type=_TYPES[kind], charset="utf-8")

    return show
