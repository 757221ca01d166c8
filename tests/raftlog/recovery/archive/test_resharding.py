"""A backup may be divided by other code than the code that wrote it, unless that would change a value."""

import asyncio
from pathlib import Path
from typing import Annotated
from unittest.mock import Mock

import pytest

from raftlog import ByKey, Machine, Table, command
from raftlog.core.deployment import Code, Switch, encode_record
from raftlog.core.entry import EntryKind, create_entry
from raftlog.core.ids import META_GROUP, ClusterId, EntryId, NodeId
from raftlog.core.membership import Member, Membership, MembershipAt
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.machine.applying.applier import Applier
from raftlog.recovery.archive.resharding import multiply_shards
from raftlog.recovery.backup.format import BackupRefused, Header
from raftlog.recovery.backup.reader import BackupContents, BackupReader, check_backup
from raftlog.recovery.backup.writer import BackupWriter, CannotWrite, write_state
from raftlog.storage.snapshots import SnapshotId

OLD_CODE = Code("balances:Balances", "0123456789abcdef", logic=1)


class Balances(Machine):
    cents: Annotated[dict[str, list[int]], ByKey]

    def __init__(self) -> None:
        self.cents = {}

    @command(shard_by="user")
    def add(self, user: str, cents: int) -> None:
        self.cents.setdefault(user, []).append(cents)


class Distinct(Machine):
    name = "Balances"
    cents: Annotated[dict[str, set[int]], ByKey]

    def __init__(self) -> None:
        self.cents = {}

    @command(shard_by="user")
    def add(self, user: str, cents: int) -> None:
        self.cents.setdefault(user, set()).add(cents)


class OnDisk(Balances):
    name = "Balances"
    cents: Annotated[Table[str, list[int]], ByKey]


async def divide(
    folder: Path, machine: type[Machine], old: type[Machine] = Balances, **options
) -> BackupContents:
    """Write a backup of `OLD_CODE`, and divide it with a class."""
    applier, switch = Applier(old, code=OLD_CODE), encode_record(Switch(None, (), OLD_CODE))
    applier.apply(
        create_entry(group=META_GROUP, at=EntryId(1, 1), kind=EntryKind.NO_OP, log_time=1, payload=switch)
    )
    applier.machine.cents = {"ada": [5, 5]}
    node = Member(NodeId(1), "n1", "n1:1", "n1:2")
    membership = MembershipAt(0, Membership(voters=(node.id,), members=(node,), versions=applier.versions))
    header = Header(cluster=ClusterId(1), taken_at=1, release="0", groups=(META_GROUP,))
    with BackupWriter(file := folder / "old", header) as writer:
        pieces, meta = applier.write(applier.capture()), SnapshotMeta(applier.applied, membership, 1)
        await write_state(
            writer,
            pieces,
            applier.digest,
            folder=folder / "parts",
            id=SnapshotId(1),
            group=META_GROUP,
            meta=meta,
        )
        writer.commit()
    return await multiply_shards(
        file, check_backup(file), folder / "new", {"balances": 2}, classes={"balances": machine}, **options
    )


def test_other_code_divides_a_state_that_it_keeps(tmp_path) -> None:
    assert len(asyncio.run(divide(tmp_path, Balances)).listed.groups_of("balances")) == 2


@pytest.mark.parametrize("old, new", [(Balances, OnDisk), (OnDisk, OnDisk), (OnDisk, Balances)])
def test_a_table_is_divided(tmp_path, old, new) -> None:
    asyncio.run(divide(tmp_path, new, old))
    states = []
    with (tmp_path / "new").open("rb") as source:
        for manifest, parts in BackupReader(source, "new").groups():
            (applier := Applier(new, group=manifest.group)).restore(parts)
            states.append(dict(applier.machine.cents))
    assert sorted(states[1:], key=len) == [{}, {"ada": [5, 5]}]
    assert {path.name for path in tmp_path.iterdir()} == {"old", "parts", "new"}


def test_a_full_disk_is_no_verdict_on_the_class(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("raftlog.sql.fill_file", Mock(side_effect=OSError("No space")))
    with pytest.raises(CannotWrite, match="No space"):
        asyncio.run(divide(tmp_path, OnDisk, OnDisk))
    assert {path.name for path in tmp_path.iterdir()} == {"old", "parts"}


def test_other_code_must_not_change_a_value(tmp_path) -> None:
    with pytest.raises(BackupRefused, match=r"Balances.cents\[...\] would keep only 1 of its 2 items"):
        asyncio.run(divide(tmp_path, Distinct))


def test_a_removed_attribute_is_reported(tmp_path) -> None:
    class Noted(Balances):
        name = "Balances"
        note: str = ""

    warnings = []
    asyncio.run(divide(tmp_path, Balances, Noted, on_warning=warnings.append))
    assert [text for text in warnings if "drops Balances.note" in text]


def test_a_restore_rejects_a_dict_that_has_other_keys_than_its_commands(tmp_path) -> None:
    class ByReference(Balances):
        name = "Balances"

        @command(shard_by="user")
        def refund(self, user: str, reference: str) -> None:
            self.cents[reference] = []

    with pytest.raises(BackupRefused, match="cents is marked ByKey, but a command of shard"):
        asyncio.run(divide(tmp_path, ByReference))
    (again := tmp_path / "again").mkdir()
    asyncio.run(divide(again, ByReference, is_confirmed=True, on_warning=(warnings := []).append))
    assert "cents is marked ByKey" in warnings[0]


def test_a_command_that_always_fails_is_reported_as_unchecked(tmp_path) -> None:
    class Failing(Balances):
        name = "Balances"

        @command(shard_by="user")
        def refund(self, user: str) -> None:
            raise OSError("no printer")

    asyncio.run(divide(tmp_path, Failing, on_warning=(warnings := []).append))
    assert warnings[0].startswith("not checked: Failing.refund failed")
    assert "no printer" in warnings[0]
