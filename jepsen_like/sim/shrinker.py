"""The shrinker, which searches for the smallest plan that fails the same oracle as a given plan.

Faults are removed by delta debugging (Zeller and Hildebrandt, Simplifying and Isolating Failure-Inducing Input,
2002): first in chunks, then one by one. The rest of the plan is shrunk by reductions: functions that yield smaller
candidate plans, the smallest first. Any reduction changes all later random choices, so large reductions are also
tried with a few other seeds.
"""

import dataclasses
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, TypeAlias

import msgspec

from jepsen_like.faults import LEADER, AddGroup, AnyFault, Partition, Squall
from jepsen_like.sim.plan import Plan, Snapshotting, Workload
from jepsen_like.sim.verdict import Run
from raftlog.checks.diagnosis.shrinker import ranges_to_remove
from raftlog.core.ids import Micros
from raftlog.core.settings import Settings
from raftlog.testing.network import NetworkConditions

MAX_TRIES = 600
RESEEDS = 3
"""The number of other seeds that a large reduction is tried with."""
MILLISECOND: Micros = 1_000
MIN_FAULT_DURATION: Micros = MILLISECOND
RELIABLE_NETWORK = NetworkConditions()
SMALLEST_WORKLOAD = Workload(clients=1, rate=2.0, keys=1, reads=0.0, swaps=0.0)
"""The workload that shrinking aims for. The deadline of operations is never shrunk."""
Reduction: TypeAlias = Callable[[Plan], Iterator[Plan]]


@dataclass(slots=True)
class ShrinkResult:
    """The smallest failing plan so far, its result, and the number of runs tried."""

    plan: Plan
    run: Run
    tries: int = 0


class NothingToShrink(Exception):
    """The plan given to the shrinker does not fail."""


class Shrinker:
    """A search that tries smaller plans until none fails or `limit` runs are used up.

    Invariants: `best.run` is the result of `best.plan`, and fails the same oracle as the original plan. The search
    is deterministic.
    """

    def __init__(
        self, plan: Plan, simulate: Callable[[Plan], Run], *, limit: int = MAX_TRIES, reseeds: int = RESEEDS
    ) -> None:
        """Run the plan once to learn which oracle fails.

        Raises:
            NothingToShrink: the plan does not fail.
        """
        self._simulate = simulate
        self._limit = limit
        self._reseeds = reseeds
        self._tried: set[Plan] = {plan}
        run = simulate(plan)
        if run.outcome != "failed":
            raise NothingToShrink(f"seed {plan.seed} {run.outcome}: there is nothing to shrink")
        self.best = ShrinkResult(plan, run, tries=1)

    def shrink(self, observer: Callable[[ShrinkResult], None] = lambda _: None) -> ShrinkResult:
        """Shrink the plan until no reduction helps, calling `observer` after every run.

        If the search is interrupted, `best` holds the smallest plan so far.
        """
        self._observer = observer
        before = None
        # One reduction can enable another, so repeat until a whole pass changes nothing.
        while before != self.best.plan and self.best.tries < self._limit:
            before = self.best.plan
            self._cut_after_the_violation()
            self._drop_faults()
            for reduction in LARGE_REDUCTIONS:
                self._reduce_repeatedly(reduction, self._reseeds)
            self._cut_after_the_violation()
            self._drop_faults()
            for reduction in SMALL_REDUCTIONS:
                self._reduce_repeatedly(reduction, 0)
        return self.best

    def _cut_after_the_violation(self) -> None:
        """Try to end the plan right after the violation, unless the violation is in the recovery phase."""
        span = self.best.run.span + MILLISECOND
        if span < self.best.plan.span:
            self._try(with_changes(self.best.plan, span=span))

    def _drop_faults(self) -> None:
        """Remove all faults, or else as many as possible by delta debugging."""
        self._try(with_changes(self.best.plan, faults=()))
        for start, end in ranges_to_remove(lambda: len(self.best.plan.faults)):
            self._try(without_faults(self.best.plan, start, end - start))

    def _reduce_repeatedly(self, reduction: Reduction, reseeds: int) -> None:
        """Apply a reduction repeatedly, accepting the first candidate that still fails, until none fails."""
        while any(self._try_under_seeds(candidate, reseeds) for candidate in reduction(self.best.plan)):
            pass

    def _try_under_seeds(self, plan: Plan, reseeds: int) -> bool:
        return self._try(plan) or any(
            self._try(with_other_seed(plan, number))
            for number in range(1, reseeds + 1)
            if plan != self.best.plan
        )

    def _try(self, plan: Plan) -> bool:
        """Run a candidate and return whether it fails the same oracle. A failing candidate becomes `best`."""
        if plan in self._tried or self.best.tries >= self._limit:
            return False
        self._tried.add(plan)
        run = self._simulate(plan)
        self.best.tries += 1
        fails = run.outcome == "failed" and run.oracle == self.best.run.oracle
        if fails:
            self.best.plan, self.best.run = plan, run
        self._observer(self.best)
        return fails


def with_changes(plan: Plan, **changes: Any) -> Plan:
    """Return a copy of the plan with changed fields, dropping faults that lose their target or begin after the end."""
    changed: Plan = msgspec.structs.replace(plan, **{**changes, "faults": ()})
    clients = {f"c{number}" for number in range(1, changed.workload.clients + 1)}
    present = {*changed.names, *clients, LEADER}
    faults = (
        _without_removed(fault, present)
        for fault in changes.get("faults", plan.faults)
        if fault.at <= changed.span
    )
    return msgspec.structs.replace(changed, faults=tuple(fault for fault in faults if fault is not None))


def _without_removed(fault: AnyFault, present: set[str]) -> AnyFault | None:
    """Return the fault restricted to the `present` nodes and clients, or None if no target is left."""
    if isinstance(fault, Partition):
        sides = tuple(tuple(name for name in side if name in present) for side in fault.sides)
        sides = tuple(side for side in sides if side)
        return msgspec.structs.replace(fault, sides=sides) if len(sides) > 1 else None
    changes = {}
    for field in ("nodes", "origins", "targets"):
        if (names := getattr(fault, field, None)) is not None:
            changes[field] = tuple(name for name in names if name in present)
    single_names = [getattr(fault, field) for field in ("node", "origin", "target") if hasattr(fault, field)]
    if not all(changes.values()) or not all(name in present for name in single_names):
        return None
    return msgspec.structs.replace(fault, **changes)


def without_faults(plan: Plan, start: int, number: int) -> Plan:
    """Return the plan without `number` faults from position `start` on."""
    return with_changes(plan, faults=(*plan.faults[:start], *plan.faults[start + number :]))


def with_other_seed(plan: Plan, number: int) -> Plan:
    """Return the plan with a derived seed, since a smaller plan may miss the bug by chance."""
    return msgspec.structs.replace(plan, seed=(plan.seed * 31 + number) % 1_000_000_007)


def shorter_runs(plan: Plan) -> Iterator[Plan]:
    """Yield shorter versions of the plan."""
    for part in (0.25, 0.5, 0.75, 0.9):
        yield with_changes(plan, span=max(100 * MILLISECOND, round(plan.span * part)))


def shorter_gaps(plan: Plan) -> Iterator[Plan]:
    """Yield plans with a shorter gap before one fault. All later faults and the end move up too."""
    before = 0
    for number, fault in enumerate(plan.faults):
        for less in ((fault.at - before) * 3 // 4, (fault.at - before) // 4):
            if less >= 10 * MILLISECOND:
                later = (msgspec.structs.replace(moved, at=moved.at - less) for moved in plan.faults[number:])
                yield with_changes(plan, faults=(*plan.faults[:number], *later), span=plan.span - less)
        before = fault.at


def fewer_nodes(plan: Plan) -> Iterator[Plan]:
    """Yield plans with fewer nodes, dropping non-members and learners first."""
    if plan.non_members:
        yield with_changes(plan, non_members=0)
    if plan.learners:
        yield with_changes(plan, learners=0)
    for voters in range(1, plan.voters):
        yield with_changes(
            plan,
            voters=voters,
            faults=tuple(
                _on_fewer_nodes(fault, voters + plan.learners + plan.non_members) for fault in plan.faults
            ),
        )
        yield with_changes(plan, voters=voters)


def _on_fewer_nodes(fault: AnyFault, nodes: int) -> AnyFault:
    """Return the fault with its node names mapped onto the first `nodes` nodes."""

    def moved(name: str) -> str:
        return f"n{(int(name[1:]) - 1) % nodes + 1}" if name.startswith("n") else name

    changes: dict[str, Any] = {}
    for field in ("nodes", "origins", "targets"):
        if names := getattr(fault, field, ()):
            changes[field] = tuple(dict.fromkeys(map(moved, names)))
    for field in ("node", "origin", "target"):
        if hasattr(fault, field):
            changes[field] = moved(getattr(fault, field))
    if isinstance(fault, Partition):
        changes["sides"] = _disjoint([[moved(name) for name in side] for side in fault.sides])
    return msgspec.structs.replace(fault, **changes)


def _disjoint(sides: list[list[str]]) -> tuple[tuple[str, ...], ...]:
    """Return the sides of a partition with each name kept only on the first side that has it."""
    seen: set[str] = set()
    apart = []
    for side in sides:
        apart.append(tuple(dict.fromkeys(name for name in side if name not in seen)))
        seen.update(side)
    return tuple(apart)


def lighter_workloads(plan: Plan) -> Iterator[Plan]:
    """Yield plans with a lighter workload: first in all dimensions at once, then in one dimension at a time."""
    work = plan.workload
    yield with_changes(
        plan, workload=msgspec.structs.replace(SMALLEST_WORKLOAD, deadline=work.deadline, rate=work.rate)
    )
    for number in range(1, work.clients):
        yield with_changes(plan, workload=msgspec.structs.replace(work, clients=number))
    for field in ("keys", "reads", "swaps", "size", "rate"):
        yield with_changes(
            plan, workload=msgspec.structs.replace(work, **{field: getattr(SMALLEST_WORKLOAD, field)})
        )
    if work.rate > 2 * SMALLEST_WORKLOAD.rate:
        yield with_changes(plan, workload=msgspec.structs.replace(work, rate=work.rate / 2))


def better_networks(plan: Plan) -> Iterator[Plan]:
    """Yield plans with a more reliable network and faster disks."""
    yield with_changes(plan, weather=RELIABLE_NETWORK, sync=(300,), early=0)
    yield with_changes(plan, weather=RELIABLE_NETWORK)
    for better in _more_reliable(plan.weather):
        yield with_changes(plan, weather=better)
    yield with_changes(plan, sync=(300,))
    yield with_changes(plan, early=0)


def _more_reliable(weather: NetworkConditions) -> Iterator[NetworkConditions]:
    for field in dataclasses.fields(NetworkConditions):
        if getattr(weather, field.name) != field.default:
            changed: dict[str, Any] = {field.name: field.default}
            yield dataclasses.replace(weather, **changed)


def default_settings(plan: Plan) -> Iterator[Plan]:
    """Yield plans that reset optional features, the state machine, settings, clocks or the segment size to defaults."""
    default = Plan(seed=0, tier=plan.tier, span=plan.span)
    if plan.last_release:
        yield with_changes(plan, last_release=())
    if plan.old_level:
        yield with_changes(plan, old_level=0)
    if plan.slot is not None:
        yield with_changes(plan, slot=None)
    if plan.archive is not None:
        yield with_changes(plan, archive=None)
    if plan.links is not None:
        yield with_changes(plan, links=None)
    elif plan.machine != default.machine:
        yield with_changes(plan, machine=default.machine)
    yield with_changes(plan, settings=default.settings, started=default.started, segment=default.segment)
    for changed in _with_defaults(plan.settings):
        yield with_changes(plan, settings=changed)
    yield with_changes(plan, started=default.started)
    yield with_changes(plan, segment=default.segment)


def simpler_snapshots(plan: Plan) -> Iterator[Plan]:
    """Yield plans without snapshots, or with fewer and simpler snapshots."""
    default = Snapshotting()
    if plan.snapshot == default:
        return
    yield with_changes(plan, snapshot=default)
    for changes in (
        {"keep": 0},
        {"most": default.most},
        {"takes": (1_000,)},
        {"slow": 0},
        {"whole": ()},
        {"entries": plan.snapshot.entries * 4},
    ):
        yield with_changes(plan, snapshot=msgspec.structs.replace(plan.snapshot, **changes))


def _with_defaults(settings: Settings) -> Iterator[Settings]:
    for field in Settings.__struct_fields__:
        try:
            yield msgspec.structs.replace(settings, **{field: getattr(Settings(), field)})
        except ValueError:
            continue  # the sizes would not nest


def milder_faults(plan: Plan) -> Iterator[Plan]:
    """Yield plans in which one fault is milder: shorter, on fewer nodes, or at a round time."""
    for number, fault in enumerate(plan.faults):
        for milder in _milder(fault):
            changed = (*plan.faults[:number], milder, *plan.faults[number + 1 :])
            yield with_changes(plan, faults=tuple(sorted(changed, key=lambda item: item.at)))


def _milder(fault: AnyFault) -> Iterator[AnyFault]:
    replace = msgspec.structs.replace
    for field in ("span", "down"):
        lasts = getattr(fault, field, 0)
        for shorter in (lasts // 8, lasts // 2):
            if shorter >= MIN_FAULT_DURATION:
                yield replace(fault, **{field: _round(shorter)})
    for field in ("nodes", "origins", "targets"):
        names = getattr(fault, field, ())
        if len(names) > 1:
            yield from (replace(fault, **{field: (name,)}) for name in names)
            yield from (
                replace(fault, **{field: (*names[:at], *names[at + 1 :])}) for at in range(len(names))
            )
    if isinstance(fault, Partition):
        for number, side in enumerate(fault.sides):
            for fewer in (side[:at] + side[at + 1 :] for at in range(len(side)) if len(side) > 1):
                yield replace(fault, sides=(*fault.sides[:number], fewer, *fault.sides[number + 1 :]))
    if isinstance(fault, AddGroup) and fault.machine != "key-value":
        yield replace(fault, machine="key-value")
    if isinstance(fault, Squall):
        yield from (replace(fault, weather=better) for better in _more_reliable(fault.weather))
    if (at := _round(fault.at)) != fault.at:
        yield replace(fault, at=at)


def _round(time: Micros) -> Micros:
    """Round a time down to two significant digits, such as `1.2s` for `1.234567s`."""
    unit: Micros = 10 ** max(0, len(str(time)) - 2)
    return time - time % unit


LARGE_REDUCTIONS: tuple[Reduction, ...] = (shorter_runs, fewer_nodes, lighter_workloads, shorter_gaps)
SMALL_REDUCTIONS: tuple[Reduction, ...] = (
    better_networks,
    simpler_snapshots,
    default_settings,
    milder_faults,
)
