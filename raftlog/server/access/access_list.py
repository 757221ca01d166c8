"""Parses the access list, a TOML file that assigns roles to certificate names and tokens."""

import re
import tomllib
from collections.abc import Mapping
from pathlib import Path

import msgspec

from raftlog.machine.routing.naming import why_invalid_name
from raftlog.server.access.caller import Caller
from raftlog.server.access.roles import CLUSTER, AccessRole, Rights, Scope, combine_rights
from raftlog.transport.address import normalize_host
from raftlog.util.text import NotText, decode_text, printable, read_file

EVERYONE = "*"
"""The name that matches every caller who can connect."""

_MAX_LISTED = 8
"""Max names per role, and max limited roles, in the summary that is logged."""
_ROLES = {role.name.lower(): role for role in AccessRole if role}
_LIMITED_ROLE_HINT = 'limited roles in quotes, as in ["write:shop"] or ["read:topics/orders"]'
_UNQUOTED = re.compile(r"^\s*\[\s*\w+:", re.MULTILINE)
_TOKEN = re.compile(r"\A(?:sha256:)?([0-9a-f]{64})\Z")


class BadAccessList(ValueError):
    """The access list is unreadable or invalid. The message names the file, the place and the fix."""


class AccessList(msgspec.Struct, frozen=True):
    """A parsed access list: the rights of each certificate name and token."""

    names: Mapping[str, Rights] = {}
    tokens: Mapping[str, Rights] = {}
    """Rights by the token's SHA-256, in hexadecimal."""
    has_limited_roles: bool = False
    """Whether any role is limited to a state machine or a part of one."""

    def rights(self, caller: Caller) -> Rights:
        """Return the combined rights of the caller's certificate names and token."""
        rights_by_name = (self.names.get(name) for name in (EVERYONE, *caller.names))
        granted = [
            rights for rights in (*rights_by_name, self.tokens.get(caller.token)) if rights is not None
        ]
        return granted[0] if len(granted) == 1 else combine_rights(granted)

    def role(self, caller: Caller) -> AccessRole:
        """Return the caller's role for the whole cluster."""
        return self.rights(caller).role()

    def summary(self, everyone: str) -> str:
        """Return a one-line summary of who has which role, with `everyone` as the wording for `*`."""
        grants = {
            grant
            for rights in (*self.names.values(), *self.tokens.values())
            for grant in rights.roles.items()
        }
        cluster_wide = [(CLUSTER, role) for role in (AccessRole.ADMIN, AccessRole.WRITE, AccessRole.READ)]
        limited = sorted(grants.difference(cluster_wide))
        parts = [
            f"{scope.with_role(role)}: {self._holders(scope, role, everyone)}"
            for scope, role in (*cluster_wide, *limited[:_MAX_LISTED])
        ]
        if omitted := len(limited[_MAX_LISTED:]):
            parts.append(f"{omitted} more")
        return "; ".join(parts)

    def _holders(self, scope: Scope, role: AccessRole, everyone: str) -> str:
        names = sorted(name for name, rights in self.names.items() if rights.roles.get(scope) is role)
        if EVERYONE in names:
            return everyone
        holders = names[:_MAX_LISTED]
        if omitted := len(names) - len(holders):
            holders.append(f"{omitted} more")
        if tokens := sum(rights.roles.get(scope) is role for rights in self.tokens.values()):
            holders.append(f"{tokens} token{'s' if tokens > 1 else ''}")
        return ", ".join(holders) or "nobody"


def read_access_list(path: Path) -> AccessList:
    """Read and validate an access list.

    The file looks like this:
        [admin]
        names = ["ops"]                 # of client certificates
        [write]
        names = ["shop"]
        tokens = ["sha256:5e88..."]     # `raftlog token` makes them
        ["write:topics/orders"]         # limited to a state machine, or to a part of one
        names = ["checkout"]
        [read]
        names = ["*"]                   # everyone who can connect

    Raises:
        BadAccessList: the file cannot be read, is not TOML, has an invalid entry, or names nobody.
    """
    text = ""
    try:
        content = tomllib.loads(text := decode_text(read_file(path)))
    except OSError as error:
        raise BadAccessList(f"the access list {path} cannot be read: {error.strerror}") from None
    except (tomllib.TOMLDecodeError, NotText) as error:
        hint = f"; write {_LIMITED_ROLE_HINT}" if _UNQUOTED.search(text) else ""
        raise BadAccessList(f"the access list {path} is not valid TOML: {error}{hint}") from None
    except RecursionError:
        raise BadAccessList(f"the access list {path} cannot be parsed: it nests too deeply") from None
    # Collect the highest role per scope for each name and token. Either may appear in several sections.
    file_label = f"the access list {path}"
    names: dict[str, dict[Scope, AccessRole]] = {}
    tokens: dict[str, dict[Scope, AccessRole]] = {}
    for section, entries in content.items():
        scope, role = _parse_section(
            section if isinstance(entries, dict) else "", f"{file_label} has {printable(section)!r}"
        )
        location = f"{file_label}, [{printable(section)}]"
        for key, values in entries.items():
            if key not in ("names", "tokens") or not _is_string_list(values):
                raise BadAccessList(
                    f"{location}: write names = [...] and tokens = [...], with non-empty strings"
                )
            for value in values:
                if key == "names":
                    roles = names.setdefault(normalize_host(value.strip()), {})
                else:
                    roles = tokens.setdefault(_token_digest(value, location), {})
                roles[scope] = max(role, roles.get(scope, AccessRole.NONE))
    if not names and not tokens:
        raise BadAccessList(
            f"{file_label} names nobody: add a name or a token, or everyone would be locked out"
        )
    return AccessList(
        {name: Rights(roles) for name, roles in names.items()},
        {token: Rights(roles) for token, roles in tokens.items()},
        has_limited_roles=any(":" in section for section in content),
    )


def _parse_section(title: str, location: str) -> tuple[Scope, AccessRole]:
    """Parse a section title, such as `write`, `write:shop` or `write:topics/orders`, into a scope and a role."""
    role_name, is_limited, rest = title.partition(":")
    machine, has_part, part = rest.partition("/")
    if (role := _ROLES.get(role_name.lower())) is None:
        raise BadAccessList(
            f"{location}: the valid sections are [admin], [write] and [read], and {_LIMITED_ROLE_HINT}"
        )
    if not is_limited:
        return CLUSTER, role
    if role is AccessRole.ADMIN:
        raise BadAccessList(f"{location}: admin is for the whole cluster; only write and read can be limited")
    if name_error := why_invalid_name(machine.lower()):
        raise BadAccessList(f"{location}: {name_error}")
    if has_part and (not part or part != part.strip() or "*" in part[:-1]):
        raise BadAccessList(
            f"{location}: after the slash, write the whole name of one topic, or a key prefix that ends in *"
        )
    return Scope(machine.lower(), part), role


def _is_string_list(values: object) -> bool:
    return isinstance(values, list) and all(isinstance(value, str) and value.strip() for value in values)


def _token_digest(token: str, location: str) -> str:
    match = _TOKEN.match(token.strip().lower())
    if match is None:
        raise BadAccessList(
            f"{location}: tokens are listed by their SHA-256, sha256: and 64 digits, which `raftlog token` prints"
        )
    return match[1]
