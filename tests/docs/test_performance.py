"""The limits in docs/performance.md and the buffers in docs/contributing/formats.md equal the defaults in the code."""

import re

from raftlog.cli.commands.develop.docs import find_page
from raftlog.core.settings import Settings
from raftlog.machine import event
from raftlog.machine.builtin.sessions import SessionLimits
from raftlog.node.calls.forwarding import MAX_REPLY_BYTES
from raftlog.node.limits import NodeLimits
from raftlog.server.services.limits import ServiceLimits
from raftlog.storage.wal import SEGMENT_SIZE
from raftlog.transport.limits import TransportLimits

_SIZE = re.compile(r"(\d+) ([KM]iB)")


def test_the_documented_limits_equal_those_of_the_code() -> None:
    settings, node, service, transport = Settings(), NodeLimits(), ServiceLimits(), TransportLimits()
    rows = {
        "command or query": (service.command_bytes,),
        "command or query of a TCP front end": (node.command,),
        "result": (MAX_REPLY_BYTES,),
        "gRPC message": (transport.message_bytes,),
        "events of one command": (event.MAX_BYTES_PER_COMMAND,),
        "events of one entry": (event.MAX_BYTES_PER_ENTRY,),
        "session table": (SessionLimits().total_bytes,),
        "results of one session": (SessionLimits().session_bytes,),
        "pending requests per client stream": (service.inflight_bytes,),
        "queued commands": (node.queue,),
        "forwarded commands": (node.forwarded,),
        "unapplied entries": (settings.max_unapplied,),
        "batch of commands": (node.entry_target,),
        "append message": (settings.max_append,),
        "unacknowledged entries per follower": (settings.max_inflight,),
        "cached entries": (settings.max_recent,),
        "receive queue per lane": (node.inbox,),
        "send queues per peer": (transport.urgent_bytes, transport.bulk_bytes),
        "unwritten events": (node.events,),
        "log segment": (SEGMENT_SIZE,),
    }
    page = find_page("performance").read("limits") + find_page("formats").read("buffers")
    table = dict(re.findall(r"^\| ([^|]+?) \| ([^|]+?) \|", page, re.MULTILINE))
    for what, sizes in rows.items():
        stated = {int(number) << {"KiB": 10, "MiB": 20}[unit] for number, unit in _SIZE.findall(table[what])}
        assert set(sizes) == stated, f"{what}: the code has {sizes}, the manual says {table[what]!r}"
