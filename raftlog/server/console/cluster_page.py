"""The console's cluster page: serves the static files, the cluster's state, and administrators' actions."""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from importlib.resources import files

import msgspec
from aiohttp import web

from raftlog.admin import Refused, Unreachable
from raftlog.admin.reports.deployments import describe_codes, known_codes
from raftlog.admin.reports.group_view import GroupView, group_views, select_groups
from raftlog.admin.reports.outages import describe_tolerance, name_at
from raftlog.admin.reports.redundancy import Redundancy
from raftlog.admin.reports.status import (
    NodeStatuses,
    cluster_figures,
    cluster_problem,
    cluster_warnings,
    known_placement,
    machine_values,
    node_values,
)
from raftlog.admin.snapshots import NoSnapshot, take_snapshot
from raftlog.core.ids import META_GROUP, GroupId, NodeId
from raftlog.machine.routing.directory import NoSuchMachine
from raftlog.node.state.apply_queue import RECENT_ENTRIES
from raftlog.pb.admin_pb2 import StatusReply
from raftlog.server.access import AccessRole
from raftlog.server.access.redaction import visible_status
from raftlog.server.access.roles import CLUSTER, Rights
from raftlog.server.console.page import sentence
from raftlog.server.console.status_poller import StatusPoller
from raftlog.server.console.time_series import FINE_SECONDS
from raftlog.server.http.routing import CALLER_ROLE, Handler, HttpRefused, Route, json_response
from raftlog.util.files.stray_files import is_stray
from raftlog.util.units import parse_duration

ENTRIES_SHOWN = RECENT_ENTRIES
_SNAPSHOT_SECONDS = 60.0
_RESTART_ADVICE = " Start it again, or replace it with `raftlog member replace`."
_CONTENT_TYPES = {"html": "text/html", "css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}


class ActionTarget(msgspec.Struct, frozen=True):
    """The node and state machine to which a leadership transfer or snapshot request applies."""

    node: str
    """The node's id, in hexadecimal."""
    address: str
    machine: str | None = None
    """The state machine's name; None for all state machines, one after the other."""


class ClusterPage:
    """The HTTP handlers of the console's cluster page."""

    def __init__(
        self,
        name: str,
        poller: StatusPoller,
        newest: Callable[[GroupId, AccessRole], Sequence[Mapping[str, object]]],
    ) -> None:
        """Create the page. `name` is this node's name; `newest` returns the `entry_rows` of a group for a role."""
        self._name = name
        self._poller = poller
        self._newest_entries = newest

    def routes(self) -> Sequence[Route]:
        """Return the routes for the static files, the cluster's state and the actions."""
        return (
            *_static_routes(),
            Route("GET", "/console/state", AccessRole.READ, self._state),
            Route("POST", "/console/transfer", AccessRole.ADMIN, self._transfer),
            Route("POST", "/console/snapshot", AccessRole.ADMIN, self._snapshot),
        )

    async def nodes(self, role: AccessRole) -> Sequence[Mapping[str, object]]:
        """Return every member's status, at most a second old, in the format of `raftlog status --json`."""
        return list(node_values(await self._statuses(role)))

    async def _statuses(self, role: AccessRole) -> NodeStatuses:
        """Return the members' statuses as a cluster-wide role may see them. The poller asks with the node's rights."""
        return {
            address: visible_status(status, Rights({CLUSTER: role}))
            if isinstance(status, StatusReply)
            else status
            for address, status in (await self._poller.statuses()).items()
        }

    async def _state(self, request: web.Request) -> web.Response:
        statuses = await self._statuses(request[CALLER_ROLE])
        nodes, views = list(node_values(statuses)), group_views(statuses.values())
        problem, machines = cluster_problem(statuses), machine_values(statuses)
        names, redundancy = {view.name: view.group for view in views}, Redundancy(statuses, views)
        shown_group = names.get(request.query.get("machine", ""), META_GROUP)  # it may have been removed
        lines = {figures.key: list(figures.describe(rows)) for figures, rows in cluster_figures(statuses)}
        splits = lines.pop("splits")  # shown with the moves
        return json_response(
            {
                "now": time.time(),
                "self": self._name,
                "cluster": next((node["cluster"] for node in nodes if node.get("cluster")), None),
                "machine": next((node["machine"] for node in nodes if node.get("machine")), None),
                "names": [view.name for view in views if view.place.is_public],
                "machine_of": {view.name: view.place.machine_name for view in views},
                "healthy": problem is None,
                "verdict": problem and sentence(problem),
                "problems": list(_problems(statuses, views, redundancy.spare)),
                "may_stop": sentence(str(redundancy.may_stop())) if views else None,
                "nodes": nodes,
                **({"machines": machines} if machines else {}),
                "code": list(map(sentence, describe_codes(known_codes(views), len(views)))),
                **lines,
                "figures": [line for of_kind in lines.values() for line in of_kind],
                **(
                    {"moves": [*splits, *placement.progress()]}
                    if (placement := known_placement(statuses))
                    else {}
                ),
                "series": self._poller.history.series(_seconds(request)),
                "marks": msgspec.to_builtins(self._poller.marks.since(time.time() - _seconds(request))),
                "entries": self._newest_entries(shown_group, request[CALLER_ROLE]),
                "may_act": request[CALLER_ROLE] >= AccessRole.ADMIN,
            }
        )

    async def _target_groups(self, target: ActionTarget) -> list[GroupView]:
        """Return the groups to which an action applies."""
        statuses = await self._poller.statuses()
        if not (views := group_views(statuses.values())):
            raise HttpRefused(503, cluster_problem(statuses) or "no node runs a state machine yet")
        try:
            selected = select_groups(views, target.machine)
        except NoSuchMachine as error:
            raise HttpRefused(400, str(error)) from None
        node = int(target.node, 16)
        if not (
            stored := [view for view in selected if not view.listed.replicas or node in view.listed.nodes]
        ):
            raise HttpRefused(400, f"{views[0].name_of(node)} has no replica of {target.machine}")
        return stored

    async def _transfer(self, request: web.Request) -> web.Response:
        target = await _read_target(request)
        messages: list[str] = []
        for view in await self._target_groups(target):
            leader_address = self._poller.address if view.leader is None else view.leader.node.client_address
            try:
                async with self._poller.new_operator() as operator:
                    reply = await operator.transfer(leader_address, view.group, NodeId(int(target.node, 16)))
            except (Unreachable, Refused) as error:
                raise HttpRefused(503, " ".join([*messages, _failure(error, view)])) from None
            if preferred := view.newest.preferred:  # there are several machines
                suffix = (
                    "" if preferred == reply.leader else f", until it returns to {view.name_of(preferred)}"
                )
                messages.append(f"{view.name_of(reply.leader)} leads {view.name} now{suffix}.")
            else:
                messages.append(f"{view.name_of(reply.leader)} leads now.")
        return json_response({"done": " ".join(messages)})

    async def _snapshot(self, request: web.Request) -> web.Response:
        target = await _read_target(request)
        views, descriptions = await self._target_groups(target), []
        if target.address not in await self._poller.statuses():
            raise HttpRefused(400, f"{target.address} is not the address of a member")
        for view in views:
            try:
                async with self._poller.new_operator() as operator:
                    reply = await take_snapshot(
                        operator, target.address, view.group, stall_timeout=_SNAPSHOT_SECONDS
                    )
            except (Unreachable, Refused, NoSnapshot) as error:
                raise HttpRefused(503, _failure(error, view)) from None
            machine_label = f"of {view.name} " if target.machine or len(views) > 1 else ""
            descriptions.append(f"{machine_label}at entry {reply.index}")
        name = name_at(target.address, views[0])
        return json_response({"done": f"{name} has a snapshot {', '.join(descriptions)}."})


async def _read_target(request: web.Request) -> ActionTarget:
    try:
        target = msgspec.json.decode(await request.read(), type=ActionTarget)
        if not 0 <= int(target.node, 16) < 1 << 64:
            raise ValueError("a node id has up to 16 hexadecimal digits")
    except (ValueError, RecursionError) as error:
        raise HttpRefused(400, f"name a node and its address: {error}") from None
    return target


def _problems(statuses: NodeStatuses, views: Sequence[GroupView], spare: int | None) -> Iterator[str]:
    """Name the nodes that are down, say how many more may fail, and add the warnings of `raftlog status`."""
    down = [address for address, answer in statuses.items() if isinstance(answer, Unreachable)]
    for address in down:
        name = name_at(address, views[0]) if views else address
        yield f"{name} does not respond.{'' if spare is None else _RESTART_ADVICE}"
    if down:
        yield describe_tolerance(spare, views)
    yield from cluster_warnings(
        {address: answer for address, answer in statuses.items() if address not in down}
    )


def _failure(error: Exception, view: GroupView) -> str:
    if isinstance(error, Unreachable):
        return f"{name_at(error.address, view)} does not respond."
    return sentence(str(error))


def _seconds(request: web.Request) -> float:
    """Return the time span of the plots that the request asks for, in seconds."""
    try:
        return parse_duration(request.query.get("seconds", str(FINE_SECONDS)))
    except ValueError as error:
        raise HttpRefused(400, f"seconds: {error}") from None


def _static_routes() -> Iterator[Route]:
    """Yield a route for each static file. `/` needs a role, so that the browser prompts for a token at once."""
    for file in files("raftlog.server.console").joinpath("static").iterdir():
        if is_stray(file.name):
            continue
        handler = _file_handler(file.read_bytes(), file.name.rpartition(".")[2])
        if file.name == "index.html":
            yield Route("GET", "/", AccessRole.READ, handler)
        else:
            yield Route("GET", f"/{file.name}", AccessRole.NONE, handler)


def _file_handler(content: bytes, kind: str) -> Handler:
    async def show(_: web.Request) -> web.Response:
        return web.Response(body=content, content_type=_CONTENT_TYPES[kind], charset="utf-8")

    return show
