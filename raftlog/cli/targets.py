"""Finds the nodes for a command: from addresses on the command line, a cluster's directory, or the environment."""

from collections.abc import Sequence
from pathlib import Path

import click

from raftlog.client.cluster_file import ClusterFailed, ClusterFile
from raftlog.server import Address, BadAddress

VARIABLE = "RAFTLOG_NODES"
DEFAULT = "127.0.0.1:7001"


def targets(given: Sequence[Address], directory: Path | None, environment: str | None) -> list[str]:
    """The addresses of the nodes: those given, else those of the directory, of the environment, or the default.

    Raises:
        click.UsageError: the source has no valid addresses, or two sources were given at once.
    """
    if given and directory is not None:
        raise click.UsageError("give addresses or --dir, not both")
    if directory is not None:
        return _of_directory(directory)
    if given:
        return [str(address) for address in given]
    try:
        named = [text.strip() for text in (environment or "").split(",") if text.strip()]
        return [str(Address.parse(text)) for text in named or [DEFAULT]]
    except BadAddress as error:
        raise click.UsageError(f"the environment's {VARIABLE}: {error}") from None


def _of_directory(directory: Path) -> list[str]:
    try:
        found = ClusterFile.read(directory)
    except ClusterFailed as error:
        raise click.UsageError(str(error)) from error
    if found is None:
        raise click.UsageError(f"{directory} holds no cluster: `raftlog cluster --dir {directory}` makes one")
    return [node.address for node in found.nodes]
