"""Decides what each caller may do, by the access list as it is now: for gRPC, HTTP and the machine's front end."""

from collections.abc import Callable, Collection
from pathlib import Path

from raftlog.server.access.access_list import AccessList, BadAccessList, read_access_list
from raftlog.server.access.caller import Caller, fingerprint
from raftlog.server.access.rights import CLUSTER, Rights, Scope
from raftlog.server.access.role import AccessRole
from raftlog.text import printable

_EVERYTHING, _NOTHING = Rights({CLUSTER: AccessRole.ADMIN}), Rights()
_LONGEST_SHOWN = 400
"""Characters of the roles in a refusal: gRPC carries it in a header."""


class Access:
    """Decides what a caller may do.

    The nodes of a cluster are administrators, whatever the list says, so that lists that differ cannot part them: a
    caller is a node if its certificate is for a host to which this node sends the log.

    Invariant: a file that cannot be read or understood changes nothing; the roles read last stay in force.
    """

    def __init__(
        self,
        path: Path | None = None,
        *,
        certified: bool = False,
        node_token: str | None = None,
        everyone: str = "everyone who can connect",
    ) -> None:
        """Without a `path`, every caller has every role; if clients must be `certified`, those with a certificate.

        `node_token` is what this node shows to the others where they know each other by nothing else; None: they do.

        `everyone` says who can connect.

        Raises:
            BadAccessList: the file cannot be used.
        """
        self.path = path
        self._everyone = everyone
        self._certified = certified
        self._node = (
            None if node_token is None else Caller(token=fingerprint(node_token) if node_token else "")
        )
        self._list = AccessList()
        self.nodes: Callable[[], Collection[str]] = frozenset
        """The hosts to which this node sends the log."""
        self.reload()

    @property
    def restricted(self) -> bool:
        """Whether there is an access list."""
        return self.path is not None

    def rights(self, caller: Caller) -> Rights:
        """What this caller may do now."""
        if self.path is None:
            return _EVERYTHING if caller.names or not self._certified else _NOTHING
        return _EVERYTHING if self._is_node(caller) else self._list.rights(caller)

    def lists_token(self, caller: Caller) -> bool:
        """Whether the access list has the caller's token."""
        return caller.token in self._list.tokens

    def role(self, caller: Caller) -> AccessRole:
        """The caller's role for the whole cluster."""
        return self.rights(caller).role()

    def refusal(self, caller: Caller, role: AccessRole, scope: Scope = CLUSTER) -> str | None:
        """Why this caller may not do what needs `role` for all of a scope; None: it may."""
        rights = self.rights(caller)
        return None if rights.role(scope) >= role else self._explain(caller, rights, role, scope)

    def refusal_within(self, caller: Caller, role: AccessRole, machine: str = "") -> str | None:
        """The same for what needs `role` for anything of a machine; without a name, of the cluster."""
        rights = self.rights(caller)
        has_role = rights.role_within(machine) >= role
        return None if has_role else self._explain(caller, rights, role, Scope(machine))

    def _explain(self, caller: Caller, rights: Rights, role: AccessRole, scope: Scope) -> str:
        if not self.restricted:
            return "this node (raftlog serve --tls-mutual) asks for a certificate of its authority, and there is none"
        needed = (scope if self._list.has_limited_roles else CLUSTER).with_role(role)
        count = len(rights.roles)
        given = f"only the role{'s' if count > 1 else ''} {_shorten(str(rights))}" if count else "no role"
        return (
            f"this needs the role {_shorten(needed)}, and the access list of this node (raftlog serve --access) gives "
            f"{given} to {caller}"
        )

    def reload(self) -> None:
        """Read the file again.

        Raises:
            BadAccessList: it cannot be used; the roles stay as they were.
        """
        if self.path is None:
            return
        found = read_access_list(self.path)
        if self._node is not None and found.role(self._node) is not AccessRole.ADMIN:
            raise BadAccessList(
                f"the access list {self.path} does not have this node's own token under [admin]: without --tls-mutual, "
                "nodes know each other by their tokens (RAFTLOG_TOKEN) only"
            )
        self._list = found

    def __str__(self) -> str:
        """Who may do what, on one line."""
        if self.path is None:
            return f"{self._everyone} may do everything"
        return f"{self._list.summary(self._everyone)} ({self.path}); other nodes: everything"

    def _is_node(self, caller: Caller) -> bool:
        if not caller.names:
            return False
        hosts = self.nodes()
        wildcards = {name[1:] for name in caller.names if name.startswith("*.")}
        return not caller.names.isdisjoint(hosts) or any(
            host[host.find(".") :] in wildcards for host in hosts
        )


def _shorten(roles: str) -> str:
    return printable(roles[:_LONGEST_SHOWN]) + ("..." if len(roles) > _LONGEST_SHOWN else "")
