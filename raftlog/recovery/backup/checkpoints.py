"""`Checkpoints`: the matching snapshots of a state machine and its attached groups, for one attempt at a backup.

No order of copying is safe for such groups. So the home runs one command, which makes each group take a snapshot at an
entry of its own (`raftlog.machine.optional.protocols.HasCheckpoints`). Nodes keep these snapshots only while a backup
asks for them, so a backup that is killed needs no cleanup.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress

from raftlog.admin import Operator, Refused, Unreachable
from raftlog.admin.snapshots import WRITING_STALL_SECONDS, NoSnapshot
from raftlog.admin.values import BegunCheckpoint
from raftlog.core.group_list import GroupList
from raftlog.core.ids import GroupId
from raftlog.storage.snapshots import HOLD_TIME

_POLL_SECONDS = 0.1
_ARRIVAL_SECONDS = 2.0
"""How long one node gets to reach a checkpoint, before the next node is asked."""
_RENEW_SECONDS = HOLD_TIME / 4e6


class CheckpointLate(Exception):
    """A replica has not reached a checkpoint yet."""


class CheckpointLost(Exception):
    """A replica has passed a checkpoint, and has no snapshot of it."""


class Checkpoints:
    """Begins checkpoints, waits for their snapshots, and keeps those snapshots until they are copied."""

    def __init__(self, operator: Operator) -> None:
        self._operator = operator
        self._begun: dict[GroupId, BegunCheckpoint] = {}
        self.wanted: dict[GroupId, int] = {}
        """The checkpoint of each group that has one, and is not copied yet."""

    async def begin(self, address: str, home: GroupId, attached: Mapping[int, GroupId]) -> None:
        """Begin the checkpoint of a home, unless that is done. Raises Unreachable or Refused.

        `attached` has the groups that are known so far, whose snapshots must be kept while the home writes its own.
        """
        if home not in self._begun:
            begun = self._begun[home] = await self._operator.begin_checkpoint(address, home)
            if begun.id:
                self.wanted[home] = begun.id
                self.wanted |= {attached[number]: begun.id for number in begun.attached if number in attached}

    def add_attached(self, home: GroupId, listed: GroupList) -> bool:
        """Extend a home's checkpoint to the attached groups in the backup's list. Return False if they do not fit."""
        attached = listed.topology.attached_to(home)
        if (begun := self._begun.get(home)) is None:
            return not attached
        if not attached.keys() >= set(begun.attached):
            return False
        self.wanted |= {attached[number]: begun.id for number in begun.attached}
        return True

    async def wait_for_manifest(
        self, address: str, group: GroupId, on_written: Callable[[int], None]
    ) -> bytes:
        """Return the encoded manifest of a node's snapshot at a group's checkpoint.

        Raises:
            CheckpointLate, CheckpointLost, NoSnapshot: the node has no such snapshot.
            Unreachable, Refused: the node did not respond, or rejected the request.
        """
        loop = asyncio.get_running_loop()
        previous, progress_at = None, loop.time()
        while not (
            reply := await self._operator.hold_checkpoint(address, group, self.wanted[group])
        ).manifest:
            if reply.lost:
                raise CheckpointLost(f"{address} has no snapshot at the checkpoint: {reply.lost}")
            if reply != previous:
                previous, progress_at = reply, loop.time()
            if not reply.writing and loop.time() - progress_at > _ARRIVAL_SECONDS:
                raise CheckpointLate(
                    f"{address} has not reached the checkpoint, which needs a leader of this group, and "
                    "the front end on the leader of its home"
                )
            if loop.time() - progress_at > WRITING_STALL_SECONDS:
                raise NoSnapshot(f"{address} makes no progress with a snapshot of group {group}")
            on_written(reply.written)
            await asyncio.sleep(_POLL_SECONDS)
        return reply.manifest

    async def keep(self, addresses_of: Callable[[GroupId], Iterable[str]]) -> None:
        """Renew the nodes' holds on the wanted snapshots until cancelled."""
        while True:
            await asyncio.sleep(_RENEW_SECONDS)
            by_address: dict[str, dict[GroupId, int]] = {}
            for group, id in self.wanted.items():
                for address in addresses_of(group):
                    by_address.setdefault(address, {})[group] = id
            await asyncio.gather(*(self._renew(address, ids) for address, ids in by_address.items()))

    async def _renew(self, address: str, ids: dict[GroupId, int]) -> None:
        with suppress(Unreachable):
            for group, id in ids.items():
                with suppress(Refused):
                    await self._operator.hold_checkpoint(address, group, id)


def uncut_warnings(listed: GroupList) -> list[str]:
    """Return a warning for each state machine with attached groups, for a backup that has no consistent cut."""
    homes = (home.name for home in listed.topology.homes)
    return [uncut_warning(f"the groups of {home} are copied as of different moments") for home in homes]


def uncut_warning(cause: str) -> str:
    """Return the warning that a state machine and its attached groups may not match."""
    return (
        f"{cause}, so there is no consistent cut: transactions across these groups may be torn. "
        "See `raftlog docs topics#backups`"
    )
