"""Snapshots and digests of the built-in tables at every released level, which replicas of different releases compare.

Release 0.4.0 gives the same lines up to level 9. Never change a line of a released level. To print the lines of a new
level, run `python -m tests.compatibility.test_stored_states`.
"""

import hashlib
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Annotated
from unittest.mock import patch

import pytest

from raftlog import ByKey, Context, Event, Machine, command
from raftlog.core.entry import AuthenticatedCommand, Command
from raftlog.core.ids import ClusterId, GroupId
from raftlog.core.membership import Membership
from raftlog.core.versions import CHECKS_SHARD_KEYS, LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.state_digests import state_digest
from raftlog.machine.builtin.groups import FirstMachine, Groups
from raftlog.machine.builtin.idempotency import key_alias, key_fields
from raftlog.machine.builtin.outbox import Declaration, Outbox, outbox_command
from raftlog.machine.builtin.shard_identity import SHARD_IDENTITY, ShardIdentity
from raftlog.machine.builtin.timer_table import TICK, command_to_fire
from raftlog.machine.event import Position
from raftlog.machine.seal import SealAction, SealChange
from raftlog.machine.state_machine import GROUPS, MACHINE
from raftlog.past.levels import RELEASE_0_1, RELEASE_0_2, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6
from raftlog.shards.dividing.children import Division
from tests.support.logs import Log, numbered, open_session, opening, sessionless

LEVELS = (1, RELEASE_0_1, RELEASE_0_2, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, LEVEL)


class Added(Event):
    user: str


class Carts(Machine):
    emits = (Added,)
    carts: Annotated[dict[str, int], ByKey]

    def __init__(self) -> None:
        self.carts = {}

    @command(shard_by="user")
    def add(self, context: Context, user: str) -> int:
        self.carts[user] = self.carts.get(user, 0) + 1
        context.emit(Added(user), key=user)
        if context.level >= RELEASE_0_2:
            context.call_after(timedelta(minutes=1), Carts.expire, user, name=user)
        return self.carts[user]

    @command(shard_by="user")
    def expire(self, user: str) -> None:
        del self.carts[user]


def states(level: int, group: GroupId) -> Iterator[tuple[str, Applier]]:
    """Use every table, even at levels that lack it, and yield the state after each step."""
    log, applier = Log(group), Applier(Carts, group=group, versions=Versions(level))

    def apply(*commands: Command, step: int = 10) -> Applier:
        applier.apply(log.entry(*commands, term=2, step=step))
        return applier

    def use_all(name: str, sequence: int) -> Applier:
        add, first = Carts.add.call.encode, FirstMachine("carts", "Carts")
        return apply(
            outbox_command(Outbox.declare, "history", [Declaration("mail", ("Added",), 100 + sequence)]),
            opening(ordered=True),
            *(numbered(session, sequence + n, add(f"{name}{n}")) for n in range(8)),
            Command(*key_fields(name, add(name)), MACHINE, 1, add(name)),
            AuthenticatedCommand(
                *key_fields(name, add("x")), MACHINE, 1, add("x"), 7, False, key_alias(name, 8)
            ),
            sessionless(Groups.add.call.encode(name, "app:App", "App", Membership(), first), machine=GROUPS),
            TICK,
            sessionless(b"", machine=99),
        )

    def seal(action: SealAction) -> Applier:
        return apply(SealChange(action, ClusterId(1), 1).command, step=1_000)

    yield "empty", applier
    session = open_session(log, applier)
    use_all("a", 1)
    yield "filled", seal(SealAction.SEAL)  # unhandled events prevent this seal
    apply(*map(command_to_fire, applier.timers.due_by(10**9, 2)), step=61_000_000)
    apply(outbox_command(Outbox.acknowledge, "mail", Position(100)))
    seal(SealAction.SEAL)
    if level >= CHECKS_SHARD_KEYS and group:
        apply(sessionless(ShardIdentity.record.call.encode(0, 1), machine=SHARD_IDENTITY))  # owns every key
    yield "sealed", use_all("b", 9)
    if applier.seal is not None:
        yield "lifted", seal(SealAction.LIFT)
        seal(SealAction.SEAL)
        division = Division({shard: GroupId(10 + shard) for shard in range(5)}, 5)
        for child in division.of_snapshot(applier, snapshot_of(applier)):
            yield f"child-{child.group}", restored(child.group, child.pieces)
        yield "released", seal(SealAction.RELEASE)


def snapshot_of(applier: Applier) -> list[bytes]:
    return list(applier.write(applier.capture()))


def restored(group: GroupId, snapshot: list[bytes]) -> Applier:
    applier = Applier(Carts, group=group)
    applier.restore(snapshot)
    assert snapshot_of(applier) == snapshot
    return applier


def lines_of(level: int) -> Iterator[str]:
    """Yield each state's snapshot size and hash, its running digest, and its digests as a whole and in parts."""
    # The fingerprint of a class depends on this file's text.
    with patch("raftlog.machine.applying.class_versions.fingerprint", return_value=1):
        for group in (GroupId(0), GroupId(5)):
            for step, applier in states(level, group):
                snapshot = b"".join(snapshot_of(restored(applier.group, snapshot_of(applier))))
                whole, in_parts = (state_digest(applier, in_parts=each)().digest for each in (False, True))
                yield (
                    f"{level} {group} {step} {len(snapshot)} {hashlib.sha256(snapshot).hexdigest()[:16]} "
                    f"{applier.digest:x} {whole:x} {in_parts:x}"
                )


@pytest.mark.parametrize("level", LEVELS)
def test_snapshots_and_digests_stay_as_recorded(level: int) -> None:
    recorded = Path(__file__).with_name("stored_states.txt").read_text().splitlines()
    assert list(lines_of(level)) == [line for line in recorded if line.startswith(f"{level} ")]


if __name__ == "__main__":
    sys.stdout.writelines(f"{line}\n" for level in LEVELS for line in lines_of(level))
