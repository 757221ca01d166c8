"""Injects network faults: cut links, slow links, and lost, duplicated or reordered frames."""

from jepsen_like.faults import OneWay, Partition, Ring, Skipped, SlowLink, Squall, links
from jepsen_like.sim.node.nemesis.active_faults import ActiveFaults
from jepsen_like.sim.node.world import World
from raftlog.core.ids import Micros
from raftlog.testing.network import NetworkConditions


class LinkFaults:
    """The network faults that `Nemesis` dispatches to.

    Faults may overlap: a link stays cut while any fault cuts it, and the newest network conditions win. Each fault
    method returns a description for the trace, or raises `Skipped` if the fault cannot be injected now.
    """

    def __init__(self, world: World, active_faults: ActiveFaults) -> None:
        self._world = world
        self._active_faults = active_faults
        self._cuts: dict[int, frozenset[links.Link]] = {}
        self._cut: set[links.Link] = set()
        self._conditions: dict[int, NetworkConditions] = {}
        self._delays: dict[links.Link, dict[int, Micros]] = {}
        """The delays of each link's active faults, by serial number."""

    def cut(self, fault: Partition | OneWay | Ring, serial: int) -> str:
        """Cut the links of a partition, a one-way partition or a ring."""
        named = self._world.resolve_names
        cut: frozenset[links.Link] = frozenset()
        match fault:
            case Partition():
                cut = frozenset(links.between([named(side) for side in fault.sides]))
            case OneWay():
                cut = frozenset(links.one_way(named(fault.origins), named(fault.targets)))
            case Ring():
                cut = frozenset(links.ring(named(fault.nodes)))
        if not cut:
            raise Skipped("nothing is left to cut")
        self._cuts[serial] = cut
        self._apply_cuts()

        def undo() -> None:
            del self._cuts[serial]
            self._apply_cuts()

        self._active_faults.add(serial, fault.span, undo)
        return " ".join(f"{origin}-/->{target}" for origin, target in sorted(cut))

    def _apply_cuts(self) -> None:
        wanted = set().union(*self._cuts.values())
        # While the network changes, list only links that stay cut, so that no delivered frame is mistaken for a
        # leak.
        self._world.effects.cuts = frozenset(wanted & self._cut)
        for origin, target in sorted(self._cut - wanted):
            self._world.network.restore(origin, target)
        for origin, target in sorted(wanted - self._cut):
            self._world.network.cut(origin, target)
        self._cut = wanted
        self._world.effects.cuts = frozenset(wanted)

    def change_conditions(self, fault: Squall, serial: int) -> str:
        """Lose, delay, repeat or reorder frames on all links."""
        self._conditions[serial] = fault.weather
        self._apply_conditions()

        def undo() -> None:
            del self._conditions[serial]
            self._apply_conditions()

        self._active_faults.add(serial, fault.span, undo)
        # The text is part of the trace's digest, which recorded runs are compared by: it keeps the class's old name.
        return repr(fault.weather).replace("NetworkConditions", "Weather", 1)

    def _apply_conditions(self) -> None:
        newest = max(self._conditions, default=None)
        weather = self._world.plan.weather if newest is None else self._conditions[newest]
        self._world.network.conditions = weather

    def slow(self, fault: SlowLink, serial: int) -> str:
        """Delay the frames of one link. If faults overlap, the newest active fault sets the delay."""
        origin, target = self._world.target(fault.origin), self._world.target(fault.target)
        if origin is target:
            raise Skipped(f"{origin.name} has no link to itself")
        link = origin.name, target.name
        self._delays.setdefault(link, {})[serial] = fault.delay
        self._apply_delays(link)

        def undo() -> None:
            del self._delays[link][serial]
            self._apply_delays(link)

        self._active_faults.add(serial, fault.span, undo)
        return f"{origin.name} to {target.name} by {fault.delay / 1e3:g} ms"

    def _apply_delays(self, link: links.Link) -> None:
        slow = self._world.effects.slow
        if delays := self._delays[link]:
            slow[link] = delays[max(delays)]
        else:
            del slow[link]
        self._world.network.slow(*link, slow.get(link, 0))
