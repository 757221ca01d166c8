"""Reads a node's event log: traces each event, counts the effects of faults, and fails the run on a false alarm.

Events are recognized by their `LogEvent`, never by their text.
"""

from collections.abc import Callable, Mapping
from typing import TypeAlias, cast

from jepsen_like.sim.machines.kv_v1 import LOCAL_ERROR_TEXT
from jepsen_like.sim.node.context import NodeTierContext
from jepsen_like.sim.verdict import Violation
from raftlog.core.ids import META_GROUP, GroupId, NodeId
from raftlog.past.levels import RELEASE_0_4
from raftlog.util.failpoints import FailpointError
from raftlog.util.log_events import LogEvent

OnPoison: TypeAlias = Callable[[GroupId, int, int], None]
"""A callback for the group, index and ordinal of a command at which a node stops, even after a restart."""


class EventLog:
    """The `OnEvent` of one process."""

    def __init__(
        self,
        context: NodeTierContext,
        name: str,
        on_poison: OnPoison,
        on_replay_alarm: Callable[[], None],
        has_unknown_library: Callable[[GroupId], bool],
    ) -> None:
        self._context = context
        self._name = name
        self._on_poison = on_poison
        self._on_replay_alarm = on_replay_alarm
        self._has_unknown_library = has_unknown_library

    def __call__(self, text: str, fields: Mapping[str, object]) -> None:
        group = cast(GroupId, fields.get("group", META_GROUP))
        if fields.get("kind") is LogEvent.ROLE_CHANGED:
            self._role_changed(group, fields)
            return
        of = f"group {group}: " if group else ""
        self._context.trace.note(self._name, "event", of + text, detail=str(dict(fields)))
        self._context.on_event(text, fields)
        self._react(group, text, fields)

    def _react(self, group: GroupId, text: str, fields: Mapping[str, object]) -> None:
        context, kind = self._context, fields.get("kind")
        is_injected = LOCAL_ERROR_TEXT in text  # the simulator's own mark on the errors that it injects
        if is_injected and kind is not LogEvent.APPLY_STOPPED:
            context.diverged.add(self._name)
        match kind:
            case LogEvent.DISK_FULL:
                context.effects.count("no-space")
            case LogEvent.SNAPSHOT_NOT_WRITTEN:
                context.effects.count("snapshot-not-written")
            case LogEvent.ADDRESSES_AGREED:
                context.trace.count("event/addresses-agreed")
            case LogEvent.JOINED if context.plan.cluster:
                context.trace.count("event/found-its-place")
            case LogEvent.FENCED | LogEvent.STATES_DIFFER:
                if kind is LogEvent.FENCED:
                    context.effects.count("fenced")
                # A helper in another environment really has another state, but must never get a node fenced.
                is_true = (
                    kind is LogEvent.STATES_DIFFER and context.trace.counts["event/inexact-helper-differs"]
                )
                if not (is_true or context.diverged or context.groups[group].machines.overruled):
                    problem = f"{self._name} reports diverging states, but all are equal: {text}"
                    context.fail_run(Violation("I5", problem))
            case LogEvent.REPLAY_DIFFERS | LogEvent.OLD_FAULT:
                may_differ = context.diverged or self._name in context.groups[group].machines.overruled_by
                may_differ = may_differ or self._has_unknown_library(group)
                lacks_results = context.plan.last_release or 0 < context.plan.old_level < RELEASE_0_4
                if not (may_differ if kind is LogEvent.REPLAY_DIFFERS else lacks_results):
                    context.fail_run(Violation("I5", f"{self._name} raises a false alarm: {text}"))
                context.trace.count(f"event/{kind}")
                self._on_replay_alarm()
            case LogEvent.APPLY_STOPPED if not is_injected and fields["error"] != FailpointError.__name__:
                self._on_poison(group, cast(int, fields["index"]), cast(int, fields["ordinal"]))
            case _:
                pass

    def _role_changed(self, group: GroupId, fields: Mapping[str, object]) -> None:
        role, term, leader = fields["role"], fields["term"], fields["leader"]
        following = (
            f", following {self._context.name_of(NodeId(int(str(leader), 16)))}"
            if leader and role == "follower"
            else ""
        )
        text = f"{role}{f' of group {group}' if group else ''} in term {term}{following}: {fields['reason']}"
        self._context.trace.note(self._name, "role", text)
        if role == "leader":
            self._context.leader_elected(self._name, group)
