"""The simulator's view of one Raft group across all nodes: its checker, committed log and state machine classes.

- `SimGroup` holds the group's invariant checker, which records the committed log. The record outlives the group, so
  that the history of a removed group can still be checked.
- `MachineClasses` tracks the classes that the state machine is upgraded through, and decides which class a starting
  node may run.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cached_property

from jepsen_like.sim.invariants import Checker
from jepsen_like.sim.machines.codes import declared_code
from jepsen_like.sim.node.placement.replicas import PlacedReplicas
from jepsen_like.sim.node.replay import Replay
from jepsen_like.sim.verdict import Violation
from raftlog.core.deployment import Code, Switch, record_in
from raftlog.core.entry import CommandId, Entry, EntryKind
from raftlog.core.group_list import ListedGroup
from raftlog.core.ids import META_GROUP, GroupId, Index, Micros
from raftlog.core.membership import Membership, MembershipAt
from raftlog.core.split import Split
from raftlog.core.versions import Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.class_versions import ClassVersions
from raftlog.machine.saving.stream_format import StreamReader
from raftlog.machine.state_machine import StateMachine
from raftlog.shards.dividing.children import ChildState, Division
from raftlog.shards.dividing.workspace import Pieces


class SimGroup:
    """The record of one group. The record outlives the group, so that its history can be checked after removal."""

    def __init__(
        self,
        classes: Sequence[Callable[[], StateMachine]],
        listed: ListedGroup | None = None,
        *,
        leases: bool,
    ) -> None:
        """Create the record. `classes` is in upgrade order, and `listed` is None for group 0."""
        self.listed = listed
        self.id = META_GROUP if listed is None else listed.id
        self.checker = Checker(leases=leases)
        born_at = 0 if listed is None else listed.membership.versions.command_version
        self.machines = MachineClasses(classes, self.checker, born_at)
        self.first_versions = Versions()
        """The feature level and state machine version in effect before the group's first entry."""
        if listed is not None:
            self.first_versions = listed.membership.versions
            self.checker.log.set_initial_membership(MembershipAt(0, listed.membership))
        placement = None if listed is None else listed.placement
        self.replicas = None if placement is None else PlacedReplicas(self.checker.log, placement)
        """The history of the group's replicas, or None if the group is on all nodes."""
        self.ended_at: Micros | None = None
        """When the first node applied the group's removal."""
        self.callers = 0
        """The number of clients that are currently using the group."""
        self.poison = 0
        """The number of poison commands, which no node can apply, that clients have yet to send."""
        self.skipped: tuple[CommandId, ...] = ()
        """The commands that the operator told every starting node to skip."""
        self.parent: SimGroup | None = None
        """The group from whose state a split has created this group."""
        self.split: Split | None = None
        """The split that has started this group's children."""
        self._born_with: set[int] = set()

    def descend_from(self, parent: SimGroup, split: Split) -> None:
        """Make this new group a child, whose log continues after its parent's seal."""
        seal = split.seal_of(parent.id)
        assert seal is not None, f"{split} has not started the children of group {parent.id}"
        birth = None if self.listed is None else self.listed.birth
        assert birth is not None, f"group {self.id} is no child"
        self.parent, parent.split = parent, split
        parent._born_with.add(birth.digest)
        self.checker.log.inherit(parent.checker.log, seal)
        self.machines.used |= parent.machines.used
        self.machines.edited = parent.machines.edited
        self.machines.is_unverified = parent.machines.is_unverified

    @property
    def membership(self) -> Membership:
        """The group's newest committed membership."""
        return self.checker.log.membership.membership

    def committed_log(self) -> tuple[Entry, ...]:
        """Return all entries that are known to be committed, in order. A child's entries begin after the seal."""
        return self.log_with_ancestors()[self.checker.log.inherited :]

    def log_with_ancestors(self) -> tuple[Entry, ...]:
        """Return the committed entries from index 1 on, including those that a child has inherited."""
        entries = (self.checker.log.entry(index) for index in range(1, len(self.checker.log) + 1))
        return tuple(entry for entry in entries if entry is not None)

    def named_codes(self) -> list[Code]:
        """Return the code that a child has inherited, if any, and the codes of the group's committed switches."""
        codes = [each.code for each in map(record_in, self.committed_log()) if isinstance(each, Switch)]
        if self.parent is None:
            return codes
        inherited = StreamReader(self.parent._first_states_of_children[self.id]).head().deployment
        return codes if inherited is None else [inherited.code, *codes]

    @property
    def class_in_force(self) -> Callable[[], StateMachine]:
        """The class that the last committed switch names, or else the latest class that some node has run."""
        return self.machines.class_for(codes[-1]) if (codes := self.named_codes()) else self.machines.latest

    def new_applier(self, *, is_overruled: bool = False) -> Applier:
        """Return a fresh applier for replaying `committed_log`, perhaps without the overruled stand-ins."""
        ignored = self.machines.overruled if is_overruled else ()
        first = self.machines.class_for(codes[0]) if (codes := self.named_codes()) else self.machines.latest
        applier = Replay(
            first,
            self.machines.class_for,
            {index: code for index, code in self.machines.stand_ins.items() if index not in ignored},
            self.id,
            self.first_versions,
            self.skipped,
        )
        if self.parent is not None:
            applier.restore(self.parent._first_states_of_children[self.id])
        return applier

    @cached_property
    def _first_states_of_children(self) -> dict[GroupId, Pieces]:
        """The snapshots that result from replaying the log up to the seal, and dividing that state.

        Code may be deployed while the state is sealed. The digests in `_born_with` tell which code has divided it.
        """
        assert self.split is not None, f"group {self.id} has no children"
        applier, seal = self.new_applier(), self.split.seal_of(self.id)
        assert seal is not None, f"group {self.id} was never sealed"
        division = Division(self.split.children_of(self.id), self.split.shards)
        children: list[ChildState] = []
        for entry in self.committed_log():
            applier.apply(entry)
            is_switch = entry.index > seal.index and isinstance(record_in(entry), Switch)
            if entry.id == seal or (is_switch and applier.seal is not None and not applier.seal.is_released):
                children = list(division.of_snapshot(applier, list(applier.write(applier.capture()))))
                if self._born_with.issuperset(child.digest for child in children):
                    break
        return {child.group: list(child.pieces) for child in children}

    def with_name(self, problem: AssertionError) -> AssertionError:
        """Return the violation with this group's id in its message. Violations of group 0 are unchanged."""
        if self.listed is None or not isinstance(problem, Violation):
            return problem
        named = Violation(problem.oracle, f"group {self.id}: {problem.problem}")
        return named.with_traceback(problem.__traceback__)

    @contextmanager
    def naming_violations(self) -> Iterator[None]:
        """Add this group's id to any `Violation` raised inside the `with` block."""
        try:
            yield
        except Violation as problem:
            raise self.with_name(problem) from problem.__cause__


class MachineClasses:
    """The classes that a state machine is upgraded through, and which of them nodes have run.

    A starting node asks here which class it may run. A class is identified by its index in `classes`.
    """

    def __init__(
        self, classes: Sequence[Callable[[], StateMachine]], checker: Checker, born_at: int = 0
    ) -> None:
        """Track `classes`. `born_at` is the state machine version that the group was created with."""
        self.classes = classes
        self._generations = [ClassVersions(make) for make in classes]
        self.used = {
            next(code for code, versions in enumerate(self._generations) if versions.version >= born_at)
        }
        """The indexes of the classes that some node has run."""
        self._checker = checker
        self._runs: dict[Index, tuple[str, Code, bool]] = {}
        """The first node that has run each entry's commands, its code, and whether the log had named that."""
        self.edited = False
        """Whether results may differ, because different code of one version has run before the log named any."""
        self.served_to: Index = 0
        """The last entry that some node's own class has applied, and whose outcome a client may have seen."""
        self.stand_ins: dict[Index, Code] = {}
        """The entries whose outcome may come from other code than the log names, and that code."""
        self.overruled: set[Index] = set()
        """The entries of a stand-in's replay that a node with the previous release has run too. Either may prevail."""
        self.overruled_by: set[str] = set()
        self._stored_replays: dict[str, dict[Index, Code]] = {}
        self._excused: set[str] = set()
        self.is_unverified = False
        """Whether a node has shown the notice `state_unverified`."""

    def add(self, make: Callable[[], StateMachine]) -> int:
        """Append a class, and return its index."""
        self.classes = (*self.classes, make)
        self._generations.append(ClassVersions(make))
        return len(self.classes) - 1

    @property
    def first(self) -> ClassVersions:
        """The class that the cluster begins with."""
        return self._generations[0]

    def class_at(self, index: int) -> type[StateMachine]:
        """Return the class that the factory at this index creates."""
        return self._generations[index].newest

    def code_of(self, make: Callable[[], StateMachine]) -> Code:
        """Return the declared identity of one of `classes`."""
        index = self.classes.index(make)
        kind = self.class_at(index)
        namesakes = {
            earlier
            for earlier, versions in zip(self.classes[:index], self._generations, strict=False)
            if versions.newest.__qualname__ == kind.__qualname__
        }
        return declared_code(kind, len(namesakes))

    def class_for(self, code: Code) -> Callable[[], StateMachine]:
        """Return the class with this code. Of the ready-made classes, which are all one code, return the latest."""
        return next(make for make in (self.latest, *self.classes) if self.code_of(make).may_run(code))

    def record_run(self, node: str, code: Code, entry: Entry, *, is_named: bool) -> None:
        """Record that a node has applied an entry with a code.

        Raises:
            Violation: another node has run the entry's commands with other code, although the log names it (U3).
        """
        if entry.kind is not EntryKind.COMMANDS:
            return
        first, first_code, was_named = self._runs.setdefault(entry.index, (node, code, is_named))
        if is_named and was_named and not code.may_run(first_code):
            raise Violation(
                "U3", f"{node} runs entry {entry.index} with {code}, {first} did with {first_code}"
            )
        if was_named and is_named and first_code.environment is None:
            self._runs[entry.index] = node, code, is_named  # an inexact helper was first
        if not is_named:
            used = {self.class_at(index) for index in self.used}
            self.edited |= len({kind.version for kind in used}) < len(used)

    def record_served(self, node: str, entry: Entry) -> None:
        """Record that a node's own class has applied an entry."""
        self.served_to = max(self.served_to, entry.index)
        if entry.kind is EntryKind.COMMANDS and entry.index in self.stand_ins:
            self.overruled.update(*(each for each in self._stored_replays.values() if entry.index in each))
            self.overruled.add(entry.index)
            self.overruled_by.add(node)

    def record_stand_in(self, node: str, code: Code, replayed: range) -> None:
        """Record that a standby has stored a replay with other code than the log names.

        That code decides only the outcomes that no node has served. For all others, the replay must give the same.
        """
        self._stored_replays[node] = dict.fromkeys(replayed, code)
        is_excused = node in self._excused
        self._excused.discard(node)
        self.stand_ins.update({index: code for index in replayed if is_excused or index > self.served_to})

    def excuse_stand_in(self, node: str) -> None:
        """Let the replay that a node is about to store decide all its outcomes, since the node has said so."""
        self._excused.add(node)
        self.is_unverified = True

    @property
    def latest(self) -> Callable[[], StateMachine]:
        """The latest class that some node has run."""
        return self.classes[max(self.used)]

    @property
    def active_version(self) -> int:
        """The highest state machine version that the group may have activated, which every node must support."""
        return max(membership.versions.command_version for membership in self._checker.possible_memberships())

    def clamp(self, code: int) -> int:
        """Clamp a host's class index to this state machine, which may have fewer classes than others."""
        return min(code, len(self.classes) - 1)

    def allowed(self, wanted: int) -> int:
        """Return the class index to start a node with: `wanted`, or a later class if a rollback is impossible."""
        wanted = self.clamp(wanted)
        versions = [generation.version for generation in self._generations]
        if (
            versions[wanted] == max(versions[code] for code in self.used)
            or versions[wanted] >= self.active_version
        ):
            return wanted
        return versions.index(self.active_version)
