"""Archives and backups of a class with indexes."""

import asyncio
from dataclasses import dataclass

import pytest

from raftlog import Archive, Index, Machine, Table, UniqueViolation, command, query
from raftlog.testing.loop import run
from tests.raftlog.machine.atomic.conftest import _small_buffers  # noqa: F401
from tests.raftlog.recovery.archive.sim_archivers import SECOND, archiving
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to, restored
from tests.support.cluster import client_of, run_cluster, wait_for_leader

pytestmark = pytest.mark.medium

WRITES = [(number % 30, f"c{number % 7}", f"mail {number:02}") for number in range(50)]


@dataclass
class Ticket:
    customer: str
    email: str


class Desk(Machine):
    tickets: Table[int, Ticket]
    by_customer = Index[str, int, Ticket]("tickets", "customer")
    by_email = Index[str, int, Ticket]("tickets", "email", unique=True)

    @command
    def put(self, id: int, customer: str, email: str) -> None:
        self.tickets[id] = Ticket(customer, email)

    @query
    def orders(self) -> list[list[int]]:
        return [[id for id, _ in index.range()] for index in (self.by_customer, self.by_email)]


def orders_after(writes):
    """Return what `Desk.orders` must return after these writes."""
    rows = {id: fields for id, *fields in writes}
    return [sorted(rows, key=lambda id, at=at: (rows[id][at], id)) for at in (0, 1)]


@pytest.fixture(scope="module")
def saved(tmp_path_factory):
    """A folder with an archive and a backup. A rejected duplicate follows every five writes."""
    folder = tmp_path_factory.mktemp("desk")

    async def fill(world):
        await wait_for_leader(world)
        async with (
            archiving(world, folder / "archive", snapshot_every=2 * SECOND),
            client_of(world, "c", deadline=60) as client,
        ):
            for first in range(0, len(WRITES), 5):
                await client.call_many(Desk.put, WRITES[first : first + 5])
                with pytest.raises(UniqueViolation):
                    await client.call(Desk.put, 99, "c0", WRITES[first][2])
                await asyncio.sleep(0.6)
        await back_up_to(SimNodes(world), folder / "backup")

    run_cluster(fill, machine=Desk)
    return folder


def write_of(archive, number):
    return next(archive.commands(text=WRITES[number][2])).id


def check_restored(backup, writes):
    async def scenario():
        world = await restored(backup, 3, machine=Desk)
        await world.start()
        async with client_of(world, "c", deadline=60) as client:
            assert await client.call(Desk.orders) == orders_after(writes)
            with pytest.raises(UniqueViolation):
                await client.call(Desk.put, 99, "c0", writes[-1][2])
            await client.call(Desk.put, *(moved := (3, "a", "a")))
            assert await client.call(Desk.orders) == orders_after([*writes, moved])
        await world.stop()

    run(scenario())


@pytest.mark.parametrize("number", [2, 47])
def test_the_indexes_of_the_past_have_the_rows_of_the_past(saved, tmp_path, number):
    archive = Archive(saved / "archive", scratch=tmp_path)
    with archive.at(f"after {write_of(archive, number)}", Desk) as past:
        assert number == 2 or past.info.birth is None, "no snapshot was restored"
        assert past.call(Desk.orders) == orders_after(WRITES[: number + 1])
        assert past.state.by_email.key_of(WRITES[number][2]) == WRITES[number][0]
        assert WRITES[number + 1][2] not in past.state.by_email
    assert not list(tmp_path.iterdir())


def test_a_restored_backup_has_its_indexes_and_rejects_duplicates(saved):
    check_restored(saved / "backup", WRITES)


def test_an_undo_changes_the_indexes_too(saved, tmp_path):
    archive = Archive(saved / "archive", scratch=tmp_path)
    archive.write_backup(tmp_path / "undone", without=[write_of(archive, 43)])
    check_restored(tmp_path / "undone", [*WRITES[:43], *WRITES[44:]])
