"""`Credentials`: the certificates and the access list of a test cluster with TLS."""

import json
import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TypeAlias

from jepsen_like.util.suggestions import did_you_mean
from raftlog.server.access.access_list import read_access_list
from raftlog.transport.tls import TlsFiles

Roles: TypeAlias = Mapping[str, str | Sequence[str]]
"""The roles of each client by its name, as in `{"shop": "write", "report": ["read:sql", "read:kv"]}`."""

_NODE, _ADMIN = "raftlog-node", "raftlog-admin"
_RESERVED_NAMES = ("ca", "localhost", "127.0.0.1", _NODE, _ADMIN)
_DAYS = 365


class Credentials:
    """The files in one folder: an authority, a certificate for the nodes and for each client, and an access list."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.access_list = folder / "access.toml"
        self.clients: tuple[str, ...] = ()
        """The names of the clients that `create` was given."""

    def create(self, roles: Roles) -> None:
        """Write the files. Raises ValueError if a name or a role is invalid."""
        from raftlog.admin.certificates import Authority  # slow to import, and most tests need no TLS

        if not isinstance(roles, Mapping):
            raise ValueError(
                f'roles={roles!r} names no clients: write, for example, roles={{"shop": "write"}}'
            )
        names_by_role = defaultdict[str, list[str]](list, admin=[_ADMIN, _NODE])
        for name, granted in roles.items():
            if name.lower() in _RESERVED_NAMES or not re.fullmatch(r"\w[\w.-]{0,63}", name, re.ASCII):
                raise ValueError(
                    f"roles: a client cannot be named {name!r}: use letters, digits, dots, dashes and underscores, "
                    f"and none of {', '.join(_RESERVED_NAMES)}"
                )
            for role in [granted] if isinstance(granted, str) else granted:
                names_by_role[role].append(name)
        authority = Authority(self.folder)
        self.access_list.write_text(
            "".join(
                f"[{json.dumps(role)}]\nnames = {json.dumps(names)}\n"
                for role, names in names_by_role.items()
            )
        )
        read_access_list(self.access_list)
        authority.certify_node(_NODE, (), days=_DAYS)
        for name in (_ADMIN, *roles):
            authority.certify_client(name, days=_DAYS)
        self.clients = tuple(roles)

    @property
    def node(self) -> TlsFiles:
        return self.files_of(_NODE)

    def client(self, name: str = "") -> TlsFiles:
        """Return the files of a client, by default of an administrator. Raises ValueError for an unknown name."""
        if name and name not in self.clients:
            raise ValueError(
                f"there is no client {name!r}{did_you_mean(name, self.clients)}: name it in the option roles, as in "
                f'roles={{{name!r}: "read"}}, or with [] for no role'
            )
        return self.files_of(name or _ADMIN)

    def files_of(self, common_name: str) -> TlsFiles:
        """Return the files of the certificate with this common name. "" stands for a caller without a certificate."""
        authority = self.folder / "ca.pem"
        if not common_name:
            return TlsFiles(authority)
        cert, key = (self.folder / f"{common_name}.{suffix}" for suffix in ("pem", "key"))
        return TlsFiles(authority, cert, key, mutual=common_name == _NODE)
