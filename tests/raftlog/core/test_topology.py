"""The topology gives the same roles and selections from each of its sources."""

import copy
import re
from itertools import product
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from raftlog.core.group_list import GroupList, ListedGroup
from raftlog.core.ids import EntryId
from raftlog.core.membership import Membership
from raftlog.core.split import Split
from raftlog.core.topology import GroupName, GroupRole, Topology, machine_name_in, owner_of_key
from raftlog.machine.directory import MachineDirectory, ServedMachine
from raftlog.server.status import machine_message

SEAL = EntryId(1, 9)
ROWS = [
    (0, "kv~1", 0, 0, GroupRole.PARENT),
    (1, "topics", 0, 0, GroupRole.HOME),
    (2, "locks", 0, 0, GroupRole.WHOLE),
    (3, "kv.0", 0, 2, GroupRole.PARENT),
    (4, "kv.1", 1, 2, GroupRole.SHARD),
    (5, "topics.1", 1, 0, GroupRole.ATTACHED),
    (6, "kv~4.0", 0, 4, GroupRole.CHILD),
    (8, "kv~4.2", 2, 4, GroupRole.CHILD),
    (10, "topics.2", 2, 0, GroupRole.ATTACHED),
]
FINISHED = Split(
    name="kv",
    first_parent=0,
    old_shards=0,
    first_child=3,
    shards=2,
    replicas=1,
    spec="",
    cluster=1,
    seals=(SEAL,),
    finished_at=1,
)
RUNNING = replace(FINISHED, first_parent=3, old_shards=2, first_child=6, shards=4, finished_at=0)
LISTED = GroupList(
    first_name="kv~1",
    splits=(FINISHED, RUNNING),
    groups=tuple(
        ListedGroup(
            id=id,
            name=name,
            spec="",
            machine="C",
            membership=Membership(),
            slot=0,
            shard=shard,
            shards=shards,
        )
        for id, name, shard, shards, _ in ROWS[1:]
    ),
)
SERVED = tuple(
    ServedMachine(group=id, name=name, classes=("C",), shard=shard, shards=shards)
    for id, name, shard, shards, _ in ROWS
)
SOURCES = {
    "list": lambda: LISTED.topology,
    "directory": lambda: MachineDirectory(SERVED, 1, LISTED.splits).topology,
    "archive": lambda: Topology.of_archive(
        (RUNNING, replace(RUNNING, seals=()), FINISHED),
        {0: "kv", 1: "topics", 2: "locks", 5: "topics.1", 10: "topics.2"},
    ),
    "status": lambda: Topology.of_status(machine_message(each, LISTED) for each in SERVED),
}


@pytest.mark.parametrize("source", SOURCES)
def test_every_source_gives_the_same_roles_and_selections(source: str) -> None:
    topology = SOURCES[source]()
    assert [(each.id, each.name, each.shard, each.shards, each.role) for each in topology.groups] == ROWS
    selections = topology.named, topology.storing, topology.serving, topology.with_keys
    for name, expected in {
        " KV ": [[3, 4], [0, 3, 4, 6, 8], [4, 6, 8], [4, 6, 8]],
        "kv~1": [[0], [0], [4, 6, 8], [4, 6, 8]],
        "kv.0": [[3], [3], [6, 8], [6, 8]],
        "kv.1": [[4]] * 4,
        "kv~4": [[6, 8]] * 4,
        "kv~4.1": [[]] * 4,
        "topics": [[1], [1, 5, 10], [1, 5, 10], [1]],
        "topics.2": [[10]] * 4,
    }.items():
        assert [[group.id for group in select(name)] for select in selections] == expected, name
    owners = [owner_of_key(topology.with_keys("kv"), key.__mod__) for key in range(4)]
    assert [owner.id for owner in owners] == [6, 4, 8, 4]
    assert {home.id: topology.attached_to(home.id) for home in topology.homes} == {1: {1: 5, 2: 10}}
    assert "has not started yet" in topology.why_unknown("kv~4.1")
    assert "the shards 0 to 1" in topology.why_unknown("kv.2")
    assert "the attached groups 1 to 2" in topology.why_unknown("topics.3")


@pytest.mark.parametrize("source", ["list", "directory", "archive"])
def test_splits_give_ancestors_and_heirs(source: str) -> None:
    topology = SOURCES[source]()
    assert (topology.ancestors(8), topology.heirs(0), topology.heirs(2, 99)) == ([3, 0], [4, 6, 8], [2, 99])
    assert (topology.seal_of(3), topology.seal_of(4), topology[7].role) == (
        SEAL,
        None,
        GroupRole.FUTURE_CHILD,
    )
    assert [group.id for group in topology.family(4)] == [0, 3, 4, 6, 8]
    assert [group.machine_name for group in topology.machines] == ["kv", "topics", "locks"]


def test_a_stable_name_finds_a_removed_parent() -> None:
    shards = tuple(
        ServedMachine(group=6 + n, name=f"kv.{n}", classes=("C",), shard=n, shards=4) for n in range(4)
    )
    topology = MachineDirectory(
        shards, 1, (FINISHED, replace(RUNNING, seals=(SEAL, SEAL), finished_at=1))
    ).topology
    found = map(topology.with_stable_name, ["kv~2.1", "kv~4.1", "kv~2.2", "kv~2.01", "kv~2", "kv.1"])
    assert [group and group.id for group in found] == [4, 7, None, None, None, None]
    assert topology.storing("kv~2.1") == []


def test_an_archive_separates_reused_names_and_adds_missing_shards() -> None:
    names = {1: "a", 2: "a.1", 3: "a.0", 4: "a.1", 6: "b.1"}
    topology = Topology.of_archive((), names, lambda group: 2 * (group == 6))
    assert [(group.name, group.role.value, group.root) for group in topology.groups] == [
        ("a", "home", 1),
        ("a.1", "attached", 1),
        ("a.0", "shard", 3),
        ("a.1", "shard", 3),
        ("b.0", "shard", 5),
        ("b.1", "shard", 5),
    ]


def test_the_topology_is_neither_stored_nor_copied_with_its_list() -> None:
    listed = replace(LISTED)
    before = msgspec.msgpack.encode(listed)
    assert listed.topology is listed.topology
    assert msgspec.msgpack.encode(listed) == before
    assert copy.copy(listed).topology is not listed.topology
    assert len(replace(listed, groups=()).topology.groups) == 1


@pytest.mark.parametrize("name", ["", "a", "a.", "a~", "a~4.1", "a.1~4", "a.1.2", "~.", "a.-1", "a.²"])
def test_any_text_parses_as_a_name(name: str) -> None:
    parts = GroupName.parse(name)
    assert ("".join(parts), parts.machine_name) == (name, machine_name_in(name))
    assert (parts.is_whole, parts.number) == (name in ("", "a"), int(name == "a~4.1"))


SPLITS_TEXT = re.compile(
    r"""(?:partition|split|find|index|startswith|includes|indexOf|startsWith)\(f?["'`](?:\$?{[^}]*})?([.~])["'`]"""
    r"""|["']([.~])["'] (?:not )?in """
)
HANDLES_GROUPS = re.compile(
    r"GroupId|GroupView|ListedGroup|ListedMachine|ServedMachine|topology|machine_name"
)
OTHER_NAMES = re.compile(r"module|spec\b|file\.name|method|query|checksum|CODE|path\.|host")
OTHER_SPLITS = {
    "jepsen_like/mutants/mutant.py": 2,  # oracles
    "raftlog/cli/parameters.py": 1,  # home directories
    "raftlog/machine/directory.py": 1,  # event types
    "raftlog/machine/event.py": 2,  # positions
    "raftlog/storage/snapshots/manifest.py": 1,  # files
}
"""The number of further lines in a file that split something other than the name of a group."""


def test_only_the_topology_takes_group_names_apart() -> None:
    """Dots also separate modules and hosts, so a dot counts only in the console and in files that handle groups."""
    root, found = Path(__file__).parents[3], dict[str, list[str]]()
    for package, pattern in product(("raftlog", "statemachines", "jepsen_like"), ("*.py", "*.js")):
        for file in (root / package).rglob(pattern):
            text = file.read_text()
            for line in re.findall(r"""(?m)^.*[.~]["'`][), ].*""", text):
                if (match := SPLITS_TEXT.search(line)) is None:
                    continue
                handles_groups = file.suffix == ".js" or HANDLES_GROUPS.search(text)
                if "~" in match.groups() or (handles_groups and not OTHER_NAMES.search(line)):
                    found.setdefault(file.relative_to(root).as_posix(), []).append(line.strip())
    assert found.pop("raftlog/core/topology.py")
    unexpected = {file: lines for file, lines in found.items() if len(lines) > OTHER_SPLITS.get(file, 0)}
    assert not unexpected, f"use Topology or GroupName for the name of a group: {unexpected}"
