"""The definitions of access roles, of the scopes to which they apply, and of `Rights`, one caller's set of roles.

`access_control` uses these types to decide whether a request is allowed.
"""

from collections.abc import Iterable, Mapping
from enum import IntEnum
from typing import NamedTuple

import msgspec


class AccessRole(IntEnum):
    """A level of access. Each role includes the lower ones."""

    NONE = 0
    """May only check the node's health."""
    READ = 1
    """May run queries, and read events, status and metrics."""
    WRITE = 2
    """May also run commands."""
    ADMIN = 3
    """May also manage members, leadership, snapshots and backups. Nodes need this role to replicate the log."""


class Scope(NamedTuple):
    """The extent of a role: the whole cluster, one named state machine, or a part of one, such as a topic."""

    machine: str = ""
    part: str = ""

    def with_role(self, role: AccessRole) -> str:
        """Format a role for this scope as in an access list: `write`, `write:shop`, `write:topics/orders`."""
        return (
            role.name.lower()
            + (f":{self.machine}" if self.machine else "")
            + (f"/{self.part}" if self.part else "")
        )


CLUSTER = Scope()
ANY_SUFFIX = "*"
"""Ends a part that stands for everything with a prefix, as in `write:kv/app/*`."""


class Rights(msgspec.Struct, frozen=True):
    """A caller's highest role in each scope. A role for a scope covers everything within that scope."""

    roles: Mapping[Scope, AccessRole] = {}

    def role(self, scope: Scope = CLUSTER) -> AccessRole:
        """Return the highest role that covers the whole of `scope`."""
        get, none = self.roles.get, AccessRole.NONE
        if scope is CLUSTER:
            return get(CLUSTER, none)
        role = max(get(CLUSTER, none), get(Scope(scope.machine), none), get(scope, none))
        if scope.part.endswith(ANY_SUFFIX):
            for granted, granted_role in self.roles.items():
                if (
                    granted.machine == scope.machine
                    and granted.part.endswith(ANY_SUFFIX)
                    and scope.part.startswith(granted.part[:-1])
                ):
                    role = max(role, granted_role)
        return role

    def role_within(self, machine: str = "") -> AccessRole:
        """Return the highest role for any part of a state machine, or of the cluster if `machine` is empty."""
        roles = (role for scope, role in self.roles.items() if not machine or scope.machine in ("", machine))
        return max(roles, default=AccessRole.NONE)

    def __str__(self) -> str:
        return ", ".join(scope.with_role(role) for scope, role in sorted(self.roles.items()))


def combine_rights(rights: Iterable[Rights]) -> Rights:
    """Return the union of several sets of rights."""
    roles: dict[Scope, AccessRole] = {}
    for granted in rights:
        for scope, role in granted.roles.items():
            roles[scope] = max(role, roles.get(scope, AccessRole.NONE))
    return Rights(roles)
