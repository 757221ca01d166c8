"""The coverage gates of both tiers: events that must occur at least once for a campaign to be valid.

A gate is the name of a trace counter, such as `fault/crash`, `role/leader/accepted`,
`failpoint/wal.append.before_sync` or `event/leader-change`.
"""

from collections.abc import Iterator, Mapping
from typing import get_args

from jepsen_like.faults import ScenarioName, SplitStep, SplitTrouble, SpreadStep, SpreadTrouble, TableChange
from jepsen_like.sim.plan import Tier
from jepsen_like.sim.swarm.features import feature_gates
from raftlog.util.failpoints import ALL

FAULTS: dict[Tier, str] = {
    "core": """
        campaign crash damage disk-full disk-slow disk-stall drift hang kill maroon member-change one-way partition
        pause ring slow-link squall transfer upgrade wall-jump wipe
    """,
    "node": """
        campaign change-class crash damage damage-snapshot disk-fails disk-full disk-slow disk-stall drift fail-alone
        failpoint hang kill member-change one-way partition pause poison ring slow-commands slow-link squall stop
        transfer upgrade wall-jump wipe
    """,
}
EVENTS: dict[Tier, str] = {
    "core": """
        busy cas change-begun change-lagging change-too-early change-under-way change-unsafe conflict-truncated
        fetch-failed hand-over-done hand-over-failed impaired-healed joint-in-force leader-change lease-read left-group
        level-risen load-from-disk log-compacted membership-decided read redirect repetition-filtered restart retry
        snapshot-installed snapshot-taken transfer-begun transfer-refused wish-followed
    """,
    "node": """
        events-gone change-begun change-under-way impaired impaired-healed joined leader-change lease-read level-risen
        log-compacted read redirect removed-and-stopped restart retry session-expired session-opened session-renewed
        session-resumed snapshot-fetched snapshot-installed snapshot-replaced snapshot-taken started-without-entries
        subscriber-resumed transfer-begun transfer-resumed gate-passed old-commands old-tails-differ
    """,
}
EFFECTS: dict[Tier, str] = {
    "core": """
        doubled lost lost-at-a-cut lost-at-a-dead-end lost-writes marooned no-space slow-sync slept-through slowed
        stalled-sync unread waited
    """,
    "node": """
        broke-by-hand broke-exit broke-file broke-recursion broke-value class-changed class-taken-back command-taken-out
        damage-impairs damage-mended damage-refused doubled fenced io-error lost lost-at-a-cut lost-writes no-space
        slow-commands slow-sync slowed snapshot-not-written stalled-sync stood-still stranger transfer-broken waited
    """,
}
"""The required effects of faults, without which a fault could be counted although it did nothing."""

_ANY_ROLE = """
    pre-vote pre-vote-answer vote vote-answer append accepted rejected heartbeat heartbeat-ack read-request read-answer
"""
MESSAGES: dict[Tier, dict[str, str]] = {
    "core": {
        "follower": f"{_ANY_ROLE} offer timeout-now not-a-member",
        "pre-candidate": _ANY_ROLE,
        # A candidate hears about entries of an earlier leadership once in hundreds of runs: too rare to require.
        "candidate": """
            pre-vote pre-vote-answer vote vote-answer append heartbeat heartbeat-ack read-request read-answer
        """,
        "leader": _ANY_ROLE,
    },
    "node": {
        "follower": "append heartbeat pre-vote vote read-answer forward forward-answer offer",
        "pre-candidate": "append heartbeat pre-vote pre-vote-answer vote",
        "candidate": "pre-vote pre-vote-answer vote vote-answer",
        "leader": "accepted rejected heartbeat-ack pre-vote vote-answer read-request forward",
    },
}
"""The message kinds that nodes must have received in each role."""


def _gates(tier: Tier) -> Iterator[str]:
    for role, kinds in MESSAGES[tier].items():
        yield from (f"role/{role}/{kind}" for kind in kinds.split())
    for group, names in (("event", EVENTS), ("effect", EFFECTS), ("fault", FAULTS)):
        yield from (f"{group}/{name}" for name in names[tier].split())
    if tier == "node":  # backups are made by an operator, and campaigns have none
        yield from (f"failpoint/{point.name}" for point in ALL.values() if not point.command)


GATES: Mapping[Tier, tuple[str, ...]] = {tier: tuple(_gates(tier)) for tier in FAULTS}
"""The gates for seeds below `FIRST_LATER_SEED`, by tier, in report order."""
_LATER = """
    machine/key-value machine/sql machine/topics effect/transaction-undone event/last-release-left fault/readdress
    event/addresses-agreed effect/backup-taken effect/new-cluster-from-backup effect/new-cluster-from-survivor
    effect/open-transaction-committed effect/open-transaction-refused effect/speculative-result
    effect/speculative-rejection effect/burst-committed effect/burst-autocommit effect/burst-rolled-back
    effect/burst-deferred-key-broken effect/burst-conflict-under-lock
"""
LATER_GATES: Mapping[Tier, tuple[str, ...]] = {
    "core": GATES["core"],
    "node": (*GATES["node"], *_LATER.split()),
}
"""The gates for seeds from `FIRST_LATER_SEED` on."""
_GROUPS = """
    fault/add-group fault/remove-group event/group-born event/group-ended event/groups-1 event/groups-2 event/groups-3
    event/groups-4 event/groups-5 event/group-name-reused event/group-snapshot-fetched event/group-members-followed
    event/routed-by-name event/routed-by-class event/subscription-ended-with-group effect/damage-impairs-groups
    effect/backup-of-groups-taken effect/new-cluster-of-groups effect/command-of-group-taken-out
"""
GROUPS_GATES: Mapping[Tier, tuple[str, ...]] = {
    "core": GATES["core"],
    "node": (*LATER_GATES["node"], *_GROUPS.split()),
}
"""The gates for seeds from `FIRST_GROUPS_SEED` on."""
_ARCHIVES = """
    fault/add-group fault/remove-group fault/crash fault/kill fault/stop fault/partition fault/wall-jump
    fault/correct-clocks fault/restart-archiver event/leader-change event/log-compacted event/snapshot-installed
    event/group-name-reused effect/store-down effect/store-full effect/store-slow effect/store-lost-replies
    effect/store-conflicts effect/archive-lost-all effect/archive-lost-identity effect/archive-lost-file
    effect/archive-lost-damage effect/archive-key-changed effect/archived-once effect/clone-archives
    effect/moment-restored effect/backup-from-archive effect/archive-gap-reported effect/archive-without-gaps
    effect/archive-pruned effect/links-compared
"""
ARCHIVE_GATES: Mapping[Tier, tuple[str, ...]] = {
    "core": GATES["core"],
    "node": (*_ARCHIVES.split(), *(f"effect/table-{change}" for change in get_args(TableChange))),
}
"""The gates for seeds from `FIRST_ARCHIVE_SEED` on, whose load is too light to meet the gates of lower seeds."""
_PLACEMENT = """
    event/run-with-moves event/replica-moved event/replica-deleted event/replica-returned event/move-for-drain
    event/move-for-balance event/move-for-repair event/move-for-removal event/move-for-replicas
    event/move-for-cancellation event/routed-by-key event/group-snapshot-fetched event/group-ended event/joined
    event/last-release-left effect/old-frame effect/no-space effect/lost-writes effect/damage-impairs-groups
    effect/backup-of-groups-taken effect/new-cluster-of-groups effect/moment-restored fault/pause-moves fault/readdress
    event/admin-request-denied event/command-denied event/move-for-operator
"""
PLACEMENT_GATES: Mapping[Tier, tuple[str, ...]] = {
    "core": GATES["core"],
    "node": (
        *_PLACEMENT.split(),
        *(f"fault/{name}" for name in FAULTS["node"].split()),
        *(f"effect/scenario-{name}" for name in get_args(ScenarioName)),
    ),
}
"""The gates for seeds from `FIRST_PLACEMENT_SEED` on. The seeds with placement must meet them by themselves."""
_MAINTENANCE = """
    fault/maintenance event/formed-by-addresses event/formed-by-dns event/found-its-place event/stop-refused
    effect/crash-during-formation effect/restarted-after-may-stop effect/wiped-after-may-stop
    effect/restarted-after-readiness effect/wiped-after-readiness effect/node-added-itself effect/minority-wiped
    effect/majority-wiped effect/duplicate-name event/move-for-removal event/group-members-followed
"""
ONLY_MAINTENANCE_GATES: tuple[str, ...] = tuple(_MAINTENANCE.split())
"""The gates that the seeds with a `Maintenance` must meet by themselves."""
MAINTENANCE_GATES: Mapping[Tier, tuple[str, ...]] = {
    "core": GATES["core"],
    "node": tuple(dict.fromkeys((*PLACEMENT_GATES["node"], *ONLY_MAINTENANCE_GATES))),
}
"""The gates for seeds from `FIRST_MAINTENANCE_SEED` on."""
_SPLITS = """
    event/split-of-first event/split-of-unplaced event/split-of-placed event/split-of-sharded event/split-of-children
    event/split-cancelled event/split-attempt-withdrawn event/parents-removed event/first-placement
    event/child-began-empty event/replica-moved event/retry-in-child event/idempotency-key-repeated
    event/timer-inherited event/command-after-seal event/session-renewed event/resumed-across-split event/events-gone
    event/log-compacted effect/lost-writes effect/split-restored-from-backup effect/split-restored-from-archive
    effect/running-split-restored
"""
SPLIT_GATES: Mapping[Tier, tuple[str, ...]] = {
    "core": GATES["core"],
    "node": (
        *_SPLITS.split(),
        *(f"effect/fault-when-{step}" for step in get_args(SplitStep)),
        *(f"effect/split-meets-{how}" for how in get_args(SplitTrouble)),
    ),
}
"""The gates for `SPLIT_SEEDS`."""

_SPREAD = """
    event/classic-commit event/classic-abort event/kip-890-commit event/kip-890-abort event/producer-fenced
    event/producer-fenced-by-timeout event/offset-fetched event/topic-recreated event/topic-extended
    event/replica-moved event/snapshot-installed effect/lost-writes effect/late-kafka-request
    effect/spread-restored-from-backup effect/spread-restored-from-archive
"""
SPREAD_GATES: Mapping[Tier, tuple[str, ...]] = {
    "core": GATES["core"],
    "node": (
        *_SPREAD.split(),
        *(f"effect/fault-when-{step}" for step in get_args(SpreadStep)),
        *(f"effect/spread-meets-{how}" for how in get_args(SpreadTrouble)),
    ),
}
"""The gates for `SPREAD_SEEDS`."""
_WITNESSES = """
    event/witnessed-read event/witnessed-at-stale-leader event/witnesses-rejected event/witness-declined
    effect/probe-lost effect/probe-delayed effect/probe-doubled
"""
COMBINED_GATES: Mapping[Tier, tuple[str, ...]] = {
    "core": (*GATES["core"], *_WITNESSES.split()),
    "node": tuple(feature_gates()),
}
"""The gates for seeds from `FIRST_COMBINED_SEED` on."""
