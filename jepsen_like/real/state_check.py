"""Compares the states of all replicas in a test's cluster, as `raftlog compare` does, for `RaftCluster.check`."""

import asyncio
from functools import partial
from typing import NamedTuple

from jepsen_like.real.faults.controller import HEAL_SECONDS
from jepsen_like.real.nodes.cluster import ProcessCluster
from jepsen_like.real.nodes.cluster_base import TIMEOUT
from raftlog.admin import Refused, Unreachable
from raftlog.admin.members import Members, Unled
from raftlog.admin.reports.deployments import is_standby
from raftlog.admin.reports.group_view import GroupView, merge_messages
from raftlog.admin.state_comparison import compare

_MAX_CONCURRENT_GROUPS = 16
_RETRY_SECONDS = 0.1


class StateProblems(NamedTuple):
    """The reasons why states are not known to be equal, as sentences."""

    differences: list[str]
    omissions: list[str]
    """Why replicas were not compared."""


async def compare_states(cluster: ProcessCluster) -> StateProblems:
    """Compare the replicas of every group of a healed cluster. Wrong states are replaced, as in production."""
    # A replica that passes the comparison's entry through a snapshot or a switch of code computes no digest.
    have_caught_up = partial(
        cluster.replicas_agree, lambda status: not is_standby(status) and (status.applied,)
    )
    await cluster.until("all nodes run the code in force and have applied the same entries", have_caught_up)
    addresses = [host.address for host in cluster.members]
    views = await Members(cluster.operator, addresses).groups()
    slots = asyncio.Semaphore(_MAX_CONCURRENT_GROUPS)

    async def compare_in_slot(view: GroupView) -> StateProblems:
        async with slots:
            return await _compare_group(Members(cluster.operator, addresses), view)

    replicated = {view.name: view for view in views if len(view.newest.members) != 1}
    found = dict(
        zip(replicated, await asyncio.gather(*map(compare_in_slot, replicated.values())), strict=True)
    )
    return StateProblems(
        merge_messages({name: each.differences for name, each in found.items()}, len(views)),
        merge_messages({name: each.omissions for name, each in found.items()}, len(views)),
    )


async def _compare_group(members: Members, view: GroupView) -> StateProblems:
    """Compare a group's replicas. Repeat that while a replica is left out, because it may only just have started."""
    clock = asyncio.get_running_loop().time
    deadline = None
    while True:
        try:
            # The nodes repair a wrong state by themselves, which must not hide the mistake from the test.
            result = await compare(members, timeout=HEAL_SECONDS, group=view.group, includes_earlier=True)
        except (Unreachable, Unled, Refused) as error:
            omissions, is_final = [str(error)], False
        else:
            if result.differences:
                return StateProblems(result.lines()[1:], [])
            omissions, is_final = result.lines()[1:], not result.missing or bool(result.failures)
        deadline = deadline or clock() + TIMEOUT  # the leader may have waited a minute in the first attempt
        if is_final or clock() >= deadline:
            return StateProblems([], omissions)
        await asyncio.sleep(_RETRY_SECONDS)
