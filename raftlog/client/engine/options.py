"""`EngineOptions`: the arguments of a `Client` that concern its engines.

An engine queues calls and sends them to the leader. A client has one for each group, and each of its pipelines another.
"""

from dataclasses import dataclass, field

from raftlog.client.limits import ClientLimits
from raftlog.core.ids import META_GROUP, ClusterId, GroupId
from raftlog.machine.session_table.sessions import DEFAULT_TTL
from raftlog.transport.clients.client_frames import Routing

ANY_CLUSTER = ClusterId(0)
SESSION_TTL = DEFAULT_TTL / 1_000
"""Seconds for which the nodes keep the session of a silent client."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EngineOptions:
    """The options of an engine; `Client` takes arguments of the same names."""

    session: bool = True
    """Send commands in a session, so that one whose answer was lost is sent again and applied once."""
    session_ttl: float = SESSION_TTL
    """Seconds for which the nodes keep the session of a silent client."""
    follow: bool = True
    """Move to the leader; False: speak to the given addresses only."""
    group: GroupId = META_GROUP
    """The replicated log that the calls are for."""
    routing: Routing = Routing.GIVEN
    """How that was chosen."""
    cluster_id: ClusterId = ANY_CLUSTER
    """Refuse nodes of any other cluster; 0: accept the cluster of the first node that answers."""
    limits: ClientLimits = field(default_factory=ClientLimits)
