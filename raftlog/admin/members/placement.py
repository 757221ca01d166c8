"""Reads and changes the placement of replicas in a running cluster, for `raftlog placement` and `member remove`."""

import asyncio
from collections.abc import Callable, Collection

from raftlog.admin import Unreachable
from raftlog.admin.members.changes import ChangeNotDone, ChangeUnknown, Members
from raftlog.admin.members.view import Unled
from raftlog.admin.placement_status import PlacementStatus
from raftlog.admin.reports.redundancy import Redundancy
from raftlog.admin.reports.status import cluster_statuses
from raftlog.core.ids import NodeId
from raftlog.core.placement import PlacementChange

_POLL_SECONDS = 0.25

OnPlacement = Callable[[PlacementStatus], None]


async def change_placement(members: Members, change: PlacementChange, *, timeout: float) -> PlacementStatus:
    """Change how replicas are placed, and return the resulting plan. The call is safe to repeat.

    Raises:
        ChangeNotDone: the cluster rejected the change.
        ChangeUnknown: the timeout expired. Repeat the call.

    Example:
        await change_placement(members, PlacementChange(paused=True), timeout=10)
    """
    return await members.request_from_leader(
        lambda address: members.operator.change_placement(address, change), timeout, check="raftlog placement"
    )


async def wait_for_placement(
    members: Members,
    is_done: Callable[[PlacementStatus], bool] | None = None,
    *,
    patience: float,
    on_status: OnPlacement = lambda status: None,
) -> PlacementStatus:
    """Poll the leader until `is_done` holds.

    By default, wait until no replica is missing, moving or planned to move, and until the nodes themselves confirm that
    every placed replica runs and has caught up.

    Raises:
        ChangeNotDone: the cluster has no placed state machine.
        ChangeUnknown: `patience` seconds have passed. The moves continue in the background.
    """
    deadline = asyncio.get_running_loop().time() + patience
    while True:
        try:
            view = await members.view()
        except (Unreachable, Unled) as error:
            reason = str(error)
        else:
            if (status := view.placement) is None and not view.has_placed_groups:
                raise ChangeNotDone(
                    "every state machine is on all nodes: place one with `raftlog machine add --replicas` or --shards"
                )
            reason = "the leader is still polling the nodes" if status is None else status.summary()
            if status is not None:
                on_status(status)
                if is_done is not None and is_done(status):
                    return status
                if is_done is None and status.is_settled:
                    answers = await cluster_statuses(members.operator, [view.address])
                    if not (reason := Redundancy(answers).why_incomplete(only_placed=True)):
                        return status
        if asyncio.get_running_loop().time() >= deadline:
            reason = reason or "the plan is being updated"
            raise ChangeUnknown(
                f"the replicas are not in place yet: {reason}. Repeat the command to wait longer"
            )
        await asyncio.sleep(_POLL_SECONDS)


async def drain(
    members: Members,
    nodes: Collection[NodeId],
    *,
    timeout: float,
    patience: float,
    on_status: OnPlacement = lambda status: None,
) -> PlacementStatus:
    """Move all placed replicas off some members, and keep these members empty.

    Raises:
        ChangeNotDone: too few nodes would remain, placement is paused, or `undrain` has cancelled the drain.
        ChangeUnknown: `patience` seconds have passed. The members stay marked as draining.
    """

    def is_drained(status: PlacementStatus) -> bool:
        return all(node.draining and not node.replicas for node in status.nodes if node.id in nodes)

    preview = await change_placement(
        members, PlacementChange(drain=tuple(nodes), dry_run=True), timeout=timeout
    )
    if preview.paused and not is_drained(preview):
        raise ChangeNotDone(
            "placement is paused, so nothing was changed: run `raftlog placement resume` first"
        )
    accepted = await change_placement(members, PlacementChange(drain=tuple(nodes)), timeout=timeout)
    if is_drained(accepted):
        return accepted

    def check_progress(status: PlacementStatus) -> None:
        undrained = [node.name for node in status.nodes if node.id in nodes and not node.draining]
        # The leader may still report a round from before the drain.
        if undrained and status.list_changes > accepted.list_changes:
            raise ChangeNotDone(
                f"`raftlog placement undrain` has cancelled the drain of {', '.join(undrained)}: repeat the "
                "command to start again"
            )
        on_status(status)

    return await wait_for_placement(members, is_drained, patience=patience, on_status=check_progress)
