"""`ReplaySnapshotBuilder`: its snapshots equal the node's state, and failed ones leave no files."""

import asyncio
import os
import select
import signal
import subprocess
import sys
import warnings
from collections.abc import Callable
from decimal import localcontext
from functools import partial
from pathlib import Path

import msgspec
import pytest

from raftlog.core.entry import Command, Entry, EntryKind, create_entry, encode_commands
from raftlog.core.ids import META_GROUP, ClusterId, EntryId, Index, NodeId
from raftlog.core.membership import Member, Membership, MembershipAt
from raftlog.core.persistent_state import HardState, SnapshotMeta
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.state_parts import digest_attributes
from raftlog.machine.calls import encode_call
from raftlog.machine.code.dependencies import libraries
from raftlog.machine.state_machine import StateMachine
from raftlog.node.replay import ReplaySnapshotBuilder, spec_of
from raftlog.node.snapshots.builders import (
    ReplayDiverged,
    SnapshotNotTaken,
    SnapshotUnrestorable,
    StatePoint,
    snapshot_by_replay,
)
from raftlog.storage import GroupWrite, LocalDisk, Wal, load_or_create
from raftlog.util.clock import SystemClock
from raftlog.util.worker import NotImportable
from statemachines.kv import KeyValue
from tests.raftlog.node.replay.machines import (
    DependsOnHashOrder,
    InterpreterSettings,
    LosesLastName,
    Names,
    OutgrowsEncoding,
    Unrestorable,
    Unsorted,
    UsesLibrary,
    WaitsAtPipe,
)
from tests.raftlog.node.state.support import OUTSIDE, Till
from tests.support import ROOT

AT = MembershipAt(0, Membership(voters=(NodeId(1),), members=(Member(NodeId(1), "n1", "h:1", "h:1"),)))
FULL = """
import errno, os
from raftlog.node.replay.worker import main
def full(*_): raise OSError(errno.ENOSPC, "No space left on device")
os.pwritev = full
main()
"""

pytestmark = pytest.mark.slow


class MachineLog:
    """A log on a real disk, and the state of the machine that has applied it."""

    def __init__(
        self, make: Callable[[], StateMachine], directory: Path, *, versions: Versions | None = None
    ) -> None:
        self.directory = directory
        self.applier = Applier(make, versions=versions)
        self.machine = msgspec.structs.replace(spec_of(make), versions=self.applier.first_versions)
        self.wal: Wal
        self.earlier_state: tuple[Index, int] | None = None

    async def __aenter__(self) -> "MachineLog":
        self._disk = LocalDisk(self.directory)
        identity = await load_or_create(self._disk, SystemClock())
        members = Membership(voters=(identity.node,), members=(Member(identity.node, "n1", "h:1", "h:1"),))
        if identity.cluster is None:
            identity = await Wal.bootstrap(
                self._disk, identity=identity, cluster_id=ClusterId(7), groups={META_GROUP: members},
                segment_size=8192,
            )  # fmt: skip
        self.wal = await Wal.open(self._disk, identity=identity, segment_size=8192, part_size=1024)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.wal.close()
        await self._disk.close()

    async def write(self, bodies: list[bytes]) -> None:
        """Append entries of one command each, commit them and apply them."""
        first = self.applier.applied.index + 1
        entries = tuple(_entry(first + n, body) for n, body in enumerate(bodies))
        await self.wal.append([GroupWrite(META_GROUP, HardState(1, None, first - 1), entries)])
        for entry in entries:
            self.applier.apply(entry)

    @property
    def point(self) -> StatePoint:
        """The state as it stands."""
        applier = self.applier
        return StatePoint(
            SnapshotMeta(applier.applied, AT, applier.log_time), applier.digest, self.earlier_state
        )

    def snapshot_builder(self, **options: object) -> ReplaySnapshotBuilder:
        return ReplaySnapshotBuilder(self.directory, entropy=SystemClock().entropy, **options)

    async def build_snapshot(self, builder: ReplaySnapshotBuilder | None = None) -> None:
        """Take a snapshot in another process."""
        builder = builder or self.snapshot_builder()
        try:
            await snapshot_by_replay(
                self.wal,
                builder,
                META_GROUP,
                self.machine,
                self.point,
                urgent=False,
                overtaken=asyncio.Event(),
            )
        finally:
            builder.close()

    async def restore_newest(self, make: Callable[[], StateMachine]) -> Applier:
        """The state of the newest snapshot."""
        newest = self.wal.snapshots.newest(META_GROUP)
        assert newest is not None, "no snapshot was taken"
        fresh = Applier(make)
        fresh.restore([piece async for piece in self.wal.snapshots.stream(newest)])
        return fresh

    def unneeded_files(self) -> list[str]:
        """Files of snapshots on disk that none of the snapshots there are needs."""
        needed = {
            name for each in self.wal.snapshots.all(META_GROUP) for name in (each.name, *each.part_names)
        }
        found = {
            each.name for each in self.directory.iterdir() if ".part" in each.name or ".snap" in each.name
        }
        return sorted(found - needed)


def _entry(index: Index, body: bytes) -> Entry:
    payload = encode_commands([Command(0, 0, 0, 1, 1, body)])
    return create_entry(
        group=META_GROUP,
        at=EntryId(1, index),
        kind=EntryKind.COMMANDS,
        log_time=1000 + index,
        payload=payload,
    )


def encode_state(applier: Applier) -> bytes:
    return b"".join(applier.write(applier.capture()))


def put_calls(start: int, count: int) -> list[bytes]:
    return [encode_call(KeyValue.put, f"key {n}", bytes(n % 50)) for n in range(start, start + count)]


def add_calls(start: int, count: int) -> list[bytes]:
    return [encode_call(Names.add, f"name {n}") for n in range(start, start + count)]


async def test_i13_a_snapshot_built_by_replay_equals_the_state_of_the_node(tmp_path: Path) -> None:
    async with MachineLog(KeyValue, tmp_path) as log:
        await log.write(put_calls(0, 300))
        await log.build_snapshot()
        assert encode_state(await log.restore_newest(KeyValue)) == encode_state(log.applier)
        await log.write(put_calls(150, 300))
        await log.build_snapshot()
        assert encode_state(await log.restore_newest(KeyValue)) == encode_state(log.applier)
        first, second = log.wal.snapshots.all(META_GROUP)
        assert (first.meta.last.index, second.meta.last.index) == (300, 600)
        assert len(second.parts) > 2, "one part: no test of how they are cut"
        assert second.digest == log.applier.digest
        assert log.unneeded_files() == []
    async with MachineLog(KeyValue, tmp_path) as again:  # and it is durable
        assert again.wal.snapshots.newest(META_GROUP) == second


async def test_i13_a_second_snapshot_is_built_from_the_first_and_later_entries(tmp_path: Path) -> None:
    async with MachineLog(Names, tmp_path) as log:
        await log.write(add_calls(0, 50))
        await log.build_snapshot()
        base = log.wal.snapshots.newest(META_GROUP)
        await log.wal.append([GroupWrite(META_GROUP, HardState(1, None, 50), base=base.meta)])
        await log.wal.purge()
        await log.write(add_calls(40, 50))
        await log.build_snapshot()
        assert encode_state(await log.restore_newest(Names)) == encode_state(log.applier)


async def test_a_second_snapshot_may_cover_the_same_entries(tmp_path: Path) -> None:
    async with MachineLog(Names, tmp_path) as log:
        await log.write(add_calls(0, 5))
        await log.build_snapshot()
        await log.build_snapshot()
        one, two = log.wal.snapshots.all(META_GROUP)
        assert one.id != two.id
        assert one.meta == two.meta


def test_the_worker_has_the_decimal_context_and_warning_filters_of_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def build() -> None:
        async with MachineLog(InterpreterSettings, tmp_path) as log:
            await log.write([encode_call(InterpreterSettings.read_settings)])
            await log.build_snapshot()

    monkeypatch.setattr(sys, "warnoptions", ["error::FutureWarning"])
    with warnings.catch_warnings(), localcontext(prec=3):
        warnings.simplefilter("error", FutureWarning)
        asyncio.run(build())


async def test_the_snapshot_of_a_machine_that_depends_on_hash_order_is_discarded(
    tmp_path: Path,
) -> None:
    async with MachineLog(DependsOnHashOrder, tmp_path) as log:
        await log.write([*add_calls(0, 5), encode_call(DependsOnHashOrder.bucket, "somewhere")])
        with pytest.raises(ReplayDiverged, match=r"LEADS TO ANOTHER STATE.* up to 6@1"):
            await log.build_snapshot()
        assert log.wal.snapshots.newest(META_GROUP) is None
        assert log.unneeded_files() == []


@pytest.mark.parametrize(
    "machine, why",
    [
        (Unrestorable, "Unrestorable could not restore its state: NotImplementedError"),
        (LosesLastName, "LosesLastName restores another state than it wrote"),
    ],
)
async def test_a_snapshot_that_its_machine_cannot_restore_is_discarded(
    machine: type[Names], why: str, tmp_path: Path
) -> None:
    async with MachineLog(machine, tmp_path) as log:
        await log.write(add_calls(0, 5))
        with pytest.raises(SnapshotUnrestorable, match=why):
            await log.build_snapshot()
        assert log.unneeded_files() == []


async def test_the_error_names_the_attribute_that_cannot_be_encoded(tmp_path: Path) -> None:
    async with MachineLog(OutgrowsEncoding, tmp_path, versions=Versions(COMMANDS_ARE_ATOMIC - 1)) as log:
        await log.write([encode_call(OutgrowsEncoding.square)] * 7)
        with pytest.raises(
            SnapshotUnrestorable, match="attribute 'value' has an integer of more than 64 bits"
        ):
            await log.build_snapshot()


async def test_a_state_may_be_written_in_another_order_after_a_restore(tmp_path: Path) -> None:
    async with MachineLog(Unsorted, tmp_path) as log:
        await log.write(add_calls(0, 5))
        await log.build_snapshot()
        assert (await log.restore_newest(Unsorted)).query(encode_call(Names.count)).body == b"\x05"


async def test_a_flipped_bit_in_memory_is_detected(tmp_path: Path) -> None:
    async with MachineLog(Names, tmp_path) as log:
        await log.write(add_calls(0, 5))
        log.applier.machine.names["name 3"] ^= 64
        await log.write(add_calls(3, 1))
        with pytest.raises(ReplayDiverged, match="memory or disk"):
            await log.build_snapshot()


def flip(directory: Path, where: bytes, files: str = "*.seg") -> None:
    """One bit in the first file of these, where this is written."""
    file = min(directory.glob(files))
    content = bytearray(file.read_bytes())
    content[content.index(where)] ^= 1
    file.write_bytes(content)


async def test_a_flipped_bit_on_disk_is_detected(tmp_path: Path) -> None:
    async with MachineLog(Names, tmp_path) as log:
        await log.write(add_calls(0, 40))
        flip(tmp_path, b"name 7")
        with pytest.raises(SnapshotNotTaken, match=r"not entry 8 of group 0 as it was written"):
            await log.build_snapshot()
        assert log.unneeded_files() == []


async def test_no_snapshot_is_built_from_a_damaged_one(tmp_path: Path) -> None:
    async with MachineLog(Names, tmp_path) as log:
        await log.write(add_calls(0, 40))
        await log.build_snapshot()
        flip(tmp_path, b"name 7", "*.part")
        await log.write(add_calls(0, 1))
        with pytest.raises(SnapshotNotTaken, match="does not match its checksum"):
            await log.build_snapshot()


def make_gate(directory: Path) -> str:
    """A named pipe, at which `WaitsAtPipe` waits in the worker process."""
    os.mkfifo(directory / "gate")
    return str(directory / "gate")


def wait_for_worker(path: str) -> int:
    """Wait until the worker is in its first command; it stays there until the returned descriptor is closed."""
    return os.open(path, os.O_WRONLY)


def held_machine(path: str) -> Callable[[], StateMachine]:
    return partial(WaitsAtPipe, path)


async def test_a_killed_worker_leaves_no_files_and_the_next_one_succeeds(tmp_path: Path) -> None:
    started: list[int] = []
    path = make_gate(tmp_path)
    async with MachineLog(held_machine(path), tmp_path / "node") as log:
        disable_gate(log)
        await log.write(add_calls(0, 30))
        making = asyncio.create_task(log.build_snapshot(log.snapshot_builder(on_start=started.append)))
        holding = await asyncio.to_thread(wait_for_worker, path)
        os.kill(started[0], signal.SIGKILL)
        with pytest.raises(SnapshotNotTaken, match="was killed by signal 9"):
            await making
        os.close(holding)
        assert log.unneeded_files() == []
        making = asyncio.create_task(log.build_snapshot())
        os.close(await asyncio.to_thread(wait_for_worker, path))
        await making
        assert encode_state(await log.restore_newest(held_machine(""))) == encode_state(log.applier)


def disable_gate(log: MachineLog) -> None:
    """Have the machine in this process apply commands without waiting."""
    log.applier.machine._pipe = ""


async def test_cancelling_a_snapshot_ends_its_worker(tmp_path: Path) -> None:
    path = make_gate(tmp_path)
    async with MachineLog(held_machine(path), tmp_path / "node") as log:
        disable_gate(log)
        await log.write(add_calls(0, 3))
        making = asyncio.create_task(log.build_snapshot())
        holding = await asyncio.to_thread(wait_for_worker, path)
        making.cancel()
        with pytest.raises(asyncio.CancelledError):
            await making
        assert reader_has_left(holding, within=0), "the worker outlived the cancelled snapshot"
        os.close(holding)


def reader_has_left(holding: int, within: float) -> bool:
    """Whether the worker has closed its end of the pipe, or does so within so many seconds."""
    poll = select.poll()
    poll.register(holding, 0)
    return bool(poll.poll(within * 1000))


PARENT = """
import asyncio, sys
from pathlib import Path
from tests.raftlog.node.replay.test_replay import MachineLog, held_machine, disable_gate, add_calls

async def main():
    async with MachineLog(held_machine(sys.argv[2]), Path(sys.argv[1])) as log:
        disable_gate(log)
        await log.write(add_calls(0, 30))
        await log.build_snapshot()
asyncio.run(main())
"""


async def test_a_worker_ends_with_its_node_whose_next_start_removes_unfinished_files(
    tmp_path: Path,
) -> None:
    path = make_gate(tmp_path)
    node = subprocess.Popen(
        [sys.executable, "-c", PARENT, str(tmp_path / "node"), path],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    )
    holding = wait_for_worker(path)
    node.kill()
    node.wait()
    assert reader_has_left(holding, within=30), "it works on for a node that is gone"
    os.close(holding)
    (tmp_path / "node" / "00000000000000aa.0001.part").write_bytes(b"half a snapshot")
    async with MachineLog(Names, tmp_path / "node") as log:
        assert log.unneeded_files() == []
        assert log.wal.recovered(META_GROUP).last == 30


async def test_a_snapshot_that_fills_the_disk_leaves_no_files(tmp_path: Path) -> None:
    async with MachineLog(Names, tmp_path) as log:
        await log.write(add_calls(0, 30))
        with pytest.raises(SnapshotNotTaken, match="there is no space to create"):
            await log.build_snapshot(log.snapshot_builder(command=(sys.executable, "-c", FULL)))
        assert log.unneeded_files() == []
        await log.build_snapshot()
        assert log.wal.snapshots.newest(META_GROUP) is not None


async def test_the_error_says_why_a_worker_did_not_start(tmp_path: Path) -> None:
    async with MachineLog(Names, tmp_path) as log:
        await log.write(add_calls(0, 3))
        with pytest.raises(SnapshotNotTaken, match="no process can be started"):
            await log.build_snapshot(log.snapshot_builder(command=(str(tmp_path / "no such program"),)))
        with pytest.raises(SnapshotNotTaken, match=r"ended with code 1.*ZeroDivisionError"):
            await log.build_snapshot(log.snapshot_builder(command=(sys.executable, "-c", "1/0")))


def test_a_machine_defined_in_the_started_program_cannot_be_imported_by_a_worker(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    other = type("Other", (Names,), {"__module__": "__main__", "__qualname__": "Other"})
    monkeypatch.setattr(sys.modules["__main__"], "Other", other, raising=False)
    monkeypatch.setattr(
        sys.modules["__main__"], "__file__", __file__, raising=False
    )  # a worker of pytest has none
    with pytest.raises(NotImportable, match="module of its own"):
        spec_of(other)


@pytest.mark.parametrize("rate_of_the_node", [2, 3])
async def test_no_snapshot_has_a_state_that_the_node_never_had(tmp_path, monkeypatch, rate_of_the_node):
    monkeypatch.setitem(OUTSIDE, "rate", rate_of_the_node)  # the worker imports the module anew, and finds 2
    async with MachineLog(Till, tmp_path) as log:
        await log.write([encode_call(Till.sell_quietly, 10)])
        log.earlier_state = 1, digest_attributes(log.applier.machine).digest
        await log.write([encode_call(Till.note)])
        if rate_of_the_node == 2:
            await log.build_snapshot()
            assert (await log.restore_newest(Till)).machine.total == 20
        else:
            with pytest.raises(SnapshotNotTaken, match="after entry 1 differs from the node's"):
                await log.build_snapshot()


async def test_no_snapshot_is_made_with_another_version_of_a_library(tmp_path):
    async with MachineLog(UsesLibrary, tmp_path) as log:
        await log.write([encode_call(Names.add, "a")])
        log.machine = msgspec.structs.replace(log.machine, libraries=libraries(UsesLibrary))
        await log.build_snapshot()
        await log.write([encode_call(Names.add, "b")])
        log.machine = msgspec.structs.replace(log.machine, libraries={"sortedcontainers": "0.1"})
        with pytest.raises(SnapshotNotTaken, match="the library sortedcontainers has changed"):
            await log.build_snapshot()
