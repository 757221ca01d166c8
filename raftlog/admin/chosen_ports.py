"""`ChosenPorts`: the ports that a local cluster has chosen for its consoles and front ends."""

import socket
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

import msgspec

from raftlog.client.cluster_file import LOCALHOST, reserve_ports

_FILE = ".ports"


class ChosenPorts:
    """Chooses free ports, and prefers those of the cluster's last run, so that open tabs and clients reconnect.

    The file is only a preference: if it is missing or damaged, or a port is in use, another port is chosen.
    """

    def __init__(self, directory: Path) -> None:
        self._path = directory / _FILE
        self._ports: dict[str, int] = {}

    def port(self, purpose: str, other_addresses: Collection[str]) -> int:
        """Return the port for a purpose, which is the same on every call, and is in none of `other_addresses`."""
        if purpose in self._ports:
            return self._ports[purpose]
        earlier = self._read()
        taken = {*self._ports.values(), *(port for name, port in earlier.items() if name != purpose)}
        port = earlier.get(purpose)
        if port is not None and not _is_free(port):
            port = None
        while port is None or port in taken or f"{LOCALHOST}:{port}" in other_addresses:
            (port,) = reserve_ports(1)
        self._ports[purpose] = port
        if port != earlier.get(purpose):
            with suppress(OSError):
                self._path.write_bytes(msgspec.json.encode(earlier | self._ports))
        return port

    def _read(self) -> dict[str, int]:
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=dict[str, int])
        except OSError, ValueError:
            return {}


def _is_free(port: int) -> bool:
    try:
        socket.create_server((LOCALHOST, port)).close()
    except OSError, OverflowError:
        return False
    return port != 0
