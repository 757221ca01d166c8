"""The progress of a cluster's handlers, from the statuses of its nodes, as values and as sentences."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby

from raftlog.admin.reports.figures import Figures
from raftlog.admin.reports.group_view import GroupView, group_views
from raftlog.core.topology import machine_name_in
from raftlog.machine.builtin.outbox import HandlerStatus
from raftlog.pb import admin_pb2 as pb
from raftlog.transport.struct_codec import StructCodec

_codec = StructCodec(HandlerStatus, pb.HandlerStatus)


def known_handlers(answers: Iterable[object]) -> list[HandlerStatus]:
    """Return the status of each handler in each group, from the replica that has applied the most."""
    statuses: list[HandlerStatus] = []
    for view in _serving_groups(answers):
        # Ask only that replica: a lagging replica still lists a handler that has been removed.
        if newest := max(view.replicas, key=lambda replica: replica.status.applied, default=None):
            statuses += (_codec.read(each) for each in newest.node.handlers if each.machine == view.name)
    return sorted(statuses, key=lambda each: (_subject(each), len(each.machine), each.machine))


def unreported_groups(answers: Sequence[object]) -> list[str]:
    """Return the names of the state machines and shards that may have handlers, but have no responding replica."""
    views = _serving_groups(answers)
    without_handlers = {view.place.machine_name for view in views if view.replicas}
    without_handlers -= {machine_name_in(each.machine) for each in known_handlers(answers)}
    return [
        view.name for view in views if not view.replicas and view.place.machine_name not in without_handlers
    ]


def describe_handlers(statuses: Sequence[HandlerStatus]) -> Iterator[str]:
    """Yield a line for each handler, with its backlog summed over the shards."""
    for subject, shards in _by_handler(statuses):
        backlog, oldest = sum(each.backlog for each in shards), max(shards, key=lambda each: each.lag_seconds)
        lag = f"{_events(backlog)} to handle, {oldest.lag_seconds:,.1f} s behind" if backlog else "up to date"
        error = next((each.error for each in (oldest, *shards) if each.error), "")
        yield f"{subject}: {lag}{f'; last error: {error}' if error else ''}"


def handler_warnings(statuses: Sequence[HandlerStatus]) -> Iterator[str]:
    """Yield what needs an operator's attention, for each handler."""
    for subject, shards in _by_handler(statuses):
        if any(each.is_missing for each in shards):
            yield (
                f"{subject} is not in the leader's class, so its events pile up: bring it back, or drop them with "
                f"`raftlog handlers remove {shards[0].name}`"
            )
        elif any(each.is_held for each in shards):
            yield (
                f"{subject} waits, because the old cluster may have handled the events in the backup: let it run with "
                "`raftlog handlers resume`"
            )
        elif failing := [each for each in shards if each.failures]:
            worst = max(failing, key=lambda each: each.lag_seconds)
            times = "once" if worst.failures == 1 else f"{worst.failures:,} times"
            others = f", and fails in {len(failing)} shards" if len(failing) > 1 else ""
            yield (
                f"{subject} has failed {times} at {worst.event} {worst.position} of {worst.machine}{others}: "
                f"{worst.error}. Fix the cause, or drop the event with `raftlog handlers skip {worst.key}`"
            )
        if full := [each.machine for each in shards if each.is_full]:
            yield f"{subject} has a full backlog, so commands are rejected and timers wait in {', '.join(full)}"


def _serving_groups(answers: Iterable[object]) -> list[GroupView]:
    return [view for view in group_views(answers) if view.place.serves]


def _by_handler(statuses: Sequence[HandlerStatus]) -> Iterator[tuple[str, list[HandlerStatus]]]:
    return ((subject, list(shards)) for subject, shards in groupby(statuses, _subject))


def _subject(status: HandlerStatus) -> str:
    return f"handler {status.name} of {machine_name_in(status.machine)}"


def _events(count: int) -> str:
    return "1 event" if count == 1 else f"{count:,} events"


HANDLERS = Figures[HandlerStatus](
    key="handlers", collect=known_handlers, describe=describe_handlers, warn=handler_warnings
)
"""The metrics of handlers are among those of their groups."""
