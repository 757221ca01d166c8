"""The definition of a mutant: a bug expressed as source edits, and the oracles that must find the bug.

An oracle is a named check of a run, such as an invariant or `liveness`. A mutant is killed when one of its listed
oracles fires on a seed that passes without the bug.

- `Mutant` is one entry of the TOML table of mutants.
- `Edit` replaces text in the source of one function.
- `Focus` selects the plans (the inputs of simulated runs) in which the bug can have an effect.
"""

import re
from typing import Literal, TypeAlias

import msgspec

from jepsen_like.faults import (
    AtSplitStep,
    AtSpreadStep,
    Deploy,
    Maintenance,
    MaintenanceName,
    MoveScenario,
    ScenarioName,
    SplitTrouble,
    SpreadTrouble,
    name,
)
from jepsen_like.sim.campaign.worker_pool import ENDLESS
from jepsen_like.sim.plan import MachineName, Plan, Tier
from jepsen_like.sim.swarm import (
    FIRST_ARCHIVE_SEED,
    FIRST_GROUPS_SEED,
    FIRST_MAINTENANCE_SEED,
    FIRST_PLACEMENT_SEED,
    FIRST_RESET_SEED,
    SPLIT_SEEDS,
    SPREAD_SEEDS,
)
from jepsen_like.sim.swarm.features import FIRST_WATCHES_SEED, FIRST_WITNESSES_SEED
from jepsen_like.sim.swarm.optional_features import FIRST_LATER_SEED

Kind: TypeAlias = Literal["safety", "durability", "liveness", "harness", "checker"]
"""The class of a mutant. A "harness" bug is in the simulator, whose runs must then fail or be invalid. A "checker"
bug is in the history checkers, whose tests must find the bug.
"""


class Edit(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A text replacement in the source of one function."""

    where: str
    """The function to edit, as `package.module:Class.function`."""
    old: str
    new: str
    """The replacement for `old`, which must occur exactly once in the function's dedented source."""


class Focus(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A filter for the plans in which a bug can have an effect. Other seeds are skipped, but still counted."""

    faults: tuple[str, ...] = ()
    """The kinds of fault of which the plan must contain at least one."""
    voters: tuple[int, ...] = ()
    learners: bool = False
    """Whether the plan must have learners."""
    swaps: bool = False
    """Whether the plan's clients must use compare-and-set."""
    window: int | None = None
    """The max number of bytes of recent entries that the plan's leader may keep in memory."""
    groups: bool = False
    """Whether the bug needs several groups or a slot. Seeds then start at `FIRST_GROUPS_SEED`."""
    machine: MachineName | None = None
    """The state machine that group 0 must run. Seeds then start at `FIRST_LATER_SEED`."""
    archive: bool = False
    links: bool = False
    """Whether the plan must have links. With `links` or `archive`, seeds start at `FIRST_ARCHIVE_SEED`."""
    placement: bool = False
    """Whether the plan must have placed state machines. Seeds then start at `FIRST_PLACEMENT_SEED`."""
    scenario: ScenarioName | None = None
    """The `MoveScenario` that a plan with placement must have."""
    maintenance: MaintenanceName | None = None
    """The `Maintenance` that the plan must have. Seeds then start at `FIRST_MAINTENANCE_SEED`."""
    resets: bool = False
    """Whether cuts must reset connections while clients read by lease. Seeds then start at `FIRST_RESET_SEED`."""
    splits: bool = False
    """Whether the plan must split a state machine. Seeds then start with `SPLIT_SEEDS`."""
    during_split: SplitTrouble | None = None
    """The `AtSplitStep` that a plan with splits must have."""
    spread: bool = False
    """Whether the plan must have spread topics. Seeds then start with `SPREAD_SEEDS`."""
    during_spread: SpreadTrouble | None = None
    """The `AtSpreadStep` that a plan with spread topics must have."""
    witnesses: bool = False
    """Whether clients must make witnessed reads. Seeds then start at `FIRST_WITNESSES_SEED`."""
    orphaned: bool = False
    """Whether a switch must happen without any old code. Seeds then start at `FIRST_WITNESSES_SEED` too."""
    watches: bool = False
    """Whether clients must watch queries. Seeds then start at `FIRST_WATCHES_SEED`."""
    tables: bool = False
    """Whether a plan with `watches` must have tables."""

    @property
    def first_seed(self) -> int:
        """The first seed whose plan can have the features that the bug needs."""
        if self.watches:
            return FIRST_WATCHES_SEED
        if self.witnesses or self.orphaned:
            return FIRST_WITNESSES_SEED
        if self.spread:
            return SPREAD_SEEDS.start
        if self.splits:
            return SPLIT_SEEDS.start
        if self.resets:
            return FIRST_RESET_SEED
        if self.maintenance:
            return FIRST_MAINTENANCE_SEED
        if self.placement:
            return FIRST_PLACEMENT_SEED
        if self.archive or self.links:
            return FIRST_ARCHIVE_SEED
        if self.groups:
            return FIRST_GROUPS_SEED
        return 0 if self.machine is None else FIRST_LATER_SEED

    def admits(self, plan: Plan) -> bool:
        """Return whether the bug can have an effect in this plan."""
        kinds = {name(fault) for fault in plan.faults}
        return (
            (not self.faults or not kinds.isdisjoint(self.faults))
            and (not self.voters or plan.voters in self.voters)
            and (not self.learners or plan.learners > 0)
            and (not self.archive or plan.archive is not None)
            and (not self.links or plan.links is not None)
            and (not self.placement or plan.placement is not None)
            and self.scenario
            in (None, *(fault.how for fault in plan.faults if isinstance(fault, MoveScenario)))
            and self.maintenance
            in (None, *(fault.how for fault in plan.faults if isinstance(fault, Maintenance)))
            and self.during_split
            in (None, *(fault.how for fault in plan.faults if isinstance(fault, AtSplitStep)))
            and self.during_spread
            in (None, *(fault.how for fault in plan.faults if isinstance(fault, AtSpreadStep)))
            and (not self.resets or (plan.resets == "crashes and cuts" and plan.workload.leases > 0))
            and (not self.witnesses or bool(plan.workload.witnessed) or plan.has_feature("witnesses"))
            and (not self.orphaned or any(isinstance(each, Deploy) and each.accepts for each in plan.faults))
            and (not self.watches or plan.has_feature("watches"))
            and (not self.tables or plan.has_feature("tables"))
            and (not self.swaps or plan.workload.swaps > 0)
            and self.machine in (None, plan.machine)
            and (self.window is None or plan.settings.max_recent <= self.window)
        )


class Mutant(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A known or plausible Raft bug and the edits that plant it. The fields are the keys of the TOML table."""

    name: str
    kind: Kind = msgspec.field(name="class")
    row: str = ""
    """The id of the trap (a known bug of other Raft implementations) that the mutant reproduces."""
    near: str = ""
    """The id of a similar trap, for a bug that is not in the list of traps."""
    what: str
    """A one-sentence description of the bug."""
    where: str
    old: str
    new: str
    also: tuple[Edit, ...] = ()
    """Further edits that belong to the same bug."""
    oracles: tuple[str, ...] = ()
    """The oracles whose firing kills the mutant. With `name~text`, the message must also match the regex `text`."""
    tiers: tuple[Tier, ...] = ()
    """The tiers to try, in order, until a tier kills the mutant."""
    focus: Focus = Focus()
    absent: str = ""
    """The missing feature that keeps simulations from revealing the bug. The mutant's own tests still reveal it."""
    why: str = ""
    """The reason why no simulation can reveal the bug, for a mutant without tiers."""
    scripts: tuple[str, ...] = ()
    """Golden scripts that fail with the bug."""
    tests: tuple[str, ...] = ()
    """Tests that fail with the bug: `package.module:function`."""
    beside: str = ""
    """For a harness bug that disables a checker, the name of the mutant that the bug hides."""

    @property
    def edits(self) -> tuple[Edit, ...]:
        """All edits of the mutant, in order."""
        return (Edit(self.where, self.old, self.new), *self.also)

    @property
    def trap(self) -> str:
        """The trap id as reports print it. A leading `~` marks a trap that is only similar."""
        return self.row or (f"~{self.near}" if self.near else "-")

    def is_killed_by(self, oracle: str, problem: str) -> bool:
        """Return whether a violation from this oracle kills the mutant. A run that never ends counts as `liveness`."""
        if oracle == ENDLESS:
            return any(wanted.partition("~")[0] == "liveness" for wanted in self.oracles)
        return any(_fits(wanted, oracle, problem) for wanted in self.oracles)


def _fits(wanted: str, oracle: str, problem: str) -> bool:
    name, _, text = wanted.partition("~")
    return name == oracle and re.search(text, problem) is not None
