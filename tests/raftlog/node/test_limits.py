"""The limits of a node's memory are consistent, and bound the total."""

from raftlog.core.settings import Settings
from raftlog.node.calls.forwarding import MAX_REPLY_BYTES
from raftlog.node.limits import NodeLimits
from raftlog.server.services.limits import ServiceLimits
from raftlog.transport.limits import Lane, TransportLimits

MEBI = 1 << 20


def test_total_memory_limit_of_three_nodes() -> None:
    transport, service = TransportLimits(), ServiceLimits()
    peers = 2
    group = NodeLimits().total(Settings(), peers=peers)
    wire = peers * sum(transport.queue_bytes(lane) for lane in Lane)
    clients = 4 * (service.inflight_bytes + 2 * service.frame_bytes)
    assert group <= 128 * MEBI, "the sum of the limits in docs/contributing/formats.md"
    assert wire <= 48 * MEBI
    assert clients <= 4 * 32 * MEBI


def test_limits_are_consistent() -> None:
    limits, settings, transport = NodeLimits(), Settings(), TransportLimits()
    assert limits.entry_target <= settings.max_append
    assert limits.command < transport.frame_bytes
    assert settings.max_append < transport.frame_bytes
    assert transport.frame_bytes > MAX_REPLY_BYTES + 1024
    assert ServiceLimits().frame_bytes < transport.message_bytes
    assert ServiceLimits().command_bytes <= limits.command < transport.frame_bytes - 1024
