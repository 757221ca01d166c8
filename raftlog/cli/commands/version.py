"""`raftlog version`: shows the versions of raftlog, its protocol and log format, Python and gRPC."""

import platform
from importlib.metadata import version

import click

from raftlog.cli.invocation import Invocation, json_option
from raftlog.server.runtime.build_info import source_digest
from raftlog.storage.segments.format import FORMAT
from raftlog.transport.peer.handshake import PROTOCOL_VERSION
from raftlog.util.version import __version__


@click.command("version")
@json_option
@click.pass_obj
def command(invocation: Invocation) -> None:
    """Show the versions of raftlog, its protocol and its log format.

    The build is a hash of the source code, which distinguishes checkouts between releases. The protocol version
    covers the framing between nodes, and two nodes use the latest that both support. `raftlog status --json` shows
    the cluster's feature level as `level_in_force`, and the `version` of its class as `vocabulary_in_force`.
    """
    facts = {
        "raftlog": __version__,
        "build": source_digest(),
        "protocol": PROTOCOL_VERSION,
        "log_format": FORMAT,
        "python": platform.python_version(),
        "grpcio": version("grpcio"),
    }
    invocation.report(
        facts,
        f"raftlog {facts['raftlog']} (protocol {facts['protocol']}, log format {facts['log_format']}, "
        f"Python {facts['python']}, grpcio {facts['grpcio']}, build {facts['build']})",
    )
