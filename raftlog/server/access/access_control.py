"""Authorization of requests against the current access list.

`Access` holds a node's access list and reloads it. `Permit` binds `Access` to one caller, and authorizes each call
by the state machine and the parts that the call touches. A *part* is a named subdivision of a state machine, such
as one topic. Client streams, unary calls, HTTP and front ends all use these classes.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cache, cached_property, lru_cache
from pathlib import Path
from pkgutil import resolve_name
from typing import Any, TypeAlias

import msgspec

from raftlog.core.entry import OWN_NODE, AuthenticatedCommand, Command
from raftlog.core.topology import machine_name_in
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.calls import method_named
from raftlog.machine.method import Method
from raftlog.machine.releases.call_signatures import name_in
from raftlog.machine.state_machine import GROUPS, MACHINE, PAGE_QUERY, SESSIONS, StateMachine
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.node.remote_view import REPLICA_VIEW
from raftlog.server.access.access_list import AccessList, BadAccessList, read_access_list
from raftlog.server.access.caller import Caller, fingerprint
from raftlog.server.access.roles import ANY_SUFFIX, CLUSTER, AccessRole, Rights, Scope
from raftlog.util.text import printable

_ALL_RIGHTS, _NOTHING = Rights({CLUSTER: AccessRole.ADMIN}), Rights()
_MAX_ROLES_LENGTH = 400
"""Max characters of a list of roles in an error message, which gRPC must fit into a header."""
_MAX_REMEMBERED_CALLERS = 1024
_PAGE_QUERY = PAGE_QUERY.encode()
_READABLE_TABLES = frozenset((SESSIONS, GROUPS, REPLICA_VIEW))
"""The built-in tables whose queries quote no commands. The name of a timer, for example, often has an argument."""
PartRoles: TypeAlias = Callable[[Method[..., ..., Any], Mapping[str, Any]], Iterable[tuple[str, ...]] | None]
"""The type of the function that `Machine.part_roles` names.

Given a method and its arguments by name, the function returns a `(role, part)` pair for each role (`read` or
`write`) that the call needs, or None if the call needs the role for the whole state machine. A command that makes
the nodes work on another state machine adds that state machine's name, as in `("read", "", "sql")`. That role is
required even of a caller who has a role for the whole of the called state machine.

A part that ends in `*` is covered by the role for any prefix of that part: `write:kv/app/*` covers `app/color*`.
"""
_OWN_SESSION = (Sessions.open, Sessions.renew, Sessions.close)
"""The commands of the session table that clients send."""


class Access:
    """A node's access policy: maps each caller to its rights.

    The cluster's nodes are always administrators, so that differing access lists cannot partition the cluster. A
    caller counts as a node if its certificate names a host to which this node replicates the log.

    Invariant: if the file cannot be read or parsed, the roles that were loaded last stay in force.
    """

    def __init__(
        self,
        path: Path | None = None,
        *,
        certified: bool = False,
        node_token: str | None = None,
        everyone: str = "everyone who can connect",
    ) -> None:
        """Load the access list.

        Args:
            path: the access list. Without one, every caller has every role.
            certified: without an access list, grant roles only to callers that present a certificate.
            node_token: the token with which this node authenticates to its peers. None if certificates identify
                nodes.
            everyone: describes who can connect, for the summary in the log.

        Raises:
            BadAccessList: the file cannot be read or is invalid.
        """
        self.path = path
        self._everyone_label = everyone
        self._requires_certificate = certified
        self._own_credentials = (
            None if node_token is None else Caller(token=fingerprint(node_token) if node_token else "")
        )
        self._use(AccessList())
        self.nodes: Callable[[], Collection[str]] = frozenset
        """Returns the hosts to which this node replicates the log."""
        self.reload()

    @property
    def restricted(self) -> bool:
        """Whether there is an access list."""
        return self.path is not None

    def rights(self, caller: Caller) -> Rights:
        """Return the caller's current rights."""
        if self.path is None:
            return _ALL_RIGHTS if caller.names or not self._requires_certificate else _NOTHING
        return _ALL_RIGHTS if self._is_node(caller) else self._listed_rights(caller)

    def lists_token(self, caller: Caller) -> bool:
        """Return whether the access list contains the caller's token."""
        return caller.token in self._list.tokens

    def role(self, caller: Caller) -> AccessRole:
        """Return the caller's role for the whole cluster."""
        return self.rights(caller).role()

    def why_denied(self, caller: Caller, role: AccessRole, scope: Scope = CLUSTER) -> str | None:
        """Return why the caller is denied `role` for the whole of `scope`, or None if the caller has that role."""
        if (rights := self.rights(caller)).role() >= role:
            return None
        if (machine := machine_name_in(scope.machine)) != scope.machine:
            scope = Scope(machine, scope.part)  # a shard has the roles of its state machine
        return None if rights.role(scope) >= role else self._denial_message(caller, rights, role, scope)

    def why_denied_within(self, caller: Caller, role: AccessRole, machine: str = "") -> str | None:
        """Return why the caller is denied, or None if it has `role` anywhere within a state machine.

        The role for one part, such as a topic, is enough. If `machine` is empty, so is the role for anything in the
        cluster.
        """
        if (rights := self.rights(caller)).role() >= role:
            return None
        machine = machine_name_in(machine)
        has_role = rights.role_within(machine) >= role
        return None if has_role else self._denial_message(caller, rights, role, Scope(machine))

    def _denial_message(self, caller: Caller, rights: Rights, role: AccessRole, scope: Scope) -> str:
        if not self.restricted:
            return "this node (raftlog serve --tls-mutual) requires a client certificate from its CA, and got none"
        needed = (scope if self._list.has_limited_roles else CLUSTER).with_role(role)
        count = len(rights.roles)
        granted = f"only the role{'s' if count > 1 else ''} {_shorten(str(rights))}" if count else "no role"
        return (
            f"this needs the role {_shorten(needed)}, and the access list of this node (raftlog serve --access) gives "
            f"{granted} to {caller}"
        )

    def reload(self) -> None:
        """Reread the access list from its file.

        Raises:
            BadAccessList: the file is unreadable or invalid, or does not make this node's own token an
                administrator. The previous roles stay in force.
        """
        if self.path is None:
            return
        access_list = read_access_list(self.path)
        if (
            self._own_credentials is not None
            and access_list.role(self._own_credentials) is not AccessRole.ADMIN
        ):
            raise BadAccessList(
                f"the access list {self.path} does not have this node's own token under [admin]: without --tls-mutual, "
                "nodes know each other by their tokens (RAFTLOG_TOKEN) only"
            )
        self._use(access_list)

    def _use(self, access_list: AccessList) -> None:
        self._list = access_list
        self._listed_rights = lru_cache(_MAX_REMEMBERED_CALLERS)(access_list.rights)

    def __str__(self) -> str:
        """Return a one-line summary of who has which role."""
        if self.path is None:
            return f"{self._everyone_label} may do everything"
        return f"{self._list.summary(self._everyone_label)} ({self.path}); other nodes: everything"

    def _is_node(self, caller: Caller) -> bool:
        if not caller.names:
            return False
        hosts = self.nodes()
        # A name such as `*.example.com` matches every host that has one more label in front.
        wildcards = {name[1:] for name in caller.names if name.startswith("*.")}
        return not caller.names.isdisjoint(hosts) or any(
            host[host.find(".") :] in wildcards for host in hosts
        )


class Permit:
    """Authorizes the requests of one caller, always against the current access list.

    Each check returns the reason for the denial, or None if the request is allowed. A call whose required roles
    cannot be determined needs the role for the whole state machine.
    """

    def __init__(self, access: Access, caller: Caller) -> None:
        self._access = access
        self._caller = caller

    @property
    def caller(self) -> Caller:
        return self._caller

    @property
    def is_admin(self) -> bool:
        """Whether the caller is an administrator now, and so may run every call."""
        return self._access.rights(self._caller).role() is AccessRole.ADMIN

    def with_token(self, token: str) -> Permit | None:
        """Return a permit for this caller with `token` added, or None if the access list lacks the token."""
        caller = Caller(self._caller.names, fingerprint(token))
        return Permit(self._access, caller) if self._access.lists_token(caller) else None

    def why_denied(self, role: AccessRole, scope: Scope = CLUSTER) -> str | None:
        """Return why the caller is denied `role` for the whole of `scope`, or None if the caller has that role."""
        return self._access.why_denied(self._caller, role, scope)

    def why_denied_within(self, role: AccessRole, machine: str = "") -> str | None:
        """Return why the caller is denied, or None if it has `role` anywhere within a state machine.

        The role for one part, such as a topic, is enough. If `machine` is empty, so is the role for anything in the
        cluster.
        """
        return self._access.why_denied_within(self._caller, role, machine)

    def why_events_denied(self, machine: str, prefix: str) -> str | None:
        """Return why the caller may not receive a state machine's events whose keys start with `prefix`, or None."""
        if (denial := self.why_denied(AccessRole.READ, Scope(machine))) is None or not prefix:
            return denial
        return self.why_denied(AccessRole.READ, Scope(machine, prefix + ANY_SUFFIX))

    def authenticate(
        self, commands: Sequence[Command], *, may_be_forwarded: bool = False
    ) -> Sequence[Command]:
        """Return the commands with this caller as their sender, so that they can only use the caller's sessions.

        Only an administrator may name another sender, as a node does when it forwards a call over a stream.
        """
        owner, is_admin = self._owner, self.is_admin
        return [
            command
            if may_be_forwarded and is_admin and command.caller
            else AuthenticatedCommand.of(command, owner, is_admin)
            for command in commands
        ]

    @property
    def sender(self) -> int:
        """The `Command.caller` of this caller's commands over gRPC, which has no permits without an access list."""
        return self._owner if self._access.restricted else 0

    @cached_property
    def _owner(self) -> int:
        return self._caller.owner

    def why_call_denied(
        self, role: AccessRole, name: str, kind: type[StateMachine] | None, body: bytes, number: int = MACHINE
    ) -> str | None:
        """Return why the caller may not run a command or query, or None if the call is allowed.

        Args:
            role: WRITE for a command, READ for a query.
            name: the name of the group's state machine; empty if unknown.
            kind: the class of that state machine.
            body: the encoded call.
            number: the call's target within the group: the user's state machine or a built-in table, such as
                sessions.
        """
        is_query = role is AccessRole.READ
        if number == GROUPS and is_query:  # clients find their machines by it
            return self.why_denied_within(role)
        if (
            reveals_stored_data(number, body)
            if is_query
            else number == MACHINE and is_only_for_nodes(kind, (body,))
        ):
            return self.why_denied(AccessRole.ADMIN)
        if not name:
            return self.why_denied(role)
        # Any role within the state machine allows a session. The other built-in tables need a cluster-wide role.
        if number == SESSIONS and _is_about_own_session(body):
            return self.why_denied_within(role, name)
        if number != MACHINE:
            return self.why_denied(role)
        # A role for the whole state machine settles a query. A command may also touch another state machine, so
        # only a cluster-wide role lets us skip decoding it.
        if self._access.role(self._caller) >= role:
            return None
        machine_denial = self.why_denied(role, Scope(name))
        if machine_denial is None and is_query:
            return None
        if self.why_denied_within(role, name) is not None:
            return machine_denial
        # Check the role for each part that the call touches.
        if (requirements := _required_roles(name, kind, body, is_query=is_query)) is None:
            return machine_denial
        return next(filter(None, (self.why_denied(needed, scope) for needed, scope in requirements)), None)


class OwnNodePermit(Permit):
    """The permit of the clients inside a node, which authorize their own callers."""

    def __init__(self) -> None:
        super().__init__(Access(), Caller())
        self._owner = OWN_NODE


def is_only_for_nodes(kind: type[StateMachine] | None, bodies: Iterable[bytes]) -> bool:
    """Return whether any encoded command is among the class's `commands_only_for_nodes`, which need `admin`."""
    names = getattr(kind, "commands_only_for_nodes", ())
    return bool(names) and any(name_in(body) in names for body in bodies)


def reveals_stored_data(number: int, query: bytes) -> bool:
    """Return whether a built-in query can show data that the class's own queries and events do not return."""
    if number == MACHINE:
        return _PAGE_QUERY in query and name_in(query) == PAGE_QUERY  # the search is faster than decoding
    return number not in _READABLE_TABLES


def _shorten(roles: str) -> str:
    return printable(roles[:_MAX_ROLES_LENGTH]) + ("..." if len(roles) > _MAX_ROLES_LENGTH else "")


def _is_about_own_session(body: bytes) -> bool:
    call = _decode(Sessions, body, is_query=False)
    return call is not None and call[0] in _OWN_SESSION


def _required_roles(
    name: str, kind: type[StateMachine] | None, body: bytes, *, is_query: bool
) -> list[tuple[AccessRole, Scope]] | None:
    """Return the role and scope needed for each part (such as a topic) that a call touches, or None if unknown."""
    if kind is None or not issubclass(kind, Machine) or not kind.part_roles:
        return None
    if (call := _decode(kind, body, is_query=is_query)) is None:
        return None
    try:
        requirements = _load_part_roles(kind.part_roles)(*call)
        if requirements is None:
            return None
        return [
            (AccessRole[role.upper()], Scope(other_machine[0] if other_machine else name, part))
            for role, part, *other_machine in requirements
        ]
    except USER_ERRORS:
        return None


def _decode(
    kind: type[Machine], body: bytes, *, is_query: bool
) -> tuple[Method[..., ..., Any], dict[str, Any]] | None:
    """Decode a call into its method and arguments, or return None if the call matches no method.

    This uses the state machine's own decoder, so that authorization sees exactly what will be applied.
    """
    table = kind._queries if is_query else kind._commands
    try:
        call = table.decode(body)
    except USER_ERRORS:
        return None
    return _method(kind, table.rows[type(call)].ids[0]), msgspec.structs.asdict(call)


_load_part_roles: Callable[[str], PartRoles] = cache(resolve_name)


_method = cache(method_named)
