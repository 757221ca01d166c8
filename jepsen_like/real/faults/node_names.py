"""`NodeNames`: finds the node that a name such as `leader:carts.3` stands for."""

from collections.abc import Iterable
from functools import partial

from jepsen_like.faults import LEADER
from jepsen_like.real.nodes.cluster import ProcessCluster
from jepsen_like.util.suggestions import did_you_mean
from raftlog.admin.reports.group_view import GroupView, group_views
from raftlog.core.topology import GroupRole, owner_of_key
from raftlog.machine.shard_key import ShardKey, shard_of_key


class NodeNames:
    """Resolves names in one cluster, and waits for an election if necessary."""

    def __init__(self, cluster: ProcessCluster, first: str = "") -> None:
        """`first` names the state machine that `leader` refers to, by default the state machine of group 0."""
        self._cluster = cluster
        self._first = first

    @property
    def first(self) -> str:
        """The name of the state machine that is meant by default."""
        return self._first or next(iter(self._cluster.machines))

    async def leader(self, machine: str, key: ShardKey | None = None) -> str:
        leader = (await self.led_group(machine, key)).leader
        assert leader is not None, "`led_group` waits for a leader"
        return leader.node.name

    async def led_group(self, machine: str, key: ShardKey | None) -> GroupView:
        """Wait until a state machine or shard has a leader, and return the view of its group."""
        led: list[GroupView] = []

        async def is_led() -> bool:
            statuses = (await self._cluster.statuses()).values()
            if not (views := group_views(statuses)):
                return False
            name, topology = machine or self._first or views[0].place.machine_name, views[0].topology
            named = topology.logs(name)
            if named and named[0].role is GroupRole.HOME:
                named = named[:1]
            if not named and any(status.serving for status in statuses):
                known = [view.name for view in views]
                raise ValueError(
                    f"there is no state machine {name!r}, only {', '.join(known)}{did_you_mean(name, known)}"
                )
            if key is None and any(
                split.name == name and split.done for each in statuses for split in each.splits
            ):
                named = named[:1]  # a fault that was scheduled before the split names no shard
            if len(named) > 1:
                if key is None:
                    raise ValueError(
                        f"{name} has {len(named)} shards, each with its own leader and nodes: name a shard, as in "
                        f"'leader:{name}.0' or leader('{name}.0'), or a key, as in leader('{name}', key=...)"
                    )
                named = list(filter(None, [owner_of_key(named, partial(shard_of_key, key))]))
            led.extend(view for view in views if view.place in named and view.leader is not None)
            return bool(led)

        await self._cluster.until("a leader is known", is_led)
        return led[0]

    async def resolve(self, nodes: Iterable[str]) -> tuple[str, ...]:
        """Return the distinct names of the given nodes, with `leader` resolved to the current leader.

        Raises:
            ValueError: a name is not the name of a node.
        """
        names = []
        for node in nodes:
            word, _, machine = node.partition(":")
            names.append(await self.leader(machine) if word == LEADER else node)
        for node in names:
            if node not in self._cluster.names:
                raise ValueError(
                    f"there is no node {node!r}, only {', '.join(self._cluster.names)} and {LEADER!r}"
                    + did_you_mean(node, [LEADER])
                )
            if self._cluster.hosts[node].wiped:
                raise ValueError(f"{node} was removed from the cluster: add_node({node!r}) brings it back")
        return tuple(dict.fromkeys(names))

    async def all_leaders(self) -> list[str]:
        """Return a name for the leader of each group."""
        views: list[GroupView] = []

        async def responds() -> bool:
            views.extend(group_views((await self._cluster.statuses()).values()))
            return bool(views)

        await self._cluster.until("a node responds", responds)
        return [f"{LEADER}:{view.name}" for view in views]
