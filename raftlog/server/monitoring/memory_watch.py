"""Warns when a node's memory runs out, and lowers default quotas that the memory could not hold."""

import asyncio
from collections.abc import Iterator
from functools import partial

from raftlog.core.entry import Command
from raftlog.machine.calls import encode_call, version_of
from raftlog.machine.optional.protocols import HasQuota
from raftlog.machine.result import Result
from raftlog.machine.state_machine import MACHINE
from raftlog.node import Node
from raftlog.node.reporting.conditions import Condition, Problem
from raftlog.server.context import ServerContext
from raftlog.util.event_loop import future_of_callback
from raftlog.util.units import format_size

_POLL_SECONDS = 0.25
_COMMAND_SECONDS = 5.0
_WARNING_SHARE = 0.7
_QUOTA_SHARE = 0.25
"""The share of the memory for all stores with a default quota. Installing a snapshot needs a second copy."""


def memory_conditions(context: ServerContext) -> Iterator[Condition]:
    """Yield a problem if the process approaches the memory limit of its host or container."""
    if (use := context.ports.memory_use()) is not None and use.used >= _WARNING_SHARE * use.limit:
        yield Condition(
            Problem.MEMORY_LOW,
            f"it uses {format_size(use.used)} of {format_size(use.limit)} of memory, and all replicas grow alike: "
            "delete data, or give the nodes more memory. In your own class, a Table keeps a large dict on disk",
        )


async def fit_default_quotas(context: ServerContext, node: Node) -> None:
    """Once the stores with a default quota fill half of their share of the memory, divide the rest among them.

    A state machine cannot ask for the memory, which differs between nodes. So the smallest node sends a command.
    """
    while True:
        await asyncio.sleep(_POLL_SECONDS)
        usages = {
            group: usage
            for group in node.groups()
            if (usage := node.replica(group).quota.usage())
            and usage.is_default
            and not node.replica(group).applier.seal
        }
        used = sum(usage.used for usage in usages.values())
        # Reading the limit from its files costs as much as a write.
        if not used or (use := context.ports.memory_use()) is None:
            continue
        budget = int(_QUOTA_SHARE * use.limit)
        if 2 * min(used, use.used) < budget or sum(usage.limit for usage in usages.values()) <= budget:
            continue
        room, results = max(0, budget - used) // len(usages), list[asyncio.Future[Result]]()
        for group, usage in usages.items():
            machine = node.replica(group).applier.machine
            if (
                usage.used + room < usage.limit
                and node.is_group_serving(group)
                and not node.stands_by(group)
                and isinstance(machine, HasQuota)
            ):
                method = type(machine).lower_default_quota
                body = encode_call(method, usage.used + room)
                command = Command(0, 0, 0, MACHINE, version_of(method), body)
                results.append(future_of_callback(partial(context.dispatcher.submit, group, command)))
        if results:
            await asyncio.wait(results, timeout=_COMMAND_SECONDS)
