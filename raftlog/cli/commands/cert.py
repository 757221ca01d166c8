"""`raftlog cert`: creates a certificate authority, and certificates for a cluster's nodes and clients."""

import shlex
from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path

import click

from raftlog.admin.certificates import AUTHORITY, Authority, CannotCertify, IssuedCertificate
from raftlog.cli.exit_codes import CommandFailed
from raftlog.cli.invocation import Invocation, json_option
from raftlog.cli.parameters import DIRECTORY, WholeDuration
from raftlog.server import Address, BadOptions, check_name

_PORT = 7001
_WILDCARD = "*."


@dataclass(frozen=True, slots=True)
class NodeSpec:
    """A node's name, and the host names and IP addresses for its certificate."""

    name: str
    hosts: tuple[str, ...]


class NodeType(click.ParamType[NodeSpec]):
    """A `NAME` or `NAME=HOST,HOST` parameter, converted to a `NodeSpec`."""

    name = "node"

    def convert(
        self, value: str | NodeSpec, param: click.Parameter | None, ctx: click.Context | None
    ) -> NodeSpec:
        if isinstance(value, NodeSpec):
            return value
        name, equals, listed = value.partition("=")
        hosts = tuple(host.strip("[] ") for host in listed.split(",") if host.strip("[] "))
        if equals and not hosts:
            self.fail(f"{value!r} names no host: write {name}=HOST,HOST", param, ctx)
        try:
            for host in hosts:
                _check_host(host)
            return NodeSpec(_check_file_name(name), hosts)
        except (ValueError, BadOptions) as error:
            self.fail(str(error), param, ctx)


@click.command("cert")
@click.argument("directory", metavar="DIR", type=DIRECTORY)
@click.argument("nodes", metavar="[NODE[=HOST,...]]...", nargs=-1, type=NodeType())
@click.option(
    "--client",
    "clients",
    metavar="NAME",
    multiple=True,
    help="Also create a certificate for this client; may be repeated.",
)
@click.option(
    "--days",
    type=WholeDuration("days", 1, 3660),
    default=365,
    show_default=True,
    help="How long the certificates are valid.",
)
@json_option
@click.pass_obj
def command(
    invocation: Invocation, directory: Path, nodes: tuple[NodeSpec, ...], clients: tuple[str, ...], days: int
) -> None:
    """Create certificates in DIR for a cluster's nodes and clients, and the authority that signs them.

    A node's certificate is valid for the node's name, its HOSTs and localhost. A HOST such as *.db.example.com lets
    all nodes of that domain share the certificate. Run the command again to renew certificates with the same keys, or
    with new names to add certificates. Anyone who has DIR/ca.key can issue certificates, so keep that file away from
    the nodes.

    A running node switches to renewed files once they work on a temporary loopback port, with the members that it
    reaches, and on its own gRPC port. A certificate from your own authority must have the node's name, allow server
    authentication and, with --tls-mutual, client authentication. Its key must be RSA, P-256 or P-384.

    Without --tls-mutual, that test cannot show whether the members trust the new certificate. If you replace the
    authority and the certificates in one step, the running nodes switch once all of them have the new authority.
    """
    try:
        names = [node.name for node in nodes] + [_check_file_name(client) for client in clients]
    except BadOptions as error:
        raise click.UsageError(str(error)) from None
    if not names:
        raise click.UsageError("name the nodes, such as n1 n2 n3, or a --client")
    if len(set(names)) < len(names):
        raise click.UsageError("each node and each client needs a name of its own")
    try:
        authority = Authority(directory)
        members = authority.nodes()
        issued = [authority.certify_node(node.name, node.hosts, days=days) for node in nodes]
        issued += [authority.certify_client(client, days=days) for client in clients]
    except CannotCertify as error:
        raise CommandFailed(str(error)) from None
    files = {
        certificate.name: {"cert": str(certificate.cert), "key": str(certificate.key)}
        for certificate in issued
    }
    invocation.report(
        {"ca": str(authority.cert), "certificates": files},
        f"{authority.cert}: the authority, which every node and client trusts",
        *(f"{certificate.cert}, {certificate.key.name}: {_describe(certificate)}" for certificate in issued),
        *_next_steps(authority, nodes, issued, members),
    )


def _check_host(host: str) -> None:
    if host.startswith(_WILDCARD):
        host = host.removeprefix(_WILDCARD)
        if "." not in host or host.rpartition(".")[2].isdigit() or ":" in host:
            raise BadOptions(
                f"TLS accepts a wildcard only before a domain with a dot, as in *.example.com, not *.{host}"
            )
    Address.parse(str(Address(host, _PORT)))
    if ":" in host:
        ip_address(host)


def _check_file_name(name: str) -> str:
    check_name(name)
    if name == AUTHORITY:
        raise BadOptions(f"{AUTHORITY!r} is the name of the authority's files: choose another name")
    return name


def _describe(certificate: IssuedCertificate) -> str:
    purpose = f"for {', '.join(certificate.hosts)}" if certificate.hosts else "for a client"
    return f"{'renewed, ' if certificate.renewed else ''}{purpose}"


def _next_steps(
    authority: Authority,
    nodes: tuple[NodeSpec, ...],
    issued: list[IssuedCertificate],
    members: Mapping[str, str],
) -> list[str]:
    """Return example shell commands that use the new certificates. Running nodes reload renewed ones themselves.

    `members` maps the nodes that already had certificates to their hosts. New nodes are told to join those members.
    """
    files = {certificate.name: certificate for certificate in issued if not certificate.renewed}
    steps: list[str] = []
    # A wildcard is no address to listen on or to join.
    started = [
        node for node in nodes if node.name in files and not "".join(node.hosts[:1]).startswith(_WILDCARD)
    ]
    members = {name: host for name, host in members.items() if not host.startswith(_WILDCARD)}
    hosts = [*members.values(), *(node.hosts[0] if node.hosts else "127.0.0.1" for node in started)]
    # Nodes that share a host get consecutive ports.
    known = [str(Address(host, _PORT + hosts[:position].count(host))) for position, host in enumerate(hosts)]
    addresses = known[len(members) :]
    join = f" --join {known[0]}" if members else ""
    for node, address in zip(started, addresses, strict=True):
        tls = " ".join(f"--tls-{kind} {path}" for kind, path in _paths(authority, files[node.name]))
        steps.append(f"raftlog serve --data-dir {node.name} --listen {address}{join} --tls-mutual {tls}")
    clients = [certificate for certificate in files.values() if not certificate.hosts]
    if clients:
        shown = _paths(authority, clients[0])
        steps.append(f"export {' '.join(f'RAFTLOG_TLS_{kind.upper()}={path}' for kind, path in shown)}")
    if addresses and not members:
        steps.append(f"raftlog init {' '.join(addresses)}")
    return ["", "To use them:", *steps] if steps else []


def _paths(authority: Authority, certificate: IssuedCertificate) -> list[tuple[str, str]]:
    """Return the shell-quoted CA, certificate and key paths, each with the suffix of its `--tls-` flag."""
    files = (("ca", authority.cert), ("cert", certificate.cert), ("key", certificate.key))
    return [(kind, shlex.quote(str(path))) for kind, path in files]
