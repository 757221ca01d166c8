"""Removes from diagnostics whatever may quote stored data that their reader may not read.

Any text that comes from a state or from a user's exception may quote any value, including one that no query returns.
Only an administrator, who can take a backup, may read all of those. Texts are therefore withheld whole, by their
source, and a new condition is withheld until it is listed here.
"""

from collections.abc import Iterable
from typing import Final

from raftlog.node.reporting.conditions import Notice, Problem
from raftlog.pb import admin_pb2 as pb
from raftlog.server.access.roles import AccessRole, Rights

_WITHHELD: Final = "the details may quote stored data, and need the role admin"
_WITHOUT_DATA: Final = frozenset((
    Problem.CODE_NOT_IN_FORCE, Problem.COPIED_DIRECTORY, Problem.DISK_FULL, Problem.DISK_HANGS, Problem.DISK_SLOW,
    Problem.FENCED, Problem.LOG_DAMAGED, Problem.LOG_INCOMPLETE, Problem.MEMORY_LOW, Problem.OUTDATED,
    Problem.QUERIES_ABANDONED, Problem.QUOTA_NEARLY_FULL, Problem.RELOAD_FAILED, Problem.RESULTS_UNRECORDED,
    Problem.OLD_DATA, Problem.OLD_MEMBER, Problem.STATES_DIFFER, Problem.TIMERS_HELD,
    Notice.ADDRESS_DIFFERS, Notice.CERTIFICATE_EXPIRING, Notice.CLASS_UNCHECKED, Notice.CONNECTION_LIMIT,
    Notice.FAILPOINTS_ARMED, Notice.FOLLOWER_DISK_FULL, Notice.INTERNAL_ERRORS, Notice.JOINING,
    Notice.LAYOUT_DIFFERS, Notice.REMOVED, Notice.SPLIT_TRIAL, Notice.STARTING,
    Notice.TABLES_NEED_SPACE, Notice.DISK_FILLS_UP,
    Notice.SUBSCRIBER_LIMIT, Notice.TIMER_FAILED, Notice.COSTLY_CACHE, Notice.CLASS_UNPROTECTED,
    Notice.HOST_DIFFERS, Notice.STATE_UNVERIFIED, Notice.AWAITS_RESTART,
))  # fmt: skip
"""The conditions whose sentences have only names, figures and errors of the node itself."""


def visible_status(status: pb.StatusReply, rights: Rights) -> pb.StatusReply:
    """Return a node's status as a caller may see it. Every problem stays visible by name; `status` is not changed."""
    if rights.role() is AccessRole.ADMIN:
        return status
    visible = pb.StatusReply()
    visible.CopyFrom(status)
    names, sentences = {each.group: each.name for each in status.machines}, dict[str, str]()
    for condition in visible.conditions:
        original = condition.sentence
        # The ready-made front ends report on topics and SQL tables, which a reader of the whole cluster may read.
        is_readable = condition.name == Notice.FRONT_END and rights.role() >= AccessRole.READ
        if not (is_readable or condition.name in _WITHOUT_DATA):
            place = f" in {names.get(condition.group, 'a state machine')} (group {condition.group})"
            condition.sentence = (
                f"it reports {condition.name}{place * condition.HasField('group')}: {_WITHHELD}"
            )
        sentences[original] = condition.sentence
    # A sentence of unknown origin is withheld too.
    impairments = (sentences.get(each, f"it is impaired: {_WITHHELD}") for each in status.impairments)
    visible.impairments[:] = list(dict.fromkeys(impairments))
    _withhold(visible.splits, "problem")
    _withhold(visible.archives, "trouble")
    _withhold(visible.handlers, "error")
    return visible


def _withhold(messages: Iterable[object], field: str) -> None:
    for message in messages:
        if getattr(message, field):
            setattr(message, field, _WITHHELD)
