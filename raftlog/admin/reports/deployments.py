"""Which code is in force in each group, and how far a deployment has come, from the status replies of the nodes.

`raftlog status`, the console, `raftlog may-stop`, `raftlog restart` and `LocalCluster` use this module.
"""

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from raftlog.admin import GroupStatus, StatusReply
from raftlog.admin.reports.group_view import GroupView, group_views, machines_suffix, merge_messages
from raftlog.core.ids import META_GROUP, Index, Micros
from raftlog.node.reporting.conditions import Problem
from raftlog.util.text import natural_key
from raftlog.util.timestamps import time_text

_STAGES = {
    "preparing": "rehearses taking over the state with",
    "ready": "is ready to switch to",
    "outdated": "must be restarted, because it still has",
    "failed": "cannot take over the state with",
}
"""What a standby at each stage does with its code."""


class Standby(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A node whose code is not in force in a group."""

    node: str
    code: str
    stage: str
    """`preparing`, `ready`, `outdated` or `failed`."""
    progress: str = ""
    """How much of a table the node has converted, while it prepares."""

    def __str__(self) -> str:
        converted = self.progress and f", and has converted {self.progress}"
        return f"{self.node} {_STAGES.get(self.stage, 'stands by with')} {self.code}{converted}"


class GroupCode(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The code that runs the commands of one state machine or shard."""

    machine: str
    in_force: str
    """The class, its fingerprint, and the name of its release if it has one."""
    since_index: Index
    since_time: Micros
    per_host: tuple[str, ...]
    """The modules, libraries and data files that differ between hosts."""
    standbys: tuple[Standby, ...]
    waits_for: str
    """What keeps a deployment from finishing, according to the leader."""
    migrated_to: int = 0
    """The version of the class, if that is above 1, and no migration is pending or has failed; else 0."""

    def as_json(self) -> dict[str, object]:
        since = time_text(self.since_time)
        return {**msgspec.to_builtins(self), "since_time": since, "waits_for": self.waits_for or None}


def is_standby(status: GroupStatus) -> bool:
    """Return whether a replica only votes and stores entries, because its node's code is not in force."""
    return status.deployment.stage not in ("", "runs")


def has_failed(status: GroupStatus) -> bool:
    """Return whether a replica is a standby whose code cannot take over the state."""
    return status.deployment.stage == "failed"


def has_only_standbys(view: GroupView) -> bool:
    """Return whether no responding replica runs a group's code in force, so that the group serves no call."""
    return bool(view.replicas) and all(is_standby(status) for _, status in view.replicas)


def why_rejected(node: StatusReply) -> str:
    """Return why a node's code cannot take over the state of some group, or "" if no such attempt has failed."""
    if not any(map(has_failed, node.groups)):
        return ""
    causes = [text for text in node.impairments if "`raftlog docs class-upgrades`" in text]
    return next(iter(causes or node.impairments), "its code cannot take over the state")


def why_not_in_force(answers: Iterable[object]) -> str:
    """Say what a deployment waits for, or return "" if all responding nodes run the code in force."""
    views = [view for view in group_views(answers) if not view.is_stopped_parent]
    return "; ".join(deployment_warnings(known_codes(views), len(views)))


def is_migration_due(view: GroupView) -> bool:
    """Return whether all responding replicas of a group have a higher version of their class than is in force."""
    supported = [
        (node.can if view.group == META_GROUP else status.can).vocabulary for node, status in view.replicas
    ]
    in_force = [status.does.vocabulary for _, status in view.replicas]
    return bool(supported) and not view.is_stopped_parent and min(supported) > min(in_force)


def known_codes(views: Iterable[GroupView]) -> list[GroupCode]:
    """Return the code of each group, except those in which all nodes run a ready-made class."""
    return [code for view in views if (code := _code_of(view)) is not None]


def describe_codes(codes: Iterable[GroupCode], total: int) -> Iterator[str]:
    """Yield a line for each code in force, with the time of its last switch. The cluster has `total` groups."""
    by_code: dict[str, list[GroupCode]] = {}
    for code in codes:
        by_code.setdefault(code.in_force, []).append(code)
    for in_force, groups in by_code.items():
        since = time_text(max(group.since_time for group in groups))
        modules = ", ".join(sorted({module for group in groups for module in group.per_host}))
        per_host = f", with each host's own {modules}" if modules else ""
        suffix = machines_suffix([group.machine for group in groups], total)
        version = min(group.migrated_to for group in groups)
        migrated = f"; the state has version {version}, and every migration has succeeded" if version else ""
        yield f"code in force: {in_force} since {since}{per_host}{suffix}{migrated}"


def deployment_warnings(codes: Sequence[GroupCode], total: int) -> list[str]:
    """Name the nodes with other code, and say what each deployment waits for. The cluster has `total` groups."""
    standbys = {code.machine: list(map(str, code.standbys)) for code in codes}
    waits = {code.machine: [f"the deployment waits for {code.waits_for}"] for code in codes if code.waits_for}
    return [*merge_messages(standbys, total), *merge_messages(waits, total)]


def _code_of(view: GroupView) -> GroupCode | None:
    # A replica that replays its log reports earlier switches.
    reports = [status.deployment for _, status in view.replicas if status.deployment.in_force]
    # Only a node that runs the code knows the name of its package.
    if (newest := max(reports, key=lambda each: (each.since, each.stage == "runs"), default=None)) is None:
        return None
    standbys = [
        Standby(
            node=node.name,
            code=status.deployment.own,
            stage=status.deployment.stage,
            progress=status.deployment.progress,
        )
        for node, status in view.replicas
        if is_standby(status)
    ]
    # Only a user's class has a fingerprint, which follows its name.
    if " " not in newest.in_force and not standbys:
        return None
    return GroupCode(
        machine=view.name,
        in_force=newest.in_force,
        since_index=newest.since,
        since_time=newest.since_time,
        per_host=tuple(newest.per_host),
        standbys=tuple(sorted(standbys, key=lambda standby: natural_key(standby.node))),
        waits_for="" if view.leader is None else view.leader.status.deployment.waits_for,
        migrated_to=_migrated_to(view),
    )


def _migrated_to(view: GroupView) -> int:
    """Return the version above 1 that the class and the state have on all responding replicas, or else 0."""
    versions = set[int]()
    for node, status in view.replicas:
        # A version is in force once its entry is appended, but migrates only when that entry is applied.
        if is_standby(status) or status.applied < status.membership_index:
            return 0
        if any(each.name == Problem.MIGRATION_FAILED for each in node.conditions):
            return 0
        versions |= {
            status.does.vocabulary,
            (node.can if view.group == META_GROUP else status.can).vocabulary,
        }
    return min(versions) if len(versions) == 1 and min(versions) > 1 else 0
