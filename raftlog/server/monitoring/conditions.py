"""Collects the conditions of a server's own components. `raftlog.node.health.report` collects those of its node."""

from collections.abc import Iterator
from datetime import UTC, datetime

from raftlog.core.ids import META_GROUP
from raftlog.node import Node
from raftlog.node.reporting.conditions import Condition, Notice
from raftlog.server.context import ServerContext
from raftlog.server.monitoring.memory_watch import memory_conditions
from raftlog.util.units import format_size

_LATE_RENEWAL_SECONDS = 7 * 86_400
_AMPLE_FREE_BYTES = 1 << 30


def process_conditions(context: ServerContext) -> Iterator[Condition]:
    """Yield the conditions that a server can have even before its node runs."""
    if armed := context.options.failpoints.rules:
        yield Condition(
            Notice.FAILPOINTS_ARMED,
            f"failpoints are armed, so it fails on purpose: {'; '.join(map(str, armed))}",
        )
    yield from context.files.conditions()
    yield from context.connections.conditions()
    yield from context.internal_errors.conditions()
    yield from memory_conditions(context)
    if (
        tls := context.tls
    ) is not None and tls.expires_at - context.clock.wall() / 1e6 < _LATE_RENEWAL_SECONDS:
        end = datetime.fromtimestamp(tls.expires_at, UTC)
        yield Condition(
            Notice.CERTIFICATE_EXPIRING,
            f"its certificate is valid until {end:%Y-%m-%d %H:%M} UTC only: replace its file with a renewed one, "
            "and renew any authority that expires then",
        )


def service_conditions(context: ServerContext, node: Node, advertised: str) -> Iterator[Condition]:
    """Yield the conditions of a running node's services, and the settings that differ from the cluster's."""
    yield from _disk_conditions(context, node)
    for extension in context.extensions:
        yield from extension.conditions()
    if context.events is not None:
        yield from context.events.conditions()
    for warning in filter(None, context.front_end_warnings.values()):
        yield Condition(Notice.FRONT_END, warning)
    member = node.status(META_GROUP).membership.member(context.directory.node)
    if member is not None and node.new_addresses.address_of(member) != advertised:
        yield Condition(
            Notice.ADDRESS_DIFFERS,
            f"the cluster looks for this node ({member.name}) at {member.client_address}, and it advertises "
            f"{advertised}: start it there, tell the cluster with `raftlog member update`, or, where every "
            "member has moved, each of them with `raftlog readdress`; or is this another node's data directory?",
        )


def _disk_conditions(context: ServerContext, node: Node) -> Iterator[Condition]:
    """Warn at a fifth of the disk, unless that is still ample for what this node stores."""
    if (space := context.space.recent()) is None or space.free >= space.size // 5:
        return
    if space.free < max(_AMPLE_FREE_BYTES, node.wal.size + node.wal.snapshots.size):
        yield Condition(
            Notice.DISK_FILLS_UP,
            f"its disk is {100 - 100 * space.free // space.size}% full, with {format_size(space.free)} free, and a "
            "full disk takes no writes: enlarge the disk, remove other programs' files, or delete data and run "
            "`raftlog snapshot` twice, which shrinks no SQL database (`raftlog docs troubleshooting#disks`)",
        )
