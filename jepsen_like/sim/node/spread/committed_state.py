"""Replays the logs of the home and its record groups as they are committed, and checks K1 and K3 to K6.

A response can thus be compared with the state of all groups at the instant of its arrival. A second request would
give a missing instruction the time to arrive.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping

from jepsen_like.sim.machines.topics import AuditedGroup
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.world import World
from jepsen_like.sim.verdict import Violation
from raftlog.core.ids import GroupId, Index
from raftlog.machine.applying.applier import Applier
from raftlog.machine.result import Kind
from raftlog.machine.state_machine import StateMachine
from statemachines.topics import Topics
from statemachines.topics.instructions import Instruction
from statemachines.topics.kafka.schema import Message
from statemachines.topics.record_group import RecordGroup
from statemachines.topics.transactions import TopicPartition


class CommittedState:
    """The state that the committed logs give. Each public method first replays and checks the new entries."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._appliers: dict[int, Applier] = {}
        self._home = Topics()
        self._groups: dict[int, AuditedGroup] = {}
        self._issued = defaultdict[int, dict[int, Instruction]](dict)
        self._issued_at: dict[tuple[GroupId, Index], dict[int, int]] = {}
        self._applied_at: dict[tuple[GroupId, Index], dict[int, int]] = {}
        """The last instruction's number by record group, after each entry of the home and of the record groups."""
        self._terms = defaultdict[int, int](int)
        self._announced: set[tuple[int, int]] = set()
        """Each record group's number with each node that was ever its announced leader."""

    def home(self) -> Topics:
        has_changed = False
        for group in self._world.live_groups:
            if group.listed is not None and group.listed.is_attached:
                for machine in self._replay(group, AuditedGroup):
                    assert isinstance(machine, AuditedGroup), machine
                    self._groups[group.listed.shard], has_changed = machine, True
                    applied = {group.listed.shard: machine.receipt().applied}
                    self._applied_at[group.id, self._appliers[group.id].applied.index] = applied
            elif issubclass(group.machines.class_at(0), Topics):
                for machine in self._replay(group, group.machines.classes[-1]):
                    assert isinstance(machine, Topics), machine
                    self._home, has_changed = machine, True
                    self._note_outboxes()
                    issued = {log: view.issued for log, view in machine.record_groups().items()}
                    self._issued_at[group.id, self._appliers[group.id].applied.index] = issued
        if has_changed:
            self._check_groups()
        return self._home

    def born(self, topic: str) -> int:
        """Return the `born` of the topic that has this name now, or 0."""
        return sum(view.born for view in self.home().topics([topic]))

    def check_written(self, key: str, born: int) -> None:
        """Check an acknowledged record of a spread topic, whose name belonged to `born` when the write began."""
        self.home()
        if all(group.borns.get(key, -1) < born for group in self._groups.values()):
            raise Violation("K4", f"{key} is acknowledged, and is not in the topic {born} or a later one")

    def is_open(self, place: TopicPartition, producer: int, offset: int) -> bool:
        """Return whether a transactional record still lacks its marker."""
        (view,) = self.home().topics([place[0]])
        producers = (self._groups[view.logs[place[1]]] if view.logs else self._home).producers(*place)
        return any(
            known.producer == producer and known.open_since is not None and known.open_since <= offset
            for known in producers
        )

    def check_leaders(self, topic: Message) -> None:
        """Check the entry in a Metadata response of a spread topic that is never deleted."""
        nodes = {broker.id: broker.node for broker in self.home().brokers()}
        for view in self._home.topics([topic["name"]]):
            for log, part in zip(view.logs, topic["partitions"], strict=False):
                if part["leader"] >= 0 and (log, node := nodes[part["leader"]]) not in self._announced:
                    raise Violation(
                        "K5", f"Metadata names n{node}, which record group {log} has never announced"
                    )

    def check_cut(self, last: Mapping[GroupId, Index]) -> None:
        """Check that no record group is ahead of its home in a backup that ends with these entries."""
        self.home()
        issued = next((self._issued_at[entry] for entry in last.items() if entry in self._issued_at), {})
        for group, index in last.items():
            # A backup from an archive may have only the first commands of its last entry.
            for log, applied in self._applied_at.get((group, index - 1), {}).items():
                # A record group that the home does not know yet is emptied when it registers.
                if log in issued and applied > issued[log]:
                    raise Violation(
                        "K6", f"a backup has record group {log} at {applied}, and the home at {issued}"
                    )

    def _replay(self, group: SimGroup, kind: Callable[[], StateMachine]) -> Iterator[StateMachine]:
        if group.id not in self._appliers:
            self._appliers[group.id] = Applier(kind, group=group.id, versions=group.first_versions)
        applier, log = self._appliers[group.id], group.checker.log
        while applier.applied.index < len(log) and (entry := log.entry(applier.applied.index + 1)):
            for result in applier.apply(entry):
                if result.kind is Kind.FAULT:
                    raise Violation("assertion", f"a command of group {group.id} fails: {result.body!r}")
            yield applier.machine

    def _note_outboxes(self) -> None:
        for log, outbox in self._home._outboxes.by_log.items():
            self._issued[log].update((issued.number, issued.instruction) for issued in outbox.pending)
            if (term := outbox.leader.term) < self._terms[log]:
                raise Violation(
                    "K5", f"the term of record group {log} falls from {self._terms[log]} to {term}"
                )
            self._terms[log] = term
            self._announced.add((log, outbox.leader.node))

    def _check_groups(self) -> None:
        for log, view in self._home.record_groups().items():
            if (group := self._groups.get(log)) is None:
                continue
            applied = group.receipt().applied
            due = [instruction for number, instruction in self._issued[log].items() if number <= applied]
            if group.followed != due:
                raise Violation(
                    "K1",
                    f"record group {log} has applied {len(group.followed)} instructions up to {group.followed[-1:]}, "
                    f"instead of {len(due)} up to {due[-1:]}",
                )
            if not view.confirmed <= applied <= view.issued:
                raise Violation(
                    "K1", f"record group {log} is at instruction {applied}, and the home has {view}"
                )
            if applied == view.issued:
                check_agreement("K3", self._home, log, group)


def check_agreement(oracle: str, home: Topics, log: int, group: RecordGroup) -> None:
    """Compare the home with a record group that has applied all its instructions."""
    listed = {
        (view.born, at): (view.name, at)
        for view in home.topics()
        for at, holder in enumerate(view.logs)
        if holder == log
    }
    stored = {(born, at) for born, ends in group.ends().items() for at in ends}
    if stored != listed.keys():
        raise Violation(
            oracle, f"record group {log} has the partitions {sorted(stored)}, and not {sorted(listed)}"
        )
    added = {(each.producer, place) for each in home.transactions(only_open=True) for place in each.places()}
    for place in listed.values():
        for known in group.producers(*place):
            if known.open_since is not None and (known.producer, place) not in added:
                raise Violation(oracle, f"{place} has an open transaction that the home lacks: {known}")
