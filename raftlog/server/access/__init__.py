"""Access control: grants the roles read, write and admin to certificate names and tokens.

- `roles`: the roles and their scopes (the cluster, one state machine, or a part such as a topic).
- `caller`: identifies a caller by its certificate and token.
- `access_list`: parses the TOML file that assigns roles.
- `access_control`: authorizes requests against the current access list.
- `grpc_guard`: enforces roles on the gRPC port.
- `redaction`: withholds diagnostics that may quote stored data.

A caller has the roles of every name in its certificate (the common name and the alternative names), and of its token.

A role that is limited to a state machine covers its calls, events, timers and HTTP routes. Any limited role also allows
`raftlog status`, the list of state machines, and the OpenAPI document of the caller's own state machines. A role for a
prefix, such as `read:kv/app/*`, covers the events whose keys start with that prefix. No other role for a part covers
events.

In `Topics`, `read` for a topic, consumer group or transactional id allows describing it, and fetching a topic's
records. `write` for a topic also allows creating it and deleting its records. `write` for a group allows joining and
deleting it, and committing its offsets for topics that the caller may read. Kafka clients get lists without the items
that they may not read. A call that names no part, such as `Topics.sizes` or a method that a subclass adds or
overrides, needs a role for the whole state machine.

A state machine that is added under the name of a removed one inherits its roles. `raftlog timers resume` needs a
role for the whole cluster. On the HTTP port and the front ends, a TLS connection counts toward the connection limit
only after its handshake.
"""

from raftlog.server.access.access_control import Access, OwnNodePermit, Permit
from raftlog.server.access.access_list import AccessList, BadAccessList, read_access_list
from raftlog.server.access.caller import Caller, fingerprint, identify_caller, names_in
from raftlog.server.access.roles import AccessRole, Scope

__all__ = [
    "Access",
    "AccessList",
    "AccessRole",
    "BadAccessList",
    "Caller",
    "OwnNodePermit",
    "Permit",
    "Scope",
    "fingerprint",
    "identify_caller",
    "names_in",
    "read_access_list",
]
