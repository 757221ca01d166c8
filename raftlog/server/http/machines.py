"""`HttpMachines`: finds the machine that an HTTP request is for, and a client of it."""

from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

from aiohttp import web

from raftlog.client import Client
from raftlog.machine.contract import StateMachine
from raftlog.machine.directory import NoSuchMachine
from raftlog.node import Node
from raftlog.server.http.routes import HttpRefused, Route
from raftlog.server.services.finding import (
    MachineNotReady,
    RunningMachine,
    UnclearMachine,
    find_machine,
    running_machines,
)

PREFIX = "/machines/"
"""Of the paths that name a machine: `/machines/shop/call/sell`."""
_NAME = "raftlog_machine"


class Reached(NamedTuple):
    """The machine of a request."""

    name: str
    kind: type[StateMachine]
    client: Client
    """Calls this machine alone, through this node."""


class HttpMachines:
    """The machines of a node, for routes. They may change between any two requests."""

    def __init__(self, node: Callable[[], Node | None], client: Callable[[], Client]) -> None:
        """`node` gives None while the node belongs to no cluster; `client` is connected to it."""
        self._node = node
        self._client = client

    @property
    def running(self) -> list[RunningMachine]:
        """Those that run here, the first one first."""
        node = self._node()
        return [] if node is None else running_machines(node)

    @property
    def level(self) -> int:
        """The cluster's feature level; 0 while the node belongs to no cluster."""
        node = self._node()
        return 0 if node is None else node.status().membership.versions.level

    def replica(self, name: str) -> StateMachine | None:
        """This node's instance of a machine."""
        node, groups = self._node(), [each.group for each in self.running if each.name == name]
        return node.replica(groups[0]).applier.machine if node is not None and groups else None

    def find(self, request: web.Request, fits: Callable[[type[StateMachine]], bool], what: str) -> Reached:
        """The machine that the request names, or else that fits it: see `find_machine`. Raises HttpRefused."""
        if (node := self._node()) is None:
            raise HttpRefused(503, "this node belongs to no cluster yet")
        try:
            found = find_machine(node, machine_named_in(request), fits, what)
        except MachineNotReady as error:
            raise HttpRefused(503, str(error)) from None
        except UnclearMachine as error:
            raise HttpRefused(400, f"{error}, as in {PREFIX}NAME{request.path}") from None
        except NoSuchMachine as error:
            raise HttpRefused(404, str(error)) from None
        return Reached(found.name, found.kind, self._client().machine(found.name))


def machine_named_in(request: web.Request) -> str:
    """The name in the request's path, or its parameter `machine`; empty: there is none."""
    return request.match_info.get(_NAME) or request.query.get("machine", "")


def also_by_name(route: Route) -> tuple[Route, Route]:
    """A route of machines, and the same below the name of one."""
    return route, replace(route, path=f"{PREFIX}{{{_NAME}}}{route.path}")
