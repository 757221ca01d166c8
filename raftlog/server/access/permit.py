"""`Permit`: decides each call of one caller, by the machine that it is for and the parts that it touches.

Streams, unary calls, HTTP and front ends all ask it.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import cache
from pkgutil import resolve_name
from typing import Any, TypeAlias

import msgspec

from raftlog.machine.calls import method_named
from raftlog.machine.contract import GROUPS, MACHINE, SESSIONS, TIMERS, StateMachine
from raftlog.machine.method import Method
from raftlog.machine.session_table.sessions import Sessions
from raftlog.machine.typed import Machine
from raftlog.server.access.access import Access
from raftlog.server.access.caller import Caller, fingerprint
from raftlog.server.access.rights import CLUSTER, Scope
from raftlog.server.access.role import AccessRole

PartRoles: TypeAlias = Callable[[Method[..., ..., Any], Mapping[str, Any]], Iterable[tuple[str, ...]] | None]
"""What a machine's `part_roles` names. For a method and its arguments by name, it gives each role (`read` or `write`)
that the call needs, with the part that it needs it for. None: it needs a role for the whole machine. A command that has
the nodes work on another machine names that one third, as in `("read", "", "sql")`."""

_OWN_SESSION = (Sessions.open, Sessions.renew, Sessions.close)
"""The commands of the session table that clients send."""


class Permit:
    """What one caller may do, by the access list as it is at each question.

    Each method returns why the caller may not, or None if it may. What cannot be told to be allowed is refused.
    """

    def __init__(self, access: Access, caller: Caller) -> None:
        self._access = access
        self._caller = caller

    def with_token(self, token: str) -> "Permit | None":
        """The permit of the same caller once it has shown a token; None if the access list does not have that."""
        caller = Caller(self._caller.names, fingerprint(token))
        return Permit(self._access, caller) if self._access.lists_token(caller) else None

    def refusal(self, role: AccessRole, scope: Scope = CLUSTER) -> str | None:
        """For what needs `role` for all of a scope."""
        return self._access.refusal(self._caller, role, scope)

    def refusal_within(self, role: AccessRole, machine: str = "") -> str | None:
        """For what needs `role` for anything of a machine; without a name, of the cluster."""
        return self._access.refusal_within(self._caller, role, machine)

    def call_refusal(
        self, role: AccessRole, name: str, kind: type[StateMachine] | None, body: bytes, number: int = MACHINE
    ) -> str | None:
        """For a command (`role` is WRITE) or a query (READ) in the group of the machine `name`, of the class `kind`.

        `number` says what in the group it is for: the machine, or one of the tables beside it.
        """
        is_query = role is AccessRole.READ
        if number == GROUPS and is_query:  # clients find their machines by it
            return self.refusal_within(role)
        if not name:
            return self.refusal(role)
        if number == SESSIONS and _is_about_own_session(body):
            return self.refusal_within(role, name)
        if number != MACHINE and not (number == TIMERS and is_query):
            return self.refusal(role)
        whole = self.refusal(role, Scope(name))
        if whole is None and (is_query or self.refusal(role) is None):
            return None
        if number != MACHINE or self.refusal_within(role, name) is not None:
            return whole
        if (needs := _needs(name, kind, body, is_query=is_query)) is None:
            return whole
        return next(filter(None, (self.refusal(needed, scope) for needed, scope in needs)), None)


def _is_about_own_session(body: bytes) -> bool:
    call = _decode(Sessions, body, is_query=False)
    return call is not None and call[0] in _OWN_SESSION


def _needs(
    name: str, kind: type[StateMachine] | None, body: bytes, *, is_query: bool
) -> list[tuple[AccessRole, Scope]] | None:
    """The role that a call needs for each part; None: they cannot be told."""
    if kind is None or not issubclass(kind, Machine) or not kind.part_roles:
        return None
    if (call := _decode(kind, body, is_query=is_query)) is None:
        return None
    try:
        needs = _load(kind.part_roles)(*call)
        if needs is None:
            return None
        return [
            (AccessRole[role.upper()], Scope(other[0] if other else name, part))
            for role, part, *other in needs
        ]
    except Exception:  # noqa: BLE001 - the machine's own code: the same call would end one node after the other
        return None


def _decode(
    kind: type[Machine], body: bytes, *, is_query: bool
) -> tuple[Method[..., ..., Any], dict[str, Any]] | None:
    """The method and the arguments of a call, by the decoder that the machine will use. None: it fits no method."""
    table = kind._queries if is_query else kind._commands
    try:
        call = table.decode(body)
    except (ValueError, RecursionError):
        return None
    return _method(kind, table.rows[type(call)].ids[0]), msgspec.structs.asdict(call)


_load: Callable[[str], PartRoles] = cache(resolve_name)
_method = cache(method_named)
