"""TCP front ends, through which a state machine speaks another system's protocol, such as Kafka's.

- `port`: accepts connections and hands them to the state machine's `FrontEnd`.
- `own_node`: `OwnNode`, the API through which a front end calls its node.
- `placed_group`: forwards those calls if the replicas are on other nodes.
"""

from raftlog.server.front_end.own_node import GroupInfo, MemberInfo, OwnNode
from raftlog.server.front_end.port import FrontEnd, FrontEndPort

__all__ = ["FrontEnd", "FrontEndPort", "GroupInfo", "MemberInfo", "OwnNode"]
