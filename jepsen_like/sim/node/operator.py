"""A simulated operator, which triggers state comparisons and skips commands that no node can apply.

`World` creates one operator for each run, and reports to it where nodes stop applying.
"""

from collections import defaultdict
from collections.abc import Sequence

from jepsen_like.sim.node.context import NodeTierContext
from jepsen_like.sim.node.hosts.host import Host
from raftlog.core.entry import CommandId
from raftlog.core.ids import GroupId, Index, Micros, NodeId
from raftlog.core.raft import Raft

REACTION_TIME: Micros = 1_000_000
"""The time that the operator takes to react."""
COMPARISON_INTERVAL: Micros = 700_000
"""The interval between state comparisons, in the runs that have them."""


class SimOperator:
    """An operator who skips a command and restarts all nodes, once two nodes or a quorum have stopped at it.

    The operator does not wait for the remaining nodes, which may never reach the command. A node that stops alone
    recovers by itself.
    """

    def __init__(self, context: NodeTierContext, hosts: Sequence[Host]) -> None:
        self._context = context
        self._hosts = hosts
        self._stopped: defaultdict[tuple[GroupId, Index, int], set[NodeId]] = defaultdict(set)

    def start_comparisons(self) -> None:
        """Start periodic state comparisons, in a random half of the runs, or a tenth of those with spread topics."""
        share = 0.1 if self._context.plan.has_spread_topics else 0.5
        if self._context.random_for("comparisons").random() < share:
            self._context.call_later(COMPARISON_INTERVAL, self._compare)

    def _compare(self) -> None:
        for host in self._hosts:
            if (node := host.node) is not None:
                for group in [id for id in node.groups() if node.core_of(id).leads]:
                    _ = node.request(group, Raft.compare_states)
        self._context.call_later(COMPARISON_INTERVAL, self._compare)

    def on_poison(self, node: NodeId, group: GroupId, index: Index, ordinal: int) -> None:
        """Record that a node has stopped at a command, and schedule a skip once enough nodes have."""
        at = group, index, ordinal
        self._stopped[at].add(node)
        quorum = self._context.groups[group].membership.quorum
        if len(self._stopped[at]) > 1 or quorum.agrees(self._stopped[at].__contains__):
            self._context.call_later(REACTION_TIME, lambda: self._skip_command(*at))

    def _skip_command(self, id: GroupId, index: Index, ordinal: int) -> None:
        group = self._context.groups[id]
        entry = group.checker.log.entry(index)
        assert entry is not None, f"a quorum has stopped at {index}, which is not committed"
        command = CommandId(entry.id, ordinal)
        if command in group.skipped:
            return
        group.skipped = (*group.skipped, command)
        self._context.trace.note("net", "heal", f"command {command} is taken out")
        self._context.effects.count("command-taken-out")
        if group.listed is not None:
            self._context.effects.count("command-of-group-taken-out")
        for host in self._hosts:
            if host.is_running:
                host.kill()
                host.start()
