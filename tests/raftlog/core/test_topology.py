"""The topology gives the same roles and selections from each of its sources."""

import copy
import re
from dataclasses import dataclass
from functools import partial
from itertools import product
from operator import attrgetter
from pathlib import Path
from random import Random

import msgspec
import pytest
from msgspec.structs import replace

from raftlog.core.group_list import GroupList, ListedGroup
from raftlog.core.ids import NOTHING, EntryId
from raftlog.core.membership import Membership
from raftlog.core.split import Split
from raftlog.core.topology import Group, GroupName, GroupRole, Topology, machine_name_in, owner_of_key
from raftlog.machine.routing.directory import MachineDirectory, ServedMachine
from raftlog.server.monitoring.status import machine_message

WHOLE, HOME, ATTACHED, SHARD, PARENT, CHILD, FUTURE_CHILD = GroupRole


@dataclass
class ModelGroup:
    id: int
    machine_name: str
    role: GroupRole
    root: int
    shard: int = 0
    shards: int = 0
    ancestors: tuple[int, ...] = ()
    is_public: bool = True
    exists: bool = True
    seal: EntryId | None = None

    @property
    def layout(self) -> str:
        return self.machine_name + ("" if self.is_public else f"~{self.shards or 1}")

    @property
    def name(self) -> str:
        return self.layout + (f".{self.shard}" if self.shard or self.shards else "")


def history(random: Random):
    """Yield all groups and splits after each step of an operator. The model stores what a topology derives."""
    groups, splits = [ModelGroup(0, "a", WHOLE, 0)], []
    for name in random.choices("aabbc", k=24):
        own, id = [each for each in groups if each.machine_name == name], len(groups)
        public = [each for each in own if each.is_public]
        running = next((each for each in splits if each.name == name and not each.finished_at), None)
        if not own:
            shards = random.randrange(4) * (name != "c")
            groups += [
                ModelGroup(id + n, name, SHARD if shards else WHOLE, id, n, shards)
                for n in range(shards or 1)
            ]
        elif name == "c":
            own[0].role = HOME
            groups.append(ModelGroup(id, name, ATTACHED, own[0].id, len(own)))
        elif running and len(running.seals) < len(public):
            parent = public[len(running.seals)]
            parent.role, parent.seal = PARENT, EntryId(1, 9 + parent.id)
            for child in (each for each in own if parent.id in each.ancestors):
                child.role, child.exists = CHILD, True
            splits[splits.index(running)] = replace(running, seals=(*running.seals, parent.seal))
        elif running:
            for each in own:
                each.is_public, each.role = (True, SHARD) if each.role is CHILD else (False, PARENT)
            splits[splits.index(running)] = replace(running, finished_at=1)
        elif len(public) < 5 and random.random() < 0.8:
            first, shards = public[0], len(public) * random.choice((2, 3))
            for n, parent in enumerate(public * (shards // len(public))):
                line = parent.id, *parent.ancestors
                groups.append(
                    ModelGroup(id + n, name, FUTURE_CHILD, first.root, n, shards, line, False, False)
                )
            sizes = {"old_shards": first.shards, "shards": shards, "replicas": 1}
            splits.append(
                Split(name=name, first_parent=first.id, first_child=id, spec="", cluster=1, **sizes)
            )
        else:
            for each in own:
                each.exists = each.is_public or each.id == 0
        yield groups, tuple(splits)


def ids(groups) -> list[int]:
    return [group.id for group in groups]


def check_names(topology: Topology, groups: list[ModelGroup]) -> None:
    existing = [each for each in groups if each.exists]
    fields = attrgetter("id", "name", "layout", "machine_name", "role", "shard", "shards", "is_public")
    assert list(map(fields, topology.groups)) == list(map(fields, existing))
    for name in {name for each in groups for name in (each.name, each.layout)}:
        named = [
            each for each in existing if name == each.name or (name == each.layout and each.role != ATTACHED)
        ]
        whole = [each for each in existing if each.machine_name == name]
        storing = whole or named
        serving = [
            each for each in existing if not each.seal and {each.id, *each.ancestors} & {*ids(storing)}
        ]
        with_keys = named if name == "c" else serving
        selections = topology.named, topology.storing, topology.serving, topology.with_keys, topology.logs
        expected = named, storing, serving, with_keys, serving if whole else named
        assert [ids(select(f" {name.upper()} ")) for select in selections] == list(map(ids, expected)), name
        assert bool(topology.why_not_whole(name)) == (not whole)
        for key in range(12):
            owner = owner_of_key(topology.with_keys(name), key.__mod__)
            owners = [each for each in with_keys if key % (each.shards or 1) == each.shard]
            assert ids([owner] if owner else []) == ids(owners)
    attached = {each.shard: each.id for each in groups if each.role is ATTACHED}
    homes = {each.id: attached for each in groups if each.role is HOME}
    assert {home.id: topology.attached_to(home.id) for home in topology.homes} == homes


def check_ancestry(topology: Topology, groups: list[ModelGroup]) -> None:
    started = [each for each in groups if each.role not in (ATTACHED, FUTURE_CHILD)]
    assert [each.root for each in topology.machines] == sorted({each.root for each in groups})
    for group in started:
        id, family = group.id, [each for each in started if each.root == group.root]
        assert (topology[id].name, topology[id].role, topology[id].root) == (
            group.name,
            group.role,
            group.root,
        )
        assert (topology.seal_of(id), topology.is_parent(id)) == (group.seal, group.role is PARENT)
        assert topology[id].is_split == any(each.seal for each in family)
        assert topology[id].is_empty_parent == bool(id and group.seal and not group.is_public)
        assert (tuple(topology.ancestors(id)), ids(topology.family(id))) == (group.ancestors, ids(family))
        assert topology.birth_of(id) == (groups[group.ancestors[0]].seal if group.ancestors else NOTHING)
        below = [each for each in family if id in (each.id, *each.ancestors)]
        assert [each for each in family if topology[id].covers(topology[each.id])] == below
        assert topology.heirs(id, 99) == [*ids(each for each in below if not each.seal), 99]
        found = topology.with_stable_name(f"{group.machine_name}~{group.shards or 1}.{group.shard}")
        assert found == (topology[id] if group.shards and group.role is not CHILD else None)
    assert (topology.ancestors(99), topology.seal_of(99), topology.why_not_whole("d.1")) == ([], None, "")
    assert not any(map(topology.with_stable_name, ["a~1", "a~2", "a~2.2", "a~2.01", "a.1"]))


@pytest.mark.parametrize("seed", range(6))
def test_every_source_agrees_with_a_model_of_splits(seed: int) -> None:
    records, first_names = set(), {}
    for groups, splits in history(Random(seed)):
        rows = {g.id: {"name": g.name, "shard": g.shard, "shards": g.shards} for g in groups if g.exists}
        listed_group = partial(ListedGroup, spec="", machine="C", membership=Membership(), slot=0)
        others = tuple(listed_group(id=id, **row) for id, row in rows.items() if id)
        listed = GroupList(first_name=groups[0].name, splits=splits, groups=others)
        served = tuple(ServedMachine(group=id, classes=("C",), **row) for id, row in rows.items())
        topologies = [listed.topology, MachineDirectory(served, 1, splits).topology]
        for future in (listed.topology[each.id] for each in groups if each.role is FUTURE_CHILD):
            assert (future.role, future.serves) == (FUTURE_CHILD, False)
        # An archive keeps removed groups and old records, and takes the last seal for the end of a split.
        records.update(splits)
        first_names = {id: row["name"] for id, row in rows.items()} | first_names
        if len(first_names) == len(rows) and all(
            each.finished_at or each.next_parent is not None for each in splits
        ):
            newest_first = sorted(records, key=lambda each: (-each.first_child, -len(each.seals)))
            topologies.append(
                Topology.of_archive(newest_first, first_names, [g.shards for g in groups].__getitem__)
            )
        check_names(Topology.of_status(machine_message(each, listed) for each in served), groups)
        for topology in topologies:
            check_names(topology, groups)
            check_ancestry(topology, groups)


def test_keys_that_share_only_a_parent_have_an_owner() -> None:
    groups = [Group.of(4, "a~4.0", 0, 4), Group.of(2, "a.1", 1, 2)]
    assert (owner_of_key(groups, {2: 1}.get), owner_of_key(groups, {2: 0}.get)) == (groups[1], None)


def test_an_unknown_name_is_explained() -> None:
    rows = [("a.0", 0, 2), ("a~4.0", 0, 4), ("b", 0, 0, "B"), ("b.1", 1), ("c",)]
    why = Topology(Group.of(id, *row) for id, row in enumerate(rows)).why_unknown
    assert "has not started yet" in why("a~4.1")
    assert "the shards 0 to 3" in why("a~4.4")
    assert "the attached groups 1 to 1" in why("b.2")
    assert all(why(name).endswith("it has: a, b (B), c") for name in ("c.1", "d"))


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
    listed = GroupList(first_name="a")
    before = msgspec.msgpack.encode(listed)
    assert listed.topology is listed.topology
    assert msgspec.msgpack.encode(listed) == before
    assert copy.copy(listed).topology is not listed.topology
    assert replace(listed, first_name="b").topology[0].name == "b"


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
    "raftlog/machine/routing/directory.py": 1,  # event types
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
