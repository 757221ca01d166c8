"""The features that combined plans choose from. To add a feature, add a row to `FEATURES`."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import combinations
from random import Random
from typing import get_args

from jepsen_like.faults import SwitchStep
from jepsen_like.sim.plan import FIRST_RESERVED_SEED, Plan
from jepsen_like.sim.swarm import feature_plans
from raftlog.core.ids import Micros

FIRST_TABLES_SEED = 1_000_001_000
FIRST_WITNESSES_SEED = 1_000_100_000
FIRST_BLOCKING_SEED = 1_000_200_000
FIRST_WATCHES_SEED = 1_000_600_000
FIRST_ROLLBACKS_SEED = 1_001_000_000
_CLIENTS = "jepsen_like.sim.node.clients"
_KAFKA = "jepsen_like.sim.node.spread"


@dataclass(frozen=True, slots=True)
class Feature:
    """A feature of the product, with what the simulator needs to exercise it."""

    name: str
    evidence: str
    """The coverage counter which proves that the feature took effect. A run without it is invalid."""
    generate: Callable[[Plan, Random], Plan] = lambda plan, _: plan
    """Returns the plan with the feature's settings and faults."""
    workload: str = ""
    """The feature's own `FeatureWorkload` as `module:name`. The journals' clients run in every plan."""
    gates: tuple[str, ...] = ()
    """Further counters that a campaign must reach."""
    needs_kafka: bool = False
    voters: int = 3
    extra_span: Micros = 0
    """How much longer the fault phase takes. After a restart, a node does not vote for two seconds."""
    excludes: Mapping[str, str] = field(default_factory=dict)
    """The features with which the product cannot combine this feature, each with the reason."""
    first_seed: int = 0
    """Lower seeds never have the feature, and so keep their plans."""
    kafka_share: float = 0.5
    """The share of this feature's plans that have each Kafka feature. A lower share pays for a costly feature."""


FEATURES = (
    Feature("handlers", "event/event-handled", workload=f"{_CLIENTS}.receipts:Receipts"),
    Feature("timers", "event/timer-ran", gates=("event/timer-inherited",)),
    Feature("history", "event/past-version-read", workload=f"{_CLIENTS}.past_versions:PastVersions"),
    Feature(
        "splits",
        "event/split-completed",
        feature_plans.split,
        gates=("event/split-of-first", "event/split-of-placed", "event/retry-in-child"),
    ),
    Feature(
        "spreading",
        "event/classic-commit",
        feature_plans.spread,
        workload=f"{_KAFKA}.workload:KafkaWorkload",
        gates=("event/kip-890-commit", "event/topic-recreated"),
        needs_kafka=True,
    ),
    Feature("retention", "event/records-expired", workload=f"{_KAFKA}.cleanup:Retention", needs_kafka=True),
    Feature(
        "compaction", "event/records-compacted", workload=f"{_KAFKA}.cleanup:Compaction", needs_kafka=True
    ),
    Feature(
        "archives", "effect/moment-restored", feature_plans.archive, gates=("effect/backup-from-archive",)
    ),
    # The nodes restart with the next version of each class, except that of record groups.
    Feature("classes", "event/class-migrated", feature_plans.change_class),
    Feature("members", "event/members-changed", feature_plans.change_members, gates=("event/joined",)),
    # Nodes start at the feature level of the previous release, and are upgraded.
    Feature("upgrades", "event/last-release-left", feature_plans.upgrade),
    Feature(
        "deployments",
        "event/code-switched",
        feature_plans.deploy,
        extra_span=3_000_000,
        workload=f"{_CLIENTS}.charges:Charges",
        gates=(
            "event/code-rolled-back",
            "event/helper-started",
            "event/old-code-missing",
            "event/previous-release-returned",
            "event/environment-switched",
            "event/inexact-helper-differs",
            "event/crossing-led-by-standby",
            "event/last-snapshot",
            "event/replay-accepted",
            "effect/slow-helper",
            *(f"effect/power-fails-when-{step}" for step in get_args(SwitchStep)),
        ),
    ),
    Feature("resets", "event/leader-lost-by-reset", feature_plans.reset_connections),
    Feature("clocks", "fault/wall-jump", feature_plans.disturb_clocks, gates=("fault/drift",)),
    Feature(
        "tables",
        "event/tables-checked",
        feature_plans.use_tables,
        workload=f"{_CLIENTS}.shelf_programs:ShelfPrograms",
        gates=(
            "effect/record-read-from-file",
            "effect/table-damage-met-flip",
            "effect/table-damage-met-lose",
            "event/journals-restored",
            *(
                f"event/rollback-{how}"
                for how in ("rejects", "crashes", "bad-row", "bad-attribute", "long-key")
            ),
        ),
        excludes={"history": "the key-value store saves its own state, so its subclasses cannot have tables"},
        first_seed=FIRST_TABLES_SEED,
        kafka_share=0.1,
    ),
    # A client reads every 25 ms, because the real client chooses witnesses only after several ordinary reads.
    Feature(
        "witnesses",
        "event/witnessed-read",
        feature_plans.depose_leader,
        gates=("event/witnessed-in-shard", "event/witnessed-at-stale-leader"),
        first_seed=FIRST_WITNESSES_SEED,
    ),
    Feature("five", "event/five-voters", voters=5, first_seed=FIRST_BLOCKING_SEED),
    # A client sends reads of different levels at once, so that they share a frame (G14).
    Feature("levels", "event/levels-mixed", first_seed=FIRST_BLOCKING_SEED),
    # A client runs the code of `BlockingClient.call` over in-memory direct connections.
    Feature(
        "blocking",
        "event/blocking-response",
        gates=("event/blocking-timeout",),
        first_seed=FIRST_BLOCKING_SEED,
    ),
    Feature(
        "watches",
        "event/watched-change",
        feature_plans.disturb_watchers,
        gates=(
            *(f"event/watched-{query}" for query in ("read", "read_all", "read_between", "read_fees")),
            *(
                f"event/watched-after-{event}"
                for event in ("timeout", "failure", "reconnection", "failover", "split", "switch", "recovery")
            ),
            "event/watched-at-follower",
            "event/poll-at-fenced-replica",
        ),
        first_seed=FIRST_WATCHES_SEED,
    ),
    # Commands raise after their changes, or leave a mistyped or shared value, and queries change the state (F6).
    Feature(
        "rollbacks",
        "event/draft-undone",
        gates=("event/draft-kept-at-old-level", "event/draft-undone-after-rise", "event/query-undone"),
        first_seed=FIRST_ROLLBACKS_SEED,
    ),
    # Commands store values from `uuid4`, `random` and `time`, which every replica and replay must reproduce (F8).
    Feature("tokens", "event/token-issued", first_seed=FIRST_ROLLBACKS_SEED),
)


@dataclass(frozen=True, slots=True)
class Pair:
    """Two features, which *meet* in each run that has both and passes."""

    first: Feature
    second: Feature

    @property
    def counter(self) -> str:
        """The coverage counter of the runs in which the features have met."""
        return f"pair/{self.first.name}+{self.second.name}"

    @property
    def exclusion(self) -> str:
        """Why no plan has both features, or an empty string."""
        return self.first.excludes.get(self.second.name) or self.second.excludes.get(self.first.name, "")


def all_pairs() -> list[Pair]:
    return [Pair(*both) for both in combinations(FEATURES, 2)]


def choose_features(seed: int) -> list[Feature]:
    """Choose each feature for half of the seeds, independently, except for `excludes` and `kafka_share`."""
    rolls = {feature.name: Random(f"{seed}/has {feature.name}").random() for feature in FEATURES}
    chosen = [feature for feature in FEATURES if rolls[feature.name] < 0.5 and seed >= feature.first_seed]
    chosen = [
        feature
        for feature in chosen
        if not any(
            Pair(feature, rival).exclusion and rolls[rival.name] < rolls[feature.name] for rival in chosen
        )
    ]
    kafka_share = min((feature.kafka_share for feature in chosen), default=0.5)
    return [feature for feature in chosen if not feature.needs_kafka or rolls[feature.name] < kafka_share]


def features_of(plan: Plan) -> list[Feature]:
    return [feature for feature in FEATURES if plan.has_feature(feature.name)]


def idle_features(plan: Plan, coverage: Mapping[str, int]) -> list[str]:
    """Return the names of a plan's features that have not taken effect in its run."""
    return [feature.name for feature in features_of(plan) if not coverage.get(feature.evidence)]


def pairs_of(plan: Plan) -> list[Pair]:
    return [Pair(*both) for both in combinations(features_of(plan), 2)]


def feature_gates(first_seed: int = FIRST_RESERVED_SEED, selected: str | None = None) -> Iterator[str]:
    """Yield the gates of the features and pairs that a campaign can have, if all its plans have the `selected` one."""
    required = [feature for feature in FEATURES if feature.name == selected]
    possible = [
        feature
        for feature in FEATURES
        if feature.first_seed <= first_seed and not any(Pair(feature, rival).exclusion for rival in required)
    ]
    for feature in possible:
        yield from (feature.evidence, *feature.gates)
    pairs = (Pair(*both) for both in combinations(possible, 2))
    yield from (pair.counter for pair in pairs if not pair.exclusion)
