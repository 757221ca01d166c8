"""Parsing and validation of the `host:port` addresses that users pass to clients and servers."""

import asyncio
import ipaddress
import re
import socket
from collections.abc import Iterable
from dataclasses import dataclass
from functools import lru_cache
from typing import Self

_ADDRESS_PATTERN = re.compile(
    r"\A(?:\[(?P<ipv6>[0-9A-Fa-f:.]+(?:%[A-Za-z0-9._-]+)?)\]|(?P<host>[A-Za-z0-9._-]+)):(?P<port>\d{1,5})\Z"
)


class BadAddress(ValueError):
    """A string is not a valid `host:port` address."""


@dataclass(frozen=True, slots=True)
class Address:
    """The host and port of a server. `str()` returns the form that gRPC accepts, with an IPv6 host in brackets."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse `host:port` or `[ipv6]:port`.

        Raises:
            BadAddress: the text has neither form, or the port is above 65535.
        """
        match = _ADDRESS_PATTERN.match(text)
        if match is None or int(match["port"]) > 65_535:
            raise BadAddress(
                f"{text!r} is not a valid address: write host:port, such as 127.0.0.1:7001 or [::1]:7001"
            )
        return cls(match["ipv6"] or match["host"], int(match["port"]))

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"

    @property
    def loopback(self) -> bool:
        """Whether the host is a loopback IP address or `localhost`. Other names are not resolved and never count."""
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return self.host == "localhost"

    @property
    def wildcard(self) -> bool:
        """Whether the host means "all interfaces", like `0.0.0.0`, and therefore cannot be dialed."""
        try:
            return ipaddress.ip_address(self.host).is_unspecified
        except ValueError:
            return False


@lru_cache(maxsize=1024)  # every request with a certificate asks, and parsing an address is slow
def normalize_host(name: str) -> str:
    """Normalize a host for comparison: names in lower case, IP addresses in their shortest form."""
    try:
        return str(ipaddress.ip_address(name))
    except ValueError:
        return name.lower()


def host_of(address: str) -> str:
    """Return the normalized host of a `host:port` address."""
    return normalize_host(address.rpartition(":")[0].strip("[]"))


def check_ports(addresses: Iterable[str]) -> None:
    """Check that every address is well formed and has a port that can be dialed.

    Raises:
        BadAddress: an address is not `host:port`, or has port 0.
    """
    for address in addresses:
        if not Address.parse(address).port:
            raise BadAddress(
                f"{address!r} cannot be dialed: port 0 means any free port; give the node's actual port"
            )


async def resolve_name(host: str, port: int) -> list[str]:
    """Return the sorted `ip:port` addresses of a DNS name. Raises OSError."""
    resolved = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return sorted({str(Address(str(address[0]), port)) for *_, address in resolved})
